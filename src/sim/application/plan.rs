//! The settings that a seed selects.
//!
//! Each run uses only some features, because the invalidations of one hide the mistakes of another.

use std::ops::Range;
use std::time::Duration;

use super::schema::{Kind, Row, team_name};
use crate::publish::EntryOptions;
use crate::sim::rng::Draw;

pub(super) const MS: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// The initial size of a large mesh.
pub(super) const PEERS_MAX: usize = 16;
/// Longer than the time after which a load without a timeout is presumed to hang.
pub(super) const SLOW_QUERY: Duration = Duration::from_secs(6);
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    pub(super) seed: u64,

    // The application.
    /// Innermost first.
    pub(super) kinds: &'static [Kind],
    pub(super) caches: [CachePlan; 2],
    pub(super) max_staleness: Option<Duration>,
    /// Set for odd seeds.
    pub(super) repeat_after: Option<Duration>,
    /// Whether services that are never killed announce their writes too.
    pub(super) all_announce: bool,
    /// Whether services call `announce`, instead of relying on `announce_writes`.
    pub(super) calls_announce: bool,
    pub(super) tags: bool,
    pub(super) dependencies: bool,
    pub(super) leases: bool,
    /// Whether writes attach the same as loaders, or nothing.
    pub(super) writes_attach: bool,
    /// Whether invalidations are held during their commits, which can then be cancelled.
    pub(super) holds_invalidations: bool,
    /// Whether some services reload entries as soon as they are invalidated.
    pub(super) rebuilds: bool,
    /// The probability that a request is cancelled.
    pub(super) cancellation: f64,
    /// Whether caches have a `load_timeout`.
    pub(super) limits_loads: bool,
    /// Whether crowds of readers miss one key while it or its tag is invalidated.
    pub(super) has_crowds: bool,
    /// The probability that a transaction reads its own row through the cache, and rolls back.
    pub(super) rollbacks: f64,

    // The database.
    /// The probability that a query is slow, fails or hangs. That happens once per row at most.
    pub(super) trouble: f64,
    /// The probability that a write fails without committing. Half of those are known to.
    pub(super) failures: f64,
    /// The age of the oldest state that a query can see: replica lag plus snapshot age.
    pub(super) lag: Duration,
    pub(super) query_max: Duration,
    pub(super) commit_max: Duration,

    // The mesh.
    pub(super) peers: usize,
    pub(super) regions: usize,
    pub(super) loss: f64,
    pub(super) partitions: bool,
    pub(super) slews: bool,
    pub(super) log_age: Option<Duration>,
    pub(super) queue_records: usize,
    /// A lower limit for the queues of repeats, and for the writes in doubt.
    pub(super) repeat_bytes: Option<usize>,
    /// Whether the first peer lacks `repeat_after`, and is the only one that jobs can reach.
    pub(super) has_released_peer: bool,
    /// Whether partitions cut only one link.
    pub(super) cuts_links: bool,
    /// Replaces the random faults of the network and of processes.
    pub(super) operation: Option<Operation>,
    /// Replaces those faults and the random requests.
    pub(super) incident: Option<Incident>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Two servers cannot reach each other, in one direction or both.
    CutLink,
    /// Processes join, write and leave.
    Deployment,
    /// A process is killed, and starts again at its address under a new name.
    Restart,
    /// A server is cut off while processes come and go, and logs evict their records.
    Absence,
}

/// Trouble with the database, on a healthy network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Incident {
    /// The writes of a hot key fail about once a second, with unknown outcomes.
    FailingWrites,
    /// The writes of one key fail so often that they would not fit in memory separately.
    Flood,
    /// The failed writes of another namespace exceed their memory limit.
    Overflow,
    /// Failed writes commit late, while some of their nested entries fail again without the others.
    LateCommits,
    /// The database refuses all queries and writes.
    Outage,
    /// The database responds to no query for a while.
    Stall,
    /// The queries for some rows always take longer than a load may before it is hedged.
    SlowQueries,
    /// One query never returns.
    Hang,
}

