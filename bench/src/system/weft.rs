//! The Weft system under test, and the cache used with every system.
//!
//! An [`App`] is a mesh handle with a prefilled cache. It is a member of the measured mesh for
//! Weft, and standalone for the other systems.

use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft::status::Status;
use weft::watch::{BatchWatch, RecordKind, WatchBatch};
use weft::{Cache, Gateway, Invalidate, Key as MeshKey, Mesh, MeshBuilder, WatchFilter};

use super::{AppliedLog, Publisher, Receiver, StopSignal, TrafficProbe};
use crate::keys::{CLUSTER, Key, MESH_KEY, NAMESPACE};
use crate::sys;
use crate::task::{Role, System, Task, Traffic};

/// Time allowed for the members to discover each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Cache capacity per key. Without headroom, unevenly filled shards would evict some keys.
const CAPACITY_PER_KEY: usize = 2;
/// Interval between journal updates. The mesh's thread has already removed the keys and recorded
/// the time. Waking a second thread per packet would load the measured cores with work that neither
/// real applications nor the other clients do.
const JOURNAL_INTERVAL: Duration = Duration::from_millis(10);
/// Region names, with the publishers' region first.
const REGIONS: [&str; 2] = ["eu", "us"];
/// In larger regions, publishers start with empty caches and do not wait for the link, because one
/// machine cannot handle all of them doing so at once.
const PREFILL_PEERS_MAX: usize = 50;
/// Watchers on one receiver of `weft-watched`. Models a busy gateway whose clients each watch one
/// order.
const WATCHERS: usize = 10_000;
/// Batches that can queue for the journal. With one record per batch, as in rate-limited runs, this
/// covers seconds at any rate that one packet per record can sustain.
const WATCH_BATCHES: usize = 65_536;

/// An application: a mesh handle and a cache that contains every key.
pub(crate) struct App {
    pub(super) cache: Cache<u64>,
    mesh: Mesh,
    _gateway: Option<Gateway>,
    runtime: Runtime,
}

impl App {
    /// Creates an application with a standalone mesh.
    pub(super) fn standalone(task: &Task, keys: &[Key]) -> anyhow::Result<Self> {
        let runtime = runtime()?;
        let mesh = runtime.block_on(Mesh::standalone(CLUSTER).start())?;
        Self::with_filled_cache(task, keys, mesh, runtime)
    }

    /// Joins the mesh and waits until all other members are visible.
    pub(crate) fn member(task: &Task, keys: &[Key]) -> anyhow::Result<Self> {
        if let Some(scheme) = task.system.broker_scheme() {
            return Self::member_over_broker(task, keys, scheme);
        }
        let is_gateway = task.system == System::WeftRegions && task.role == Role::Idle;
        // A gateway must make progress while this thread is not blocked on the runtime.
        let runtime = if is_gateway {
            Builder::new_multi_thread().worker_threads(1).enable_all().build()?
        } else {
            runtime()?
        };
        let local_addr = *task.addresses.get(task.index).context("no address for this member")?;
        let region = task.region(task.index);
        let in_region = |(index, _): &(usize, _)| task.region(*index) == region;
        let members =
            task.addresses.iter().enumerate().filter(in_region).map(|(_, address)| address);
        let (count, others) =
            (members.clone().count(), members.filter(|address| **address != local_addr));
        let mut builder = mesh_builder(task)
            .bind(local_addr)
            .seeds(others.map(ToString::to_string))
            // Any address other than loopback belongs to the isolated simulated network.
            .insecure(true);
        if task.system == System::WeftSealed {
            builder = builder.key(MeshKey::from_bytes(MESH_KEY));
        }
        if task.system == System::WeftGateway {
            builder = builder.region(REGIONS[0]).separate_regions();
        }
        if task.system != System::WeftRegions {
            let mesh = runtime.block_on(builder.start())?;
            let mut app = Self::with_filled_cache(task, keys, mesh, runtime)?;
            if task.system == System::WeftGateway && task.index + 1 == task.peers {
                app._gateway = Some(app.runtime.block_on(idle_gateway(&app.mesh))?);
            }
            app.wait_for_others(task.peers)?;
            return Ok(app);
        }
        let [local_region, other] = if region == 0 { REGIONS } else { [REGIONS[1], REGIONS[0]] };
        let mesh = runtime.block_on(builder.region(local_region).separate_regions().start())?;
        let gateway = is_gateway.then(|| gateway(task, &mesh, other));
        let gateway = gateway.map(|starting| runtime.block_on(starting)).transpose()?;
        if task.role == Role::Publisher && count > PREFILL_PEERS_MAX {
            let app = Self::with_filled_cache(task, &[], mesh, runtime)?;
            return app.wait_for_others(count).map(|()| app);
        }
        // Establishing a link flushes the forwarded namespaces once, so wait for it before filling
        // the cache.
        runtime.block_on(async { timeout(JOIN_TIMEOUT, wait_for_link(&mesh, other)).await })??;
        let mut app = Self::with_filled_cache(task, keys, mesh, runtime)?;
        app._gateway = gateway;
        app.wait_for_others(count)?;
        Ok(app)
    }

