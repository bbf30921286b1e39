//! Latency measurement with in-process meshes on separate hosts, shared by the benchmarks and some
//! tests.
//!
//! Publishes at a fixed rate and records when each receiver applies each record, on the monotonic
//! clock that all hosts share. Panics if a record is lost, is applied twice or causes a flush.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use weft::mesh::monotonic_nanos;
use weft::status::MemberState;
use weft::watch::{BatchWatch, WatchBatch};
use weft::{Key, Mesh};
use weft_test_support::wait_until;

use super::{PORT, start_on};
use crate::netns::Net;
use crate::support::{NAMESPACE, TIMEOUT};

/// Watchers are polled, because a wakeup per batch would add work that a normal mesh does not do.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Watcher queue capacity. Paced batches have one record each, so this covers several seconds.
const WATCH_BATCHES: usize = 1 << 18;

/// A workload of `records` at `rate` per second, split evenly over the first `publishers` meshes.
#[derive(Clone, Copy)]
pub(super) struct Load {
    pub(super) publishers: usize,
    pub(super) rate: u32,
    pub(super) records: usize,
}

impl Load {
    fn records_each(self) -> usize {
        self.records / self.publishers
    }
}

/// Microseconds from each publish call until the record was applied.
pub(super) struct Latencies {
    /// For each host, the latencies of records from other hosts.
    pub(super) per_host: Vec<Vec<f64>>,
    /// For each record, the latency at the last host to apply it.
    pub(super) slowest_host: Vec<f64>,
    /// The time at which each host applied each record, in nanoseconds on the monotonic clock.
    pub(super) applied_at: Vec<u64>,
}

/// A cluster of in-process meshes, one on each of the first hosts of a network.
pub(super) struct Meshes {
    // Drop order matters: the meshes must not outlive their hosts.
    pub(super) meshes: Vec<Mesh>,
    watches: Vec<BatchWatch>,
    /// Number of records that each mesh has published.
    published: Vec<u64>,
    pub(super) net: Net,
}

impl Meshes {
    pub(super) fn start(net: Net, count: usize, key: Option<&Key>) -> Self {
        let meshes: Vec<Mesh> = (0..count).map(|n| mesh_on(&net, n, key.cloned())).collect();
        let watches = meshes.iter().map(|mesh| mesh.watch_batches()).collect();
        let all = Self { published: vec![0; count], meshes, watches, net };
        all.wait("membership converges", Self::all_alive);
        all
    }

    pub(super) fn wait(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        wait_until(description, TIMEOUT, || condition(self));
    }

    /// Returns whether every mesh sees all members as alive.
    pub(super) fn all_alive(&self) -> bool {
        self.meshes.iter().all(|mesh| alive(mesh) == self.meshes.len())
    }

    /// Returns the total bytes sent so far, excluding IP and UDP headers.
    pub(super) fn bytes_sent(&self) -> u64 {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let sent = |mesh: &Mesh| {
            runtime.block_on(mesh.refresh());
            mesh.metrics().packet_bytes.sent
        };
        self.meshes.iter().map(sent).sum()
    }

    /// Publishes `load`, and returns once every receiver has applied all of it.
    pub(super) fn publish(&mut self, load: Load) -> Latencies {
        self.publish_with(load, |_, _| ()).0
    }

    /// Like [`Meshes::publish`], while `background` injects faults or observes the meshes.
    pub(super) fn publish_with<T: Send>(
        &mut self,
        load: Load,
        background: impl FnOnce(&Net, &[Mesh]) -> T + Send,
    ) -> (Latencies, T) {
        let each = load.records_each();
        let first: BTreeMap<(u64, u64), (usize, u64)> = (0..load.publishers)
            .map(|n| {
                let status = self.meshes[n].status();
                let peer = weft_proto::id::PeerName::new(&status.name).expect("a valid name");
                ((peer.id().0, status.boot), (n, self.published[n] + 1))
            })
            .collect();
        for published in &mut self.published[..load.publishers] {
            *published += each as u64;
        }
        let (net, meshes, watches) = (&self.net, &self.meshes, &mut self.watches);
        let (published_at, applied, background) = std::thread::scope(|scope| {
            let background = scope.spawn(|| background(net, meshes));
            let receivers: Vec<_> = (0..)
                .zip(watches)
                .map(|(own, watch)| {
                    let first = &first;
                    scope.spawn(move || collect_apply_times(watch, own, first, load))
                })
                .collect();
            let publishers: Vec<_> = meshes[..load.publishers]
                .iter()
                .map(|mesh| scope.spawn(|| publish_share(mesh, load)))
                .collect();
            let published_at: Vec<_> = publishers
                .into_iter()
                .map(|thread| thread.join().expect("publisher does not panic"))
                .collect();
            let applied =
                receivers.into_iter().map(|thread| thread.join().expect("no record is lost"));
            let applied = applied.collect::<Vec<_>>();
            (published_at, applied, background.join().expect("background thread does not panic"))
        });
        (compute_latencies(&published_at, &applied), background)
    }
}

