//! The network model: packet loss, duplication, corruption, latency, MTU and partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::rng::Draw;

/// Network conditions that apply to all links between hosts.
///
/// Change them through [`Sim::links_mut`](super::Sim::links_mut). Probabilities range from 0 to 1,
/// apply to each packet independently, and default to 0.
#[derive(Clone, Debug)]
pub struct Links {
    /// The probability that a packet is lost.
    pub loss: f64,
    /// The probability that a packet is delivered twice.
    pub doubled: f64,
    /// The probability that a packet is delivered with one bit flipped.
    pub damaged: f64,
    /// The probability that a packet is delayed by up to `held_by`, so that later ones overtake it.
    pub held: f64,
    /// The maximum extra delay of a packet selected by `held`. Zero by default.
    pub held_by: Duration,
    /// The base one-way latency of every packet. 100 µs by default.
    pub delay: Duration,
    /// The maximum random latency added to each packet, which can reorder them. 50 µs by default.
    pub jitter: Duration,
    /// The largest UDP payload, in bytes. Larger packets are dropped silently. 1,472 by default.
    pub mtu: usize,
    /// Whether multicast packets are delivered. False by default. Set it before starting peers.
    pub multicast: bool,
}

impl Default for Links {
    /// Returns the conditions of a lossless local network without multicast.
    fn default() -> Self {
        Self {
            loss: 0.0,
            doubled: 0.0,
            damaged: 0.0,
            held: 0.0,
            held_by: Duration::ZERO,
            delay: Duration::from_micros(100),
            jitter: Duration::from_micros(50),
            mtu: 1_472,
            multicast: false,
        }
    }
}

/// The network's decision for one packet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fate {
    /// The latency of each delivered copy. Both are `None` if the packet is lost.
    pub copies: [Option<Duration>; 2],
    /// The index of the flipped bit, if the packet is corrupted.
    pub damaged: Option<usize>,
}

/// The state of all links between hosts.
#[derive(Debug, Default)]
pub(super) struct Network {
    pub(super) links: Links,
    /// The `(from, to)` pairs that drop every packet.
    cut: BTreeSet<(usize, usize)>,
    /// Hosts that receive no multicast.
    pub(super) without_multicast: BTreeSet<usize>,
    /// The pairs with a reduced MTU.
    narrow: BTreeMap<(usize, usize), usize>,
    /// The pairs with extra latency.
    slow: BTreeMap<(usize, usize), Duration>,
}

impl Network {
    pub(super) fn cut(&mut self, from: usize, to: usize, is_cut: bool) {
        if is_cut {
            self.cut.insert((from, to));
        } else {
            self.cut.remove(&(from, to));
        }
    }

    pub(super) fn narrow(&mut self, from: usize, to: usize, mtu: usize) {
        self.narrow.insert((from, to), mtu);
    }

    pub(super) fn slow(&mut self, from: usize, to: usize, delay: Duration) {
        self.slow.insert((from, to), delay);
    }

    /// Restores the default conditions, except for [`Links::multicast`].
    pub(super) fn mend(&mut self) {
        self.links = Links { multicast: self.links.multicast, ..Links::default() };
        self.cut.clear();
        self.without_multicast.clear();
        self.narrow.clear();
        self.slow.clear();
    }

    /// Decides whether and when a packet of `len` bytes is delivered.
    pub(super) fn fate(&self, draw: &mut Draw, from: usize, to: usize, bytes: usize) -> Fate {
        let links = &self.links;
        let pair = (from, to);
        let mtu = self.narrow.get(&pair).map_or(links.mtu, |&narrow| narrow.min(links.mtu));
        if bytes > mtu || draw.chance(links.loss) || self.cut.contains(&pair) {
            return Fate::default();
        }
        let mut fate = Fate { copies: [Some(self.travel(draw, pair)), None], damaged: None };
        if draw.chance(links.doubled) {
            fate.copies[1] = Some(self.travel(draw, pair));
        }
        if draw.chance(links.damaged) {
            fate.damaged = Some(draw.below(bytes * 8));
        }
        fate
    }

    fn travel(&self, draw: &mut Draw, pair: (usize, usize)) -> Duration {
        let links = &self.links;
        let jitter = draw.within(0..nanos(links.jitter) + 1);
        let mut travel = links.delay + Duration::from_nanos(jitter);
        if let Some(&slow) = self.slow.get(&pair) {
            travel += slow;
        }
        if draw.chance(links.held) {
            travel += Duration::from_nanos(draw.within(0..nanos(links.held_by) + 1));
        }
        travel
    }
}

pub(super) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 2)
}
