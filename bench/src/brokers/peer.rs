//! A process of a fault benchmark: an application peer or a gateway.
//!
//! It answers each [`Request`] on stdin with a [`Status`] on stdout, as JSON lines, and exits when
//! stdin closes. An application peer publishes its share of the keys, caches all of them, and keeps
//! journals for the coordinator to check.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{io, process, thread};

use anyhow::{Context as _, bail, ensure};
use serde::{Deserialize, Serialize};
use weft::status::Metrics;
use weft::watch::{BatchWatch, RecordKind, WatchBatch};
use weft::{Cache, Gateway, Key as MeshKey, Mesh};

use crate::journal::{self, Entry};
use crate::keys::{self, CLUSTER, Key, MESH_KEY, NAMESPACE};
use crate::pacer::Pacer;
use crate::sys;

/// Hidden subcommand that runs the process.
pub(crate) const CHILD_COMMAND: &str = "broker-child";
/// Time allowed for finding the other members and the other region.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between journal updates. Batches carry their own timestamps.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Holds the batches of a whole outage, which arrive at once.
const WATCH_BATCHES: usize = 1 << 20;
const KEY_SEED: u64 = 1;
const LINK_KEY: [u8; 32] = [7; 32];

/// The configuration of a process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Task {
    pub(super) name: String,
    pub(super) broker_url: String,
    /// The number of members of this process's mesh.
    pub(super) members: usize,
    /// With a region, the mesh uses UDP and only gateways use the broker.
    pub(super) region: Option<Region>,
    /// `None` for a gateway.
    pub(super) workload: Option<Workload>,
}

/// A process's place in one of two regions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Region {
    pub(super) name: String,
    pub(super) other: String,
    pub(super) bind: SocketAddr,
    pub(super) seeds: Vec<SocketAddr>,
}

/// The keys and journals of an application peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Workload {
    /// This peer's position among the publishers.
    pub(super) index: usize,
    pub(super) publishers: usize,
    /// The number of keys of each publisher.
    pub(super) keys: usize,
    /// Records per second of each publisher.
    pub(super) rate: u64,
    pub(super) directory: PathBuf,
}

/// A file that an application peer writes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Journal {
    /// Its own records, in order.
    Published,
    /// The records that it applied, including its own.
    Applied,
    /// The earliest time at which each flush can have happened.
    Flushes,
    /// The keys that are still in its cache.
    Cached,
}

impl Workload {
    pub(super) fn path(&self, journal: Journal) -> PathBuf {
        self.directory.join(format!("{}.{journal:?}", self.index))
    }
}

/// An instruction from the coordinator. Times are nanoseconds on the monotonic clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Status,
    /// Publish on a schedule that begins at this time.
    Start(u64),
    /// Publish no record that is due after this time.
    Stop(u64),
    SaveJournals,
}

/// The response to every request.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) is_publishing: bool,
    pub(super) published: usize,
    /// The number of distinct records applied.
    pub(super) applied: usize,
    /// The number of records that a gateway has imported.
    pub(super) imported: u64,
    /// Whether a gateway is its region's importer.
    pub(super) is_importing: bool,
    pub(super) repair: RepairWork,
}

/// Weft's own counters of the work that recovery took. No check relies on them.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct RepairWork {
    pub(super) requests: u64,
    pub(super) batches: u64,
    pub(super) duplicate_batches: u64,
    pub(super) reconnects: u64,
}

impl RepairWork {
    fn of(metrics: &Metrics) -> Self {
        Self {
            requests: metrics.pulls_sent,
            batches: metrics.batches_repaired,
            duplicate_batches: metrics.batches_duplicate,
            reconnects: metrics.broker_reconnects,
        }
    }

    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            requests: self.requests + other.requests,
            batches: self.batches + other.batches,
            duplicate_batches: self.duplicate_batches + other.duplicate_batches,
            reconnects: self.reconnects + other.reconnects,
        }
    }
}

#[derive(Default)]
struct State {
    is_publishing: bool,
    stop_at: Option<u64>,
    published: Vec<Entry>,
    applied: Vec<Entry>,
    distinct: HashSet<u64>,
    flushes: Vec<Entry>,
}

#[derive(Clone)]
struct Application {
    workload: Workload,
    keys: Arc<[Key]>,
    cache: Cache<()>,
    state: Arc<Mutex<State>>,
}