/// Returns the number of members that `mesh` sees as alive.
pub(super) fn alive(mesh: &Mesh) -> usize {
    mesh.members().iter().filter(|member| member.state == MemberState::Alive).count()
}

/// Starts an in-process mesh on host `n`, with the first host as its seed.
pub(super) fn mesh_on(net: &Net, n: usize, key: Option<Key>) -> Mesh {
    let builder = Mesh::builder("weft")
        .name(format!("host-{n}"))
        .bind(net.hosts()[n].addr(PORT))
        .seed(net.hosts()[0].addr(PORT).to_string())
        .watch_capacity(WATCH_BATCHES);
    let builder = match key {
        Some(key) => builder.key(key),
        None => builder.insecure(true),
    };
    start_on(&net.hosts()[n], builder)
}

/// Publishes one publisher's share of `load`, and returns the time of each call.
fn publish_share(mesh: &Mesh, load: Load) -> Vec<u64> {
    let interval =
        Duration::from_secs(1) * u32::try_from(load.publishers).expect("fits in u32") / load.rate;
    let start = Instant::now();
    let publish = |n: u32| {
        std::thread::sleep((interval * n).saturating_sub(start.elapsed()));
        let published_at = monotonic_nanos();
        mesh.invalidate(NAMESPACE, format!("key-{n}")).blocking().expect("the queue is not full");
        published_at
    };
    (0..u32::try_from(load.records_each()).expect("fits in u32")).map(publish).collect()
}

/// Returns the time at which each record of each publisher was applied, or zero for the receiver's
/// own records.
fn collect_apply_times(
    watch: &mut BatchWatch,
    own: usize,
    first: &BTreeMap<(u64, u64), (usize, u64)>,
    load: Load,
) -> Vec<Vec<u64>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    let mut times = vec![vec![0; load.records_each()]; load.publishers];
    let others = load.publishers - usize::from(own < load.publishers);
    let mut missing = others * load.records_each();
    runtime.expect("a runtime").block_on(async {
        let start = Instant::now();
        let timeout = Duration::from_secs(load.records as u64 / u64::from(load.rate)) + 2 * TIMEOUT;
        while missing > 0 {
            assert!(start.elapsed() < timeout, "{missing} records did not arrive");
            let Ok(batch) = tokio::time::timeout(Duration::ZERO, watch.next()).await else {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            };
            let Some(WatchBatch::Applied(batch)) = batch else { panic!("{batch:?}") };
            let Some(&(origin, first)) = first.get(&(batch.peer, batch.boot)) else { continue };
            if batch.local || batch.first_seq < first {
                continue;
            }
            for n in 0..batch.hashes.len() as u64 {
                let index = usize::try_from(batch.first_seq + n - first).expect("fits in usize");
                let time = &mut times[origin][index];
                assert_eq!(*time, 0, "applied twice");
                *time = batch.applied_at;
                missing -= 1;
            }
        }
    });
    times
}

fn compute_latencies(published_at: &[Vec<u64>], applied: &[Vec<Vec<u64>>]) -> Latencies {
    let micros = |from: u64, to: u64| to.saturating_sub(from) as f64 / 1_000.0;
    let mut latencies = Latencies {
        per_host: vec![Vec::new(); applied.len()],
        slowest_host: Vec::new(),
        applied_at: Vec::new(),
    };
    for (origin, call_times) in published_at.iter().enumerate() {
        for (n, &from) in call_times.iter().enumerate() {
            let mut last = 0.0_f64;
            for (host, times) in applied.iter().enumerate().filter(|(host, _)| *host != origin) {
                let delay = micros(from, times[origin][n]);
                latencies.per_host[host].push(delay);
                latencies.applied_at.push(times[origin][n]);
                last = last.max(delay);
            }
            latencies.slowest_host.push(last);
        }
    }
    latencies
}

/// Returns the value below which `fraction` of `values` lie.
pub(super) fn quantile(fraction: f64, mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[((values.len() as f64 * fraction) as usize).min(values.len() - 1)]
}

pub(super) fn median(values: Vec<f64>) -> f64 {
    quantile(0.5, values)
}

/// Reads a number from the environment. Panics if the variable is set to anything else.
pub(super) fn env_number(name: &str, default: u32) -> u32 {
    let Ok(text) = std::env::var(name) else { return default };
    text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}"))
}