    fn member_over_broker(task: &Task, keys: &[Key], scheme: &str) -> anyhow::Result<Self> {
        let server = task.addresses.first().context("no address for the broker")?;
        let builder = mesh_builder(task)
            .broker(weft_broker::from_url(&format!("{scheme}://{server}"))?)
            .key(MeshKey::from_bytes(MESH_KEY));
        let runtime = runtime()?;
        let mesh = runtime.block_on(builder.start())?;
        let app = Self::with_filled_cache(task, keys, mesh, runtime)?;
        app.wait_for_others(task.peers).map(|()| app)
    }

    fn with_filled_cache(
        task: &Task,
        keys: &[Key],
        mesh: Mesh,
        runtime: Runtime,
    ) -> anyhow::Result<Self> {
        let cache = mesh
            .cache_builder::<u64>(NAMESPACE)
            .capacity(task.records.max(1) * CAPACITY_PER_KEY)
            .build()?;
        for (value, key) in (0..).zip(keys) {
            if !cache.reserve(key).fill(value) {
                bail!("the cache rejected a fill during setup");
            }
        }
        if cache.len() != keys.len() {
            bail!("the cache contains only {} of {} keys", cache.len(), keys.len());
        }
        Ok(Self { cache, mesh, _gateway: None, runtime })
    }

    /// Waits until `peers` members are alive and this one has joined. Members that start together
    /// delay publishing for a second while they look for an older member, and that delay is also
    /// over on return.
    fn wait_for_others(&self, peers: usize) -> anyhow::Result<()> {
        let all_joined =
            self.mesh.wait_for(|status| status.members_alive >= peers && status.joined);
        let result = self.runtime.block_on(async { timeout(JOIN_TIMEOUT, all_joined).await });
        if matches!(result, Ok(Some(_))) {
            return Ok(());
        }
        let Status { members_alive, joined, .. } = self.mesh.status();
        bail!(
            "only {members_alive} of {peers} members are alive after {JOIN_TIMEOUT:?} (joined: {joined})"
        )
    }

    /// Prepares the call that an application would make for one key or for several.
    #[inline]
    pub(super) fn invalidate<'a>(&'a self, keys: &'a [Key]) -> Invalidate<'a, &'a Key> {
        match keys {
            [key] => self.cache.invalidate(key),
            _ => self.cache.invalidate_keys(keys),
        }
    }

    /// Returns a probe for this member's traffic. It must be called outside of any tokio runtime.
    pub(crate) fn wire_probe(&self) -> anyhow::Result<TrafficProbe> {
        let (mesh, runtime) = (self.mesh.clone(), runtime()?);
        let reconnects = mesh.metrics().broker_reconnects;
        Ok(Box::new(move || {
            runtime.block_on(mesh.refresh());
            let metrics = mesh.metrics();
            if mesh.status().broker.is_some() {
                // Only the sockets count the broker's framing. A closed socket's counters are gone.
                let is_complete =
                    metrics.broker_reconnects == reconnects && !metrics.broker_disconnected;
                return Ok(is_complete.then_some(Traffic::of_tcp(&sys::own_tcp_stats()?)));
            }
            Ok(Some(Traffic {
                bytes_in: metrics.packet_bytes.received,
                packets_in: metrics.packets.received,
                bytes_out: metrics.packet_bytes.sent,
                packets_out: metrics.packets.sent,
            }))
        }))
    }
}

/// Returns a builder with the settings that every transport shares.
fn mesh_builder(task: &Task) -> MeshBuilder {
    let name = format!("bench-{}", task.index);
    let builder = Mesh::builder(CLUSTER).name(name).watch_capacity(WATCH_BATCHES);
    match task.send_interval {
        Some(interval) => builder.send_interval(interval),
        None => builder,
    }
}

/// Starts a gateway that forwards records to and from the other region.
async fn gateway(task: &Task, mesh: &Mesh, other: &str) -> anyhow::Result<Gateway> {
    let link = task.link.context("no address for the link")?;
    let gateway = Gateway::builder(mesh).carry([NAMESPACE]);
    let gateway = gateway.link(other, MeshKey::from_bytes(MESH_KEY));
    let listens = task.region(task.index) == 1;
    let gateway =
        if listens { gateway.listen(link) } else { gateway.dial(other, link.to_string()) };
    Ok(gateway.start().await?)
}

/// Starts a gateway for a region that never connects.
async fn idle_gateway(mesh: &Mesh) -> anyhow::Result<Gateway> {
    let gateway = Gateway::builder(mesh).carry(["others"]);
    let gateway = gateway.link(REGIONS[1], MeshKey::from_bytes(MESH_KEY));
    Ok(gateway.listen((Ipv4Addr::LOCALHOST, 0).into()).start().await?)
}

