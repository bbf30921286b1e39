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
    blocked: BTreeSet<(usize, usize)>,
    /// The pairs with a reduced MTU.
    path_mtu: BTreeMap<(usize, usize), usize>,
    /// The pairs with extra latency.
    extra_delay: BTreeMap<(usize, usize), Duration>,
}

impl Network {
    pub(super) fn set_blocked(&mut self, from: usize, to: usize, is_blocked: bool) {
        if is_blocked {
            self.blocked.insert((from, to));
        } else {
            self.blocked.remove(&(from, to));
        }
    }

    #[cfg(feature = "regions")]
    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.blocked.contains(&(from, to))
    }

    pub(super) fn set_path_mtu(&mut self, from: usize, to: usize, mtu: usize) {
        self.path_mtu.insert((from, to), mtu);
    }

    pub(super) fn set_extra_delay(&mut self, from: usize, to: usize, delay: Duration) {
        self.extra_delay.insert((from, to), delay);
    }

    /// Restores the default conditions, except for [`Links::multicast`].
    pub(super) fn heal(&mut self) {
        self.links = Links { multicast: self.links.multicast, ..Links::default() };
        self.blocked.clear();
        self.path_mtu.clear();
        self.extra_delay.clear();
    }

    /// Decides whether and when a packet of `len` bytes is delivered.
    pub(super) fn fate(&self, rng: &mut Draw, from: usize, to: usize, len: usize) -> Fate {
        let links = &self.links;
        let pair = (from, to);
        let mtu = self.path_mtu.get(&pair).map_or(links.mtu, |&mtu| mtu.min(links.mtu));
        if len > mtu || rng.chance(links.loss) || self.blocked.contains(&pair) {
            return Fate::default();
        }
        let mut fate = Fate { copies: [Some(self.draw_latency(rng, pair)), None], damaged: None };
        if rng.chance(links.doubled) {
            fate.copies[1] = Some(self.draw_latency(rng, pair));
        }
        if rng.chance(links.damaged) {
            fate.damaged = Some(rng.below(len * 8));
        }
        fate
    }

    fn draw_latency(&self, rng: &mut Draw, pair: (usize, usize)) -> Duration {
        let links = &self.links;
        let jitter = rng.within(0..nanos(links.jitter) + 1);
        let mut latency = links.delay + Duration::from_nanos(jitter);
        if let Some(&extra) = self.extra_delay.get(&pair) {
            latency += extra;
        }
        if rng.chance(links.held) {
            latency += Duration::from_nanos(rng.within(0..nanos(links.held_by) + 1));
        }
        latency
    }
}

pub(super) fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX / 2)
}
