//! Token-bucket rate limiters, per address and global.
//!
//! A keyed hash maps addresses to a fixed number of buckets, so memory stays constant under a flood
//! of spoofed addresses and nothing needs eviction. Colliding addresses share one limit.

use std::net::{IpAddr, SocketAddr};

use crate::time::Instant;

/// A rate limit: a burst size and a sustained rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    /// The bucket's capacity, in tokens.
    pub burst: u64,
    /// The refill rate, in tokens per second.
    pub per_second: u64,
}

impl Rate {
    const fn nanos(self, amount: u64) -> u64 {
        (amount as u128 * 1_000_000_000 / self.per_second as u128) as u64
    }
}

/// A token bucket, stored as the time at which it will be full again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bucket {
    full_at: Instant,
}

impl Bucket {
    /// Takes `amount` tokens, or returns `false` if too few are left. A full bucket also grants
    /// more than the burst size, and goes into debt.
    pub(crate) fn take(&mut self, now: Instant, rate: Rate, amount: u64) -> bool {
        let from = self.full_at.max(now).as_nanos();
        let needed = rate.nanos(amount.min(rate.burst));
        let fits = (from - now.as_nanos()).saturating_add(needed) <= rate.nanos(rate.burst);
        if fits {
            self.full_at = Instant::from_nanos(from.saturating_add(rate.nanos(amount)));
        }
        fits
    }
}

/// Number of buckets that addresses are hashed into.
const SLOTS: usize = 1_024;

/// A per-address rate limit combined with a global one.
#[derive(Clone, Debug)]
pub(crate) struct Buckets {
    per_address: Rate,
    global: Rate,
    seed: u64,
    slots: Box<[Bucket]>,
    total: Bucket,
}

impl Buckets {
    /// Creates full buckets. Keep `seed` secret, or an attacker could choose addresses that share a
    /// bucket with a victim's.
    #[must_use]
    pub(crate) fn new(per_address: Rate, global: Rate, seed: u64) -> Self {
        let slots = vec![Bucket::default(); SLOTS].into_boxed_slice();
        Self { per_address, global, seed, slots, total: Bucket::default() }
    }

    /// Takes a token for an unverified `ip`, and returns whether one was available. The address's
    /// bucket is checked first, so one address cannot drain the global bucket.
    pub(crate) fn take(&mut self, now: Instant, ip: IpAddr) -> bool {
        self.take_from(now, ip, 0)
    }

    /// Like [`take`](Self::take), for a verified address. Processes on one host have separate
    /// limits.
    pub(crate) fn take_for(&mut self, now: Instant, addr: SocketAddr) -> bool {
        self.take_from(now, addr.ip(), addr.port())
    }

    fn take_from(&mut self, now: Instant, ip: IpAddr, port: u16) -> bool {
        let address_bits = match ip {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            // One attacker typically controls a whole /64 prefix.
            IpAddr::V6(ip) => ip.to_bits() >> 64 | 1 << 96,
        };
        let mut mixed = self.seed ^ u64::from(port);
        for half in [(address_bits >> 64) as u64, address_bits as u64] {
            mixed = crate::rng::Rng::new(mixed ^ half).next();
        }
        let slot = &mut self.slots[(mixed % SLOTS as u64) as usize];
        slot.take(now, self.per_address, 1) && self.total.take(now, self.global, 1)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const RATE: Rate = Rate { burst: 10, per_second: 5 };

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1_000_000_000) + Duration::from_millis(millis)
    }

    #[test]
    fn bucket_allows_burst_then_sustained_rate() {
        let mut bucket = Bucket::default();
        assert_eq!((0..20).filter(|_| bucket.take(at(0), RATE, 1)).count(), 10);
        assert_eq!((0..20).filter(|_| bucket.take(at(1_000), RATE, 1)).count(), 5);
        assert_eq!((0..20).filter(|_| bucket.take(at(60_000), RATE, 1)).count(), 10);
    }

    #[test]
    fn bucket_goes_into_debt_for_oversized_request() {
        let mut bucket = Bucket::default();
        assert!(bucket.take(at(0), RATE, 20), "a full bucket must grant more than its burst");
        assert!(!bucket.take(at(1_900), RATE, 1));
        assert!(bucket.take(at(2_300), RATE, 1));
    }

    #[test]
    fn single_address_cannot_drain_global_bucket() {
        let global = Rate { burst: 100, per_second: 5 };
        let mut buckets = Buckets::new(RATE, global, 7);
        let ip = |n: u8| IpAddr::from([10, 0, 0, n]);
        assert_eq!((0..1_000).filter(|_| buckets.take(at(0), ip(1))).count(), 10);
        assert!(buckets.take(at(0), ip(2)));
        let others = (0..=255).filter(|&n| buckets.take(at(0), ip(n))).count();
        let more = (0..=255).filter(|&n| buckets.take(at(0), ip(n))).count();
        assert!(others + more <= 89, "total must not exceed the global burst of 100");
    }
}