impl Incident {
    pub(super) const ALL: [Self; 8] = [
        Self::FailingWrites,
        Self::Flood,
        Self::Overflow,
        Self::LateCommits,
        Self::Outage,
        Self::Stall,
        Self::SlowQueries,
        Self::Hang,
    ];
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CachePlan {
    pub(super) pushes: bool,
    pub(super) keeps_stale: bool,
    pub(super) has_loader: bool,
    pub(super) refreshes: bool,
    pub(super) shares_loads: bool,
}

impl Plan {
    pub(super) fn new(seed: u64) -> Self {
        use Operation::{Absence, CutLink, Deployment, Restart};
        let mut rng = Draw::new(seed.rotate_left(32) ^ 1);
        let plan = Self::without_costs(seed);
        if plan.peers == PEERS_MAX {
            return plan;
        }
        // These seeds are even, and so have no `repeat_after`.
        if seed % 8 == 6 {
            return Self::for_incident(*rng.pick(&Incident::ALL), seed);
        }
        let plan = Self {
            limits_loads: rng.chance(0.25),
            has_crowds: rng.chance(0.3),
            trouble: *rng.pick(&[0.0, 0.0, 0.2]),
            cuts_links: rng.chance(0.25),
            ..plan
        };
        let operation = *rng.pick(&[CutLink, Deployment, Restart, Absence]);
        let plan = if rng.chance(0.2) { plan.with_operation(operation) } else { plan };
        Self {
            calls_announce: rng.chance(0.4),
            rollbacks: *rng.pick(&[0.0, 0.0, 0.2]),
            failures: *rng.pick(&[0.0, 0.0, 0.3]),
            ..plan
        }
    }

    /// Leaves out the faults and settings that justify queries which a plain cache does not make.
    pub(super) fn for_incident(incident: Incident, seed: u64) -> Self {
        use Incident::{FailingWrites, Flood, Hang, LateCommits, Overflow};
        use Kind::{Page, Summary, User};
        let mut rng = Draw::new(seed.rotate_left(16) ^ 2);
        let kinds: &[&[Kind]] = match incident {
            LateCommits => &[&[User, Page], &[User, Summary, Page]],
            Hang => &[&[User], &[User, Summary], &[User, Page]],
            _ => &[&[User]],
        };
        let overflows =
            matches!(incident, Flood | Overflow) || incident == LateCommits && rng.chance(0.3);
        // A hung `fetch` fails, and is not hedged.
        let has_loader = rng.chance(0.3) && incident != Hang;
        Self {
            seed,
            incident: Some(incident),
            kinds: kinds[rng.below(kinds.len())],
            caches: [CachePlan { has_loader, ..CachePlan::default() }; 2],
            tags: rng.chance(0.35),
            writes_attach: rng.chance(0.3),
            holds_invalidations: true,
            query_max: MS,
            commit_max: 20 * MS,
            peers: 3,
            regions: 1,
            // A query takes its time on the service's clock, but true time in the reference.
            slews: matches!(incident, FailingWrites | LateCommits) && rng.chance(0.5),
            queue_records: 1_024,
            repeat_bytes: overflows.then_some(4_096),
            ..Self::default()
        }
    }

    /// Removes the other faults, which would justify reloads.
    pub(super) fn with_operation(self, operation: Operation) -> Self {
        let is_absence = operation == Operation::Absence;
        Self {
            operation: Some(operation),
            max_staleness: self.max_staleness.filter(|_| !is_absence),
            // Selects `strict`, under which a crashed process stops the horizon.
            partitions: self.partitions && operation != Operation::Restart,
            commit_max: self.commit_max.min(200 * MS),
            peers: 3 + (self.seed % 3) as usize,
            regions: 1,
            loss: 0.0,
            // A buffer that is shrunk to provoke overflows turns any reordering into a flush.
            repeat_bytes: None,
            log_age: is_absence.then_some(2 * SECOND),
            ..self
        }
    }

