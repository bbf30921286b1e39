//! The parameters and results of a randomised run.

use std::time::Duration;

use crate::sim::faults::{self, Fault, FaultKind};
use crate::sim::injected_bugs::Plant;
use crate::sim::random_run::Merged;
use crate::sim::rng::Draw;

/// The duration of the workload and its faults.
pub(super) const WORKLOAD_DURATION: Duration = Duration::from_secs(18);
/// The staleness bounds to choose from.
const STALENESS_BOUNDS: [Duration; 3] =
    [Duration::from_millis(300), Duration::from_secs(1), Duration::from_secs(4)];
/// The log retention in runs with short retention.
const LOG_AGE: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_secs(5);
/// The range of the time to live and the time to idle.
const EXPIRY: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(8);
/// The send intervals to choose from. Long ones hold records back at the workload's low rate.
const SEND_INTERVALS: [Duration; 3] =
    [Duration::from_millis(4), Duration::from_millis(30), Duration::from_millis(100)];
/// The delay before the first fault, so that the workload has started.
const FAULT_DELAY: Duration = Duration::from_millis(500);

/// The parameters of a randomised run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed for every random choice that this plan does not fix.
    pub seed: u64,
    /// The initial number of peers.
    pub peers: usize,
    /// The minimum number of records to publish.
    pub records: u64,
    /// The number of distinct keys in the workload.
    pub keys: u32,
    /// Whether the network delivers multicast.
    pub multicast: bool,
    /// Whether packets are encrypted.
    pub sealed: bool,
    /// The staleness bound of the caches.
    pub max_staleness: Duration,
    /// The caches' time to live, if any.
    pub time_to_live: Option<Duration>,
    /// The caches' time to idle, if any.
    pub time_to_idle: Option<Duration>,
    /// Whether caches use stale-while-revalidate, in which case they have no staleness bound.
    pub keeps_stale: bool,
    /// Whether writes push the new value along with the invalidation.
    pub pushes: bool,
    /// Whether loads are single-flight across the cluster.
    pub loads_once: bool,
    /// Whether the workload includes a replicated namespace.
    pub holds: bool,
    /// The type of merged (CRDT) values in the workload, if any.
    pub merges: Option<Merged>,
    /// Whether peers use the strict horizon policy, which keeps the bound during partitions.
    pub strict: bool,
    /// How long logs retain records, if that is shorter than the run.
    pub log_age: Option<Duration>,
    /// The fault schedule, with times relative to the start of the workload.
    pub faults: Vec<Fault>,
    /// The injected bug, if any.
    pub plant: Option<Plant>,
}

impl Plan {
    /// Derives a plan from `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Draw::new(seed);
        let kinds = 3 + rng.below(3);
        let mut plan = Self {
            seed: rng.bits(),
            peers: 5 + rng.below(3),
            records: 1_000 + rng.within(0..100),
            keys: *rng.pick(&[8, 64, 256]),
            multicast: rng.chance(0.3),
            sealed: rng.chance(0.2),
            max_staleness: *rng.pick(&STALENESS_BOUNDS),
            strict: rng.chance(0.5),
            log_age: rng.chance(0.4).then(|| rng.time(LOG_AGE)),
            faults: faults::draw_schedule(&mut rng, kinds, FAULT_DELAY, WORKLOAD_DURATION),
            time_to_live: rng.chance(0.3).then(|| rng.time(EXPIRY)),
            time_to_idle: rng.chance(0.2).then(|| rng.time(EXPIRY)),
            keeps_stale: rng.chance(0.2),
            holds: rng.chance(0.4),
            pushes: false,
            loads_once: false,
            merges: None,
            plant: None,
        };
        // Short retention makes replicas use anti-entropy for records that have left every log.
        if plan.holds && rng.chance(0.7) {
            plan.log_age = Some(rng.time(LOG_AGE));
        }
        if plan.holds && rng.chance(0.5) {
            plan.merges = Some(*rng.pick(&[Merged::Lists, Merged::Maps]));
        }
        plan.pushes = rng.chance(0.4);
        plan.loads_once = rng.chance(0.4);
        plan
    }

    /// Returns the peers' send interval, which is zero in three runs of four.
    pub(in crate::sim) fn send_interval(&self) -> Duration {
        let mut rng = Draw::new(!self.seed);
        if rng.chance(0.25) { *rng.pick(&SEND_INTERVALS) } else { Duration::ZERO }
    }

    /// Returns whether the plan includes a fault of this kind.
    #[must_use]
    pub fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Returns the distinct kinds of fault in the plan, sorted.
    #[must_use]
    pub fn kinds(&self) -> Vec<FaultKind> {
        let mut kinds: Vec<FaultKind> = self.faults.iter().map(|fault| fault.kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        kinds
    }
}

/// The results of a randomised run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The virtual time at the end of the run.
    pub virtual_time: Duration,
    /// The number of packet arrivals plus iterations of the peers' event loops.
    pub steps: u64,
    /// The number of packets sent.
    pub packets: u64,
    /// The number of records published.
    pub published: u64,
    /// The number of cache entries restored from snapshots after restarts.
    pub restored: u64,
    /// The number of records that one surviving peer had and another neither applied nor covered
    /// with a flush.
    pub lost: u64,
    /// The number of flushes by joining peers, and of flushes caused by unrecoverable records.
    pub flushes: [u64; 2],
    /// The number of cache hits that violated the staleness bound.
    pub bound_violations: u64,
    /// The number of reads that returned a value older than their consistency token.
    pub tokens_broken: u64,
    /// The number of cache hits older than an invalidation that the peer had already applied.
    pub stale_fills: u64,
    /// The time the mesh took to converge after its faults were healed.
    pub healed_after: Duration,
    /// Samples of the horizon lag in the healthy mesh, in milliseconds.
    pub lags: Vec<u32>,
    /// A hash of every packet sent. Equal for identical runs.
    pub trace: u64,
    /// A description of each invariant violation. Empty if the run passed.
    pub findings: Vec<String>,
}
