//! Rate limiting of cookie challenges, per sender and address.
//!
//! With a limit per sender alone, a packet replayed from another address could use up the real
//! sender's challenges. Memory stays constant under a flood of spoofed addresses.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::rng::Rng;
use crate::time::Instant;
use crate::wire::packet::SenderId;

/// A sender is asked again after this, if it goes on speaking without an answer.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// Places that senders share, chosen by a keyed hash. A flood of 40,000 packets a second, each from
/// an address of its own, takes a fifth of them: four of five questions are still asked at once.
const PLACES: usize = 4_096;

/// When each place was last asked; zero for never.
#[derive(Debug)]
pub(super) struct Pace {
    seed: u64,
    asked_at: Box<[Instant]>,
}

impl Pace {
    /// `seed` must be unknown to outsiders, who could otherwise choose addresses that share a place
    /// with another's.
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, asked_at: vec![Instant::ZERO; PLACES].into_boxed_slice() }
    }

    /// Whether this sender is to be asked now at this address; notes that it is.
    pub(super) fn take(&mut self, now: Instant, at: SocketAddr, sender: &SenderId) -> bool {
        let ip = match at.ip() {
            IpAddr::V4(ip) => u128::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits(),
        };
        let sender = u128::from_le_bytes(*sender);
        let mut mixed = self.seed ^ u64::from(at.port());
        for half in [ip >> 64, ip, sender >> 64, sender] {
            mixed = Rng::new(mixed ^ half as u64).next();
        }
        let asked_at = &mut self.asked_at[(mixed % PLACES as u64) as usize];
        let is_due = now >= *asked_at + ASK_EVERY;
        if is_due {
            *asked_at = now;
        }
        is_due
    }
}
