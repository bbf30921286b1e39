//! Fault kinds and the random fault schedule of a run.

use std::time::Duration;

use super::rng::Draw;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A fraction of all packets is lost.
    Loss,
    /// Packets are duplicated.
    Doubles,
    /// Packets are delayed so that later ones overtake them.
    Reorder,
    /// Some links have extra latency.
    Delay,
    /// Packets are delivered with one bit flipped.
    Damage,
    /// Some links silently drop large packets.
    Mtu,
    /// The mesh is partitioned in two.
    Split,
    /// One host can only send, or only receive.
    OneWay,
    /// A partition repeatedly forms and heals.
    Flapping,
    /// A process is suspended and later resumed.
    Pause,
    /// A process crashes.
    Crash,
    /// A process crashes and restarts under the same name, on the same host or another.
    Restart,
    /// Wall clocks are skewed and monotonic clocks drift.
    Clocks,
    /// A peer processes each datagram slowly.
    SlowConsumer,
    /// Socket buffers and publish queues are tiny, and writes come in bursts.
    FullQueues,
    /// New peers join.
    Join,
    /// Peers leave gracefully.
    Leave,
    /// The host of a running process gets a new address.
    Readdress,
    /// A second process starts with the name of a running one.
    Namesake,
}

impl FaultKind {
    /// All fault kinds.
    pub const ALL: [Self; 19] = [
        Self::Loss,
        Self::Doubles,
        Self::Reorder,
        Self::Delay,
        Self::Damage,
        Self::Mtu,
        Self::Split,
        Self::OneWay,
        Self::Flapping,
        Self::Pause,
        Self::Crash,
        Self::Restart,
        Self::Clocks,
        Self::SlowConsumer,
        Self::FullQueues,
        Self::Join,
        Self::Leave,
        Self::Readdress,
        Self::Namesake,
    ];

    /// Returns the range from which the duration of this kind of fault is drawn.
    fn duration_range(self) -> std::ops::Range<Duration> {
        let seconds =
            |low: f64, high: f64| Duration::from_secs_f64(low)..Duration::from_secs_f64(high);
        match self {
            Self::Loss | Self::Doubles | Self::Reorder | Self::Delay | Self::Damage => {
                seconds(0.5, 15.0)
            }
            Self::Split | Self::OneWay | Self::Flapping => seconds(0.05, 10.0),
            Self::Pause | Self::SlowConsumer => seconds(0.05, 8.0),
            Self::Restart => seconds(0.001, 6.0),
            Self::Mtu | Self::FullQueues | Self::Clocks => seconds(5.0, 15.0),
            Self::Crash | Self::Join | Self::Leave | Self::Readdress | Self::Namesake => {
                seconds(0.001, 0.002)
            }
        }
    }

    /// Returns the maximum number of times that this kind of fault occurs in a run.
    const fn occurrences_max(self) -> u64 {
        match self {
            Self::Loss | Self::Split | Self::OneWay | Self::Pause | Self::Restart => 3,
            Self::Reorder
            | Self::Delay
            | Self::Join
            | Self::Flapping
            | Self::SlowConsumer
            | Self::Readdress => 2,
            _ => 1,
        }
    }

    /// Returns whether this kind of fault ends a process, which may have the only copy of a record.
    pub(super) const fn ends_process(self) -> bool {
        matches!(self, Self::Crash | Self::Restart | Self::Leave)
    }

    /// Returns whether this kind of fault can make a running process unreachable.
    pub(super) const fn isolates_process(self) -> bool {
        matches!(self, Self::Split | Self::OneWay | Self::Flapping | Self::Pause)
    }
}

/// One scheduled fault in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The kind of fault.
    pub kind: FaultKind,
    /// When the fault begins, relative to the start of the workload.
    pub from: Duration,
    /// When the fault ends, relative to the start of the workload.
    pub to: Duration,
    /// The seed from which the fault's remaining parameters are derived.
    pub seed: u64,
}

/// Draws a schedule of `kinds` distinct fault kinds, each occurring one or more times between
/// `from` and `to`. Some faults last until `to`.
pub(super) fn draw_schedule(
    rng: &mut Draw,
    kinds: usize,
    from: Duration,
    to: Duration,
) -> Vec<Fault> {
    let mut chosen = FaultKind::ALL.to_vec();
    rng.shuffle(&mut chosen);
    chosen.truncate(kinds);
    let span = super::links::nanos(to - from);
    let mut faults = Vec::new();
    for kind in chosen {
        for _ in 0..rng.within(1..kind.occurrences_max() + 1) {
            let start = from + Duration::from_nanos(rng.within(0..span));
            let end = (start + rng.time(kind.duration_range())).min(to);
            faults.push(Fault { kind, from: start, to: end, seed: rng.bits() });
        }
    }
    faults
}