    /// Returns the settings that concern staleness.
    pub(super) fn without_costs(seed: u64) -> Self {
        use Kind::{Page, Summary, User};
        let mut rng = Draw::new(!seed);
        let repeats = seed % 2 == 1;
        let repeat_after = repeats.then(|| *rng.pick(&[100, 500, 1_000, 1_000, 3_000]) * MS);
        let max_staleness = rng.chance(0.25).then(|| rng.time(SECOND..4 * SECOND));
        let (peers, regions) = match rng.below(30) {
            0 => (PEERS_MAX, 1),
            1..4 => (4, 2),
            _ => (*rng.pick(&[3, 3, 4]), 1),
        };
        let kinds: [&[Kind]; 4] =
            [&[User], &[User, Summary], &[User, Page], &[User, Summary, Page]];
        // Long commits make a run expensive.
        let commit_ms: &[u32] = if peers == PEERS_MAX {
            &[5]
        } else if rng.chance(0.15) {
            &[3_000, 30_000]
        } else {
            &[20, 200, 800]
        };
        Self {
            seed,
            kinds: kinds[rng.below(kinds.len())],
            caches: [(); 2].map(|()| CachePlan::new(&mut rng, max_staleness.is_some())),
            max_staleness,
            repeat_after,
            all_announce: repeats && rng.chance(0.4),
            tags: rng.chance(0.35),
            dependencies: rng.chance(0.5),
            leases: rng.chance(0.15),
            writes_attach: rng.chance(0.3),
            calls_announce: true,
            holds_invalidations: seed % 5 >= 3,
            rebuilds: rng.chance(0.7),
            cancellation: *rng.pick(&[0.0, 0.1, 0.3]),
            lag: repeat_after.unwrap_or_default() * *rng.pick(&[0, 30, 60, 60, 99]) / 100,
            query_max: *rng.pick(&[5, 50, 600]) * MS,
            commit_max: *rng.pick(commit_ms) * MS,
            peers,
            regions,
            loss: *rng.pick(&[0.0, 0.02, 0.1]),
            partitions: peers < PEERS_MAX && rng.chance(0.4),
            slews: rng.chance(0.5),
            log_age: rng.chance(0.4).then(|| rng.time(200 * MS..2 * SECOND)),
            queue_records: *rng.pick(&[32, 1_024, 1_024]),
            repeat_bytes: (repeats && rng.chance(0.2)).then(|| rng.below(1_024)),
            has_released_peer: repeats && rng.chance(0.25),
            ..Self::default()
        }
    }

    pub(super) fn outermost(&self) -> Kind {
        self.kinds[self.kinds.len() - 1]
    }

    /// Returns the kind of entry that `kind` is derived from.
    pub(super) fn inner(&self, kind: Kind) -> Option<Kind> {
        self.kinds[..self.depth(kind)].last().copied()
    }

    /// Returns the number of entries between one of this kind and the database.
    pub(super) fn depth(&self, kind: Kind) -> usize {
        self.kinds.iter().take_while(|&&inner| inner != kind).count()
    }

    /// Returns what the entries of some rows of one team are attached to, if anything.
    pub(super) fn attachments(&self, kind: Kind, rows: Range<Row>) -> Option<EntryOptions> {
        let mut options = self.tags.then(|| EntryOptions::new().tag(team_name(rows.start)));
        if self.leases && kind != Kind::Page {
            options = Some(options.unwrap_or_default().lease(team_name(rows.start)));
        }
        if self.dependencies && kind == Kind::Summary {
            let keys = rows.map(|row| Kind::User.key(row));
            options = Some(keys.fold(options.unwrap_or_default(), EntryOptions::depends_on));
        }
        options
    }
}

impl CachePlan {
    fn new(rng: &mut Draw, is_bounded: bool) -> Self {
        let has_loader = rng.chance(0.6);
        Self {
            pushes: rng.chance(0.3),
            keeps_stale: !is_bounded && rng.chance(0.3),
            has_loader,
            refreshes: has_loader && rng.chance(0.3),
            shares_loads: has_loader && rng.chance(0.5),
        }
    }
}
