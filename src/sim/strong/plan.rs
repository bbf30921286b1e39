//! The configuration and the fault schedule that a seed selects.

use std::fmt;
use std::time::Duration;

use weft_strong::Tuning;

use crate::sim::rng::Draw;

/// How long clients work and faults occur.
pub(super) const WORKLOAD: Duration = Duration::from_secs(16);
/// The longest fault. It outlasts a lock, a call and the failure detector's suspicion.
const FAULT_DURATION_MAX: Duration = Duration::from_millis(6_400);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Loss,
    Reorder,
    Delay,
    Isolate,
    Split,
    OneWay,
    Pause,
    Freeze,
    Crash,
    PowerLoss,
    Leave,
    SlowDisk,
    StalledDisk,
    FailingDisk,
    Slew,
}

impl FaultKind {
    const ALL: [Self; 15] = [
        Self::Loss,
        Self::Reorder,
        Self::Delay,
        Self::Isolate,
        Self::Split,
        Self::OneWay,
        Self::Pause,
        Self::Freeze,
        Self::Crash,
        Self::PowerLoss,
        Self::Leave,
        Self::SlowDisk,
        Self::StalledDisk,
        Self::FailingDisk,
        Self::Slew,
    ];
}

/// An operator error, injected after the faults have ended.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mistake {
    /// Recovers an older state on one host, without stopping the voters.
    RestoresBesideGroup,
    /// Starts a host that is cut off with an empty directory, and only itself as a voter.
    WipesLoneFounder,
    /// Replaces all directories with older copies.
    RestoresCopies,
    /// Recovers the directory of every voter.
    RecoversEverywhere,
}

impl Mistake {
    const ALL: [Self; 4] = [
        Self::RestoresBesideGroup,
        Self::WipesLoneFounder,
        Self::RestoresCopies,
        Self::RecoversEverywhere,
    ];
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    /// Measured from the start of the run.
    pub(super) from: Duration,
    pub(super) duration: Duration,
}

/// The configuration and the fault schedule of a run. `Display` describes them.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) voters: usize,
    pub(super) hosts: usize,
    pub(super) tuning: Tuning,
    pub(super) has_leases: bool,
    pub(super) has_slewed_clocks: bool,
    pub(super) changes_voters: bool,
    /// Whether peers relay for each other. That hides most broken links from Raft, so it is rare.
    pub(super) has_relays: bool,
    pub(super) faults: Vec<Fault>,
    pub(super) mistake: Mistake,
    /// The source of the run's remaining choices.
    pub(super) rng: Draw,
}

impl Plan {
    /// Returns the plan of a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Draw::new(!seed);
        let voters = *rng.pick(&[1, 3, 3, 3, 3, 5]);
        let small =
            Tuning { checkpoint_rows: 1 + rng.below(8), retained_bytes: 256, chunk_bytes: 200 };
        let mut faults: Vec<_> = (0..4 + rng.below(5))
            .map(|_| {
                let from = WORKLOAD.mul_f64(rng.share());
                let duration = rng.time(FAULT_DURATION_MAX / 12..FAULT_DURATION_MAX);
                Fault {
                    kind: *rng.pick(&FaultKind::ALL),
                    from,
                    duration: duration.min(WORKLOAD - from),
                }
            })
            .collect();
        faults.sort_by_key(|fault| fault.from);
        Self {
            voters,
            hosts: voters + if voters == 5 { 1 } else { 2 },
            tuning: if rng.chance(0.7) { small } else { Tuning::default() },
            has_leases: rng.chance(0.4),
            has_slewed_clocks: rng.chance(0.5),
            changes_voters: rng.chance(0.5),
            has_relays: seed.is_multiple_of(5),
            faults,
            mistake: *Draw::new(seed).pick(&Mistake::ALL),
            rng,
        }
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, hosts, tuning, has_leases, has_slewed_clocks, changes_voters, .. } =
            self;
        writeln!(f, "{voters} voters among {hosts} peers, {tuning:?}")?;
        writeln!(
            f,
            "leased reads: {has_leases}, slewed clocks: {has_slewed_clocks}, voter changes: \
             {changes_voters}, relays: {}, mistake: {:?}",
            self.has_relays, self.mistake
        )?;
        self.faults.iter().try_for_each(|Fault { kind, from, duration }| {
            let (from, to) = (from.as_secs_f64(), (*from + *duration).as_secs_f64());
            writeln!(f, "{from:9.4} s to {to:9.4} s: {kind:?}")
        })
    }
}
