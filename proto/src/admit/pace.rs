//! Rate limiting of cookie challenges, per sender and address.
//!
//! With a limit per sender alone, a packet replayed from another address could use up the real
//! sender's challenges. Memory stays constant under a flood of spoofed addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::packet::SenderId;

/// Minimum interval between challenges to a sender that keeps sending without echoing its cookie.
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(20);
/// Number of slots that senders are hashed into. A flood of 40,000 packets per second from distinct
/// addresses occupies a fifth of them, so four in five challenges are still sent immediately.
const SLOTS: usize = 4_096;

/// A hash table of the times at which challenges were last sent. Zero means never.
#[derive(Debug)]
pub(super) struct ChallengeLimiter {
    seed: u64,
    challenged_at: Box<[Instant]>,
}

impl ChallengeLimiter {
    /// Creates a limiter. Keep `seed` secret, or an attacker could choose addresses that share a
    /// slot with a victim's.
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, challenged_at: vec![Instant::ZERO; SLOTS].into_boxed_slice() }
    }

    /// Returns `true` if `sender` may be challenged at `addr` now, and records the challenge.
    pub(super) fn try_acquire(
        &mut self,
        now: Instant,
        addr: SocketAddr,
        sender: &SenderId,
    ) -> bool {
        let ip = match addr.ip() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let sender = u128::from_le_bytes(*sender);
        let mut mixed = self.seed ^ u64::from(addr.port());
        for half in [ip >> 64, ip, sender >> 64, sender] {
            mixed = Rng::new(mixed ^ half as u64).next();
        }
        let challenged_at = &mut self.challenged_at[(mixed % SLOTS as u64) as usize];
        let is_due = now >= *challenged_at + CHALLENGE_INTERVAL;
        if is_due {
            *challenged_at = now;
        }
        is_due
    }
}