/// Waits until the mesh has a horizon for the other region.
async fn wait_for_link(mesh: &Mesh, other: &str) -> anyhow::Result<()> {
    let horizon = mesh.regions().await?.horizon([other])?;
    while horizon.age().is_none() {
        tokio::time::sleep(JOURNAL_INTERVAL).await;
    }
    Ok(())
}

/// Builds a runtime for the application's few async calls. The mesh runs on its own thread.
fn runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// A member that publishes invalidations.
pub(super) struct MeshPublisher {
    app: App,
    /// Acknowledgements to wait for after each call.
    acks: Option<usize>,
}

impl MeshPublisher {
    pub(super) fn join(task: &Task, keys: &[Key]) -> anyhow::Result<Self> {
        let acks = (task.system == System::WeftAcked).then_some(task.peers - 1);
        Ok(Self { app: App::member(task, keys)?, acks })
    }
}

impl Publisher for MeshPublisher {
    fn publish(&mut self, keys: &[Key]) -> anyhow::Result<()> {
        let invalidate = self.app.invalidate(keys);
        if let Some(peers) = self.acks {
            self.app.runtime.block_on(invalidate.acked(peers).into_future())?;
            return Ok(());
        }
        Ok(invalidate.blocking()?)
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A member that watches the records applied to its cache.
pub(super) struct MeshReceiver {
    app: App,
    watch: BatchWatch,
}

impl MeshReceiver {
    pub(super) fn join(task: &Task, keys: &[Key]) -> anyhow::Result<Self> {
        let app = App::member(task, keys)?;
        let watch = app.mesh.watch_batches();
        if task.system == System::WeftWatched && task.index + 1 == task.peers {
            watch_keys(&app.mesh, keys)?;
        }
        Ok(Self { app, watch })
    }
}

impl Receiver for MeshReceiver {
    fn traffic_probe(&self) -> anyhow::Result<TrafficProbe> {
        self.app.wire_probe()
    }

    fn run(&mut self, applied: &mut AppliedLog, stop: &StopSignal) -> anyhow::Result<()> {
        let watch = &mut self.watch;
        self.app.runtime.block_on(async {
            let mut stopped = pin!(stop.wait());
            loop {
                // Drain the queue, then sleep. Batches carry their own timestamps, so this adds no
                // latency.
                while let Some(batch) = now_or_never(watch.next()).await {
                    record_batch(batch, applied)?;
                }
                tokio::select! {
                    () = tokio::time::sleep(JOURNAL_INTERVAL) => {}
                    () = &mut stopped => return Ok(()),
                }
            }
        })
    }

    fn cache_len(&self) -> usize {
        self.app.cache.len()
    }
}

/// Starts [`WATCHERS`] single-key watchers on a thread that runs until the process exits. Returns
/// once all are subscribed.
fn watch_keys(mesh: &Mesh, keys: &[Key]) -> anyhow::Result<()> {
    let (mesh, keys, runtime) = (mesh.clone(), keys.to_vec(), runtime()?);
    let (sender, subscribed) = mpsc::sync_channel(1);
    let watch = move || {
        runtime.block_on(async {
            let mut watchers = JoinSet::new();
            for key in keys.iter().cycle().take(WATCHERS) {
                let mut watch = mesh.watch(WatchFilter::namespace(NAMESPACE).key(key)).await;
                watchers.spawn(async move { while watch.next().await.is_some() {} });
            }
            sender.send(()).ok();
            watchers.join_all().await;
        });
    };
    thread::Builder::new().name("watchers".into()).spawn(watch)?;
    subscribed.recv().context("the watchers stopped before they were ready")
}

/// Returns the output of `future` if it is ready immediately.
async fn now_or_never<T>(future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        value = future => Some(value),
        () = std::future::ready(()) => None,
    }
}

fn record_batch(batch: Option<WatchBatch>, applied: &mut AppliedLog) -> anyhow::Result<()> {
    match batch {
        Some(WatchBatch::Applied(batch)) => {
            // Skip the records of the gateways' own namespace.
            for run in batch.runs.iter().filter(|run| &*run.namespace == NAMESPACE) {
                if run.kind != RecordKind::Key {
                    let reason = run.reason.as_deref().unwrap_or("no reason was given");
                    bail!("the cache was cleared: {reason}");
                }
                applied.record(&batch.hashes[run.records.clone()], batch.applied_at);
            }
        }
        Some(WatchBatch::Flushed(flushed)) => bail!("the cache was flushed: {}", flushed.reason),
        Some(WatchBatch::Lagged(missed)) => bail!("the watcher missed {missed} batches"),
        Some(_) => bail!("the watcher received an unknown event type"),
        None => bail!("the mesh shut down"),
    }
    Ok(())
}
