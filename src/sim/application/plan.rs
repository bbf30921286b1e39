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
/// The shortest default time to live, on a fast clock.
pub(super) const FIRST_EXPIRY: Duration = Duration::from_secs(243);
/// The documented delay of the default repeat.
const REPEAT_DEFAULT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Plan {
    pub(super) seed: u64,

    // The application.
    /// Innermost first.
    pub(super) kinds: &'static [Kind],
    pub(super) caches: [CachePlan; 2],
    pub(super) max_staleness: Option<Duration>,
    pub(super) repeat: Repeat,
    /// Whether jobs call `announce` before they commit.
    pub(super) jobs_announce: bool,
    /// Whether servers do.
    pub(super) servers_announce: bool,
    /// Whether caches set `write_intents(false)`. Jobs then announce.
    pub(super) omits_intents: bool,
    pub(super) tags: bool,
    /// Whether some reads of the innermost entries use calls that cannot attach the tags.
    pub(super) has_plain_readers: bool,
    /// Whether a run that counts queries uses only such calls, or else none. A mix loads keys again.
    pub(super) has_only_plain_readers: bool,
    pub(super) dependencies: bool,
    pub(super) leases: bool,
    /// Whether writes attach the same as loaders, or nothing.
    pub(super) writes_attach: bool,
    /// Whether invalidations are held during their commits, which can then be cancelled.
    pub(super) holds_invalidations: bool,
    /// Whether some changes invalidate only before their commits.
    pub(super) invalidates_early: bool,
    /// Whether some changes invalidate nothing.
    pub(super) bypasses: bool,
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
    /// Whether jobs may be killed during their writes.
    pub(super) kills_jobs: bool,
    pub(super) log_age: Option<Duration>,
    pub(super) queue_records: usize,
    /// A lower limit for the queues of repeats, the writes in doubt and the held intents.
    pub(super) repeat_bytes: Option<usize>,
    /// Whether the first peer has the defaults of 0.1.3, and is the only one that killed jobs reach.
    pub(super) has_released_peer: bool,
    /// Whether partitions cut only one link.
    pub(super) cuts_links: bool,
    /// Replaces the random faults of the network and of processes.
    pub(super) operation: Option<Operation>,
    /// Replaces those faults and the random requests.
    pub(super) incident: Option<Incident>,
    /// Also replaces both.
    pub(super) drill: Option<Drill>,
}

/// The caches' setting of `repeat_after`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Repeat {
    #[default]
    Unset,
    After(Duration),
    /// No repeat then hides the mistakes of other mechanisms.
    Disabled,
}

/// An event whose staleness and costs have documented bounds under the default settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Drill {
    /// Writes succeed, and are then cancelled during an outage of the database.
    Writes,
    /// The writes of a hot key overlap.
    Overlap,
    /// A writer ends with an open write.
    Crash(Moment),
    /// A writer is wrongly declared down during a write, returns, commits and is killed.
    FalseVerdict,
    /// New servers join, and all old ones are killed during writes.
    Replacement,
    /// A write hangs after its commit.
    HungWrite,
    /// A change invalidates nothing.
    Bypass,
}

/// How far a write has come when its process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Moment {
    Begun,
    /// Its commit lands up to 30 s later.
    Submitted,
    /// The same, but the write has been dropped.
    Dropped,
    Committed,
    /// Its record waits behind a backlog.
    Queued,
}