impl Application {
    fn start(mesh: &Mesh, workload: Workload) -> anyhow::Result<Self> {
        let keys: Arc<[Key]> = keys::generate(KEY_SEED, workload.keys * workload.publishers).into();
        // In a long outage, expiry would hide a lost invalidation.
        let builder = mesh.cache_builder(NAMESPACE).time_to_live(Duration::MAX);
        // Without headroom, unevenly filled shards would evict some keys.
        let cache = builder.capacity(keys.len() * 2).build()?;
        let watch = mesh.watch_batches();
        for key in keys.iter() {
            ensure!(cache.reserve(key).fill(()), "the cache rejected a fill during setup");
        }
        let application = Self { workload, keys, cache, state: Arc::default() };
        application.spawn(|this| this.record(watch));
        Ok(application)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `work` on a thread. An error ends the process, which the coordinator notices.
    fn spawn(&self, work: impl FnOnce(&Self) -> anyhow::Result<()> + Send + 'static) {
        let this = self.clone();
        thread::spawn(move || {
            if let Err(error) = work(&this) {
                eprintln!("weft-bench: peer {}: {error:#}", this.workload.index);
                process::exit(1);
            }
        });
    }

    fn publish(&self, start: u64) -> anyhow::Result<()> {
        let Workload { index, keys, rate, .. } = self.workload;
        let (pacer, hasher) = (Pacer::new(start, rate), keys::hasher());
        for (number, key) in (0..).zip(&self.keys[index * keys..][..keys]) {
            pacer.wait(number);
            let mut state = self.state();
            if state.stop_at.is_some_and(|at| pacer.due(number) > at) {
                break;
            }
            state.published.push(Entry { hash: hasher.hash(key).0, at: sys::monotonic_nanos() });
            drop(state);
            self.cache.invalidate(key).blocking()?;
        }
        self.state().is_publishing = false;
        Ok(())
    }

    /// Records applied batches and flushes until the process exits.
    fn record(&self, mut watch: BatchWatch) -> anyhow::Result<()> {
        // A flush carries no time, but it happened after this one.
        let mut earliest = 0;
        loop {
            let polled_at = sys::monotonic_nanos();
            let next = pin!(watch.next()).poll(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(event) = next else {
                earliest = polled_at;
                thread::sleep(POLL_INTERVAL);
                continue;
            };
            let mut state = self.state();
            match event.context("the mesh shut down")? {
                WatchBatch::Applied(batch) => {
                    let at = batch.applied_at;
                    earliest = earliest.max(at);
                    for run in batch.runs.iter().filter(|run| &*run.namespace == NAMESPACE) {
                        let hashes = &batch.hashes[run.records.clone()];
                        if run.kind == RecordKind::Namespace {
                            state.flushes.push(Entry { hash: 0, at });
                        } else {
                            state.applied.extend(hashes.iter().map(|&hash| Entry { hash, at }));
                            state.distinct.extend(hashes);
                        }
                    }
                }
                WatchBatch::Flushed(flushed) => {
                    let names = flushed.namespaces.as_ref();
                    if names.is_none_or(|all| all.iter().any(|one| one.name == NAMESPACE)) {
                        state.flushes.push(Entry { hash: 0, at: earliest });
                    }
                }
                other => bail!("the journal is incomplete: {other:?}"),
            }
        }
    }

    fn handle(&self, request: Request) -> anyhow::Result<Status> {
        let mut state = self.state();
        match request {
            Request::Status => {}
            Request::Start(at) => {
                state.is_publishing = true;
                self.spawn(move |this| this.publish(at));
            }
            Request::Stop(at) => state.stop_at = Some(at),
            Request::SaveJournals => {
                let hasher = keys::hasher();
                let cached = self.keys.iter().filter(|key| self.cache.get(key).is_some());
                let cached = cached.map(|key| Entry { hash: hasher.hash(key).0, at: 0 }).collect();
                for (journal, entries) in [
                    (Journal::Published, &state.published),
                    (Journal::Applied, &state.applied),
                    (Journal::Flushes, &state.flushes),
                    (Journal::Cached, &cached),
                ] {
                    journal::save(&self.workload.path(journal), entries)?;
                }
            }
        }
        Ok(Status {
            is_publishing: state.is_publishing,
            published: state.published.len(),
            applied: state.distinct.len(),
            ..Status::default()
        })
    }
}

/// Starts the mesh and a gateway if the task has no workload, and waits for the other processes.
async fn join(task: &Task) -> anyhow::Result<(Mesh, Option<Gateway>)> {
    let broker = weft_broker::from_url(&task.broker_url)?;
    let builder = Mesh::builder(CLUSTER).name(&task.name).key(MeshKey::from_bytes(MESH_KEY));
    let builder = builder.watch_capacity(WATCH_BATCHES);
    let builder = match &task.region {
        None => builder.broker(broker.clone()),
        Some(Region { name, bind, seeds, .. }) => builder
            .region(name)
            .separate_regions()
            .bind(*bind)
            .seeds(seeds.iter().map(ToString::to_string)),
    };
    let mesh = builder.start().await?;
    let joined = mesh.wait_for(|status| status.members_alive >= task.members && status.joined);
    joined.await.context("the mesh shut down")?;
    let Some(Region { other, .. }) = &task.region else { return Ok((mesh, None)) };
    if task.workload.is_none() {
        let gateway = Gateway::builder(&mesh).carry([NAMESPACE]).broker(broker);
        let gateway = gateway.link(other, MeshKey::from_bytes(LINK_KEY)).start().await?;
        return Ok((mesh, Some(gateway)));
    }
    // The first link flushes the namespace, so the cache is filled afterwards.
    let horizon = mesh.regions().await?.horizon([other])?;
    while horizon.age().is_none() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok((mesh, None))
}

fn gateway_status(gateway: &Gateway) -> Status {
    let status = gateway.status();
    let is_importing = status.regions.iter().any(|link| link.imports);
    Status { imported: status.imported, is_importing, ..Status::default() }
}

/// Runs the process. It answers its first request once it is ready to publish.
pub(crate) fn child(task: &str) -> anyhow::Result<()> {
    let task: Task = serde_json::from_str(task)?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let joined = runtime.block_on(async { tokio::time::timeout(JOIN_TIMEOUT, join(&task)).await });
    let (mesh, gateway) =
        joined.with_context(|| format!("{} did not join within {JOIN_TIMEOUT:?}", task.name))??;
    let application = task.workload.map(|work| Application::start(&mesh, work)).transpose()?;
    for line in io::stdin().lines() {
        let status = match &application {
            Some(application) => application.handle(serde_json::from_str(&line?)?)?,
            None => gateway.as_ref().map(gateway_status).unwrap_or_default(),
        };
        let status = Status { repair: RepairWork::of(&mesh.metrics()), ..status };
        println!("{}", serde_json::to_string(&status)?);
    }
    Ok(())
}