impl Drill {
    pub(super) const ALL: [Self; 11] = [
        Self::Writes,
        Self::Overlap,
        Self::Crash(Moment::Begun),
        Self::Crash(Moment::Submitted),
        Self::Crash(Moment::Dropped),
        Self::Crash(Moment::Committed),
        Self::Crash(Moment::Queued),
        Self::FalseVerdict,
        Self::Replacement,
        Self::HungWrite,
        Self::Bypass,
    ];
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
        let mut rng = Draw::new(seed.rotate_left(24) ^ 3);
        match seed % 8 {
            3 | 7 => Self::for_drill(*rng.pick(&Drill::ALL), seed),
            6 => Self::for_incident(*rng.pick(&Incident::ALL), seed),
            _ => Self::random(seed),
        }
    }

    /// Returns the settings of a run with random requests.
    pub(super) fn random(seed: u64) -> Self {
        use Operation::{Absence, CutLink, Deployment, Restart};
        let mut rng = Draw::new(seed.rotate_left(32) ^ 1);
        let plan = Self::without_costs(seed);
        if plan.peers == PEERS_MAX {
            return plan;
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
            rollbacks: *rng.pick(&[0.0, 0.2]),
            failures: *rng.pick(&[0.0, 0.0, 0.3]),
            has_plain_readers: plan.tags && !plan.leases && rng.chance(0.5),
            invalidates_early: plan.repeats_everything() && rng.chance(0.2),
            bypasses: rng.chance(0.05),
            ..plan
        }
    }

    /// Leaves the caches' safety settings unset, and the network healthy.
    pub(super) fn for_drill(drill: Drill, seed: u64) -> Self {
        let mut rng = Draw::new(seed.rotate_left(8) ^ 4);
        let has_joiners = matches!(drill, Drill::Crash(_) | Drill::Replacement);
        let tags = rng.chance(0.35);
        let cache = CachePlan {
            has_loader: rng.chance(0.3),
            pushes: rng.chance(0.4),
            ..CachePlan::default()
        };
        Self {
            seed,
            drill: Some(drill),
            kinds: &[Kind::User],
            caches: [cache; 2],
            tags,
            // A written value without tags is removed by the invalidation of any tag.
            writes_attach: tags,
            holds_invalidations: drill != Drill::Writes || rng.chance(0.7),
            invalidates_early: drill == Drill::Writes,
            lag: *rng.pick(&[0, 300]) * MS,
            query_max: *rng.pick(&[1, 20]) * MS,
            commit_max: 20 * MS,
            peers: *rng.pick(&[3, 4, 6]),
            regions: 1,
            slews: rng.chance(0.5),
            queue_records: 1_024,
            has_only_plain_readers: !tags && !cache.has_loader && rng.chance(0.5),
            // A joiner replays a stream that the logs still have from its start, with its intents.
            log_age: (has_joiners && rng.chance(0.7)).then_some(SECOND),
            ..Self::default()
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
        let (kinds, tags) = (*rng.pick(kinds), rng.chance(0.35));
        Self {
            seed,
            incident: Some(incident),
            kinds,
            caches: [CachePlan { has_loader, ..CachePlan::default() }; 2],
            tags,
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
            repeat: if rng.chance(0.25) { Repeat::Disabled } else { Repeat::Unset },
            has_only_plain_readers: !tags && !has_loader && rng.chance(0.5),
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

    /// Returns the settings that concern staleness. Odd seeds set `repeat_after`.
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
        let mut plan = Self {
            seed,
            kinds: kinds[rng.below(kinds.len())],
            caches: [(); 2].map(|()| CachePlan::new(&mut rng, max_staleness.is_some())),
            max_staleness,
            repeat: repeat_after.map_or(Repeat::Unset, Repeat::After),
            servers_announce: repeats && rng.chance(0.4),
            tags: rng.chance(0.35),
            dependencies: rng.chance(0.5),
            leases: rng.chance(0.15),
            writes_attach: rng.chance(0.3),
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
            has_released_peer: rng.chance(0.25),
            kills_jobs: rng.chance(0.85),
            omits_intents: rng.chance(0.1),
            ..Self::default()
        };
        plan.jobs_announce = plan.omits_intents || plan.servers_announce || rng.chance(0.15);
        match rng.below(8) {
            _ if repeats => {}
            0 => plan.repeat = Repeat::Disabled,
            1 => plan.repeat_bytes = Some(rng.below(1_024)),
            2 | 3 => {}
            _ => {
                plan.lag = *rng.pick(&[300, 300, 2_000, 4_950]) * MS;
                // `once_per_cluster` turns the default repeat off.
                plan.caches.iter_mut().for_each(|cache| cache.shares_loads = false);
            }
        }
        plan
    }

    /// Returns the delay after which a cache that has repeats applies an invalidation again.
    pub(super) const fn repeat_delay(&self) -> Option<Duration> {
        match self.repeat {
            Repeat::Unset => Some(REPEAT_DEFAULT),
            Repeat::After(delay) => Some(delay),
            Repeat::Disabled => None,
        }
    }

    /// Returns whether both caches have repeats, and drop none.
    pub(super) fn repeats_everything(&self) -> bool {
        let shares_loads = self.caches.iter().any(|cache| cache.shares_loads);
        match self.repeat {
            Repeat::Unset => !shares_loads && self.repeat_bytes.is_none(),
            Repeat::After(_) => true,
            Repeat::Disabled => false,
        }
    }

    /// Returns whether the run counts the queries of steady requests.
    pub(super) const fn counts_queries(&self) -> bool {
        self.incident.is_some() || self.drill.is_some()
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
