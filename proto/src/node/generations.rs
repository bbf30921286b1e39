//! Streams that this process issued under previous generations or names.
//!
//! A process changes identity when the mesh remembers a higher generation, or on a name conflict.
//! Its earlier records are served from its log like those of any ended stream, and must also be
//! acknowledged when it leaves.

use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use crate::id::{Boot, Origin, Seq};
use crate::limits::DIRECT_RECEIVERS_MAX;
use crate::member::Identity;
use crate::time::{Instant, Now};
use crate::wire::section::Ack;

/// Maximum step above an observed generation: 17 seconds of wall-clock time.
const GENERATION_STEP_MAX: usize = 1 << 24;
/// Maximum number of generation changes before the process takes another name. Several are allowed,
/// because the sides of a partition may remember different generations.
const GENERATION_CHANGES_MAX: u8 = 8;
/// Maximum number of previous streams tracked. A process changes its identity only once or twice.
const PREVIOUS_STREAMS_MAX: usize = 16;
/// Interval between acknowledgement requests for previous streams while leaving.
const ACK_REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Streams that ended with a change of generation or name before any peer had acknowledged them.
#[derive(Debug, Default)]
pub(super) struct PreviousStreams {
    /// The number of generation changes under the current name.
    generation_changes: u8,
    unconfirmed: Vec<(Origin, Seq)>,
    /// Whether a stream could not be tracked. It then counts as unacknowledged permanently.
    overflowed: bool,
    next_request_at: Instant,
}

impl PreviousStreams {
    fn add(&mut self, origin: Origin, head: Seq) {
        if self.unconfirmed.len() < PREVIOUS_STREAMS_MAX {
            self.unconfirmed.push((origin, head));
        } else {
            self.overflowed = true;
        }
    }

    /// Handles an acknowledgement of a previous stream. The generation identifies the stream,
    /// because a process never reuses one.
    pub(super) fn ack(&mut self, ack: &Ack) {
        let is_acked = |&(origin, head): &(Origin, Seq)| {
            origin.boot == ack.boot && ack.applied >= head && !ack.adopted
        };
        self.unconfirmed.retain(|stream| !is_acked(stream));
    }
}

impl Node {
    /// Switches to a generation above `seen`, which the mesh remembers for this name.
    ///
    /// If this keeps happening, an undiscovered process with the same name is doing the same, so
    /// this process takes another name instead.
    pub(super) fn advance_generation(&mut self, seen: Boot, now: Now) {
        self.previous_streams.generation_changes += 1;
        if self.previous_streams.generation_changes > GENERATION_CHANGES_MAX {
            return self.change_name(now);
        }
        let boot = self.generation_above(seen);
        self.close_batch(now);
        self.config.boot = boot;
        self.membership.set_boot(now.at, boot);
        self.start_stream(now);
    }

    /// Resolves a name conflict with another live process.
    ///
    /// The younger process keeps the name, because other peers treat it as the newer generation and
    /// send it the acknowledgements for that name. The older process takes a new name.
    pub(super) fn resolve_name_conflict(&mut self, other: &Identity, now: Now) {
        let own = self.membership.identity();
        if own.name != other.name || (own.boot, own.addr) > (other.boot, other.addr) {
            return;
        }
        self.change_name(now);
    }

    fn change_name(&mut self, now: Now) {
        if self.config.bugs().names_kept {
            return;
        }
        self.previous_streams.generation_changes = 0;
        let name = self.config.name.numbered((self.rng.next() >> 32) as u32);
        self.close_batch(now);
        // An acknowledgement identifies its stream only by generation, so change that too.
        // Otherwise one for the old stream would count for the new one.
        self.config.boot = self.generation_above(self.config.boot);
        self.config.name = name.clone();
        self.membership.set_name(now.at, name, self.config.boot);
        self.start_stream(now);
    }

    /// Starts the stream for the current generation and name.
    fn start_stream(&mut self, now: Now) {
        // Close the old stream, so that freshness replies report it as closed and peers need not
        // wait for it to end.
        let previous = self.streams.own_head();
        self.horizon.close(previous.origin, previous.head);
        self.horizon.renamed();
        if let Some(head) = self.spread.window.unconfirmed() {
            self.previous_streams.add(previous.origin, head);
        }
        let own = Origin { peer: self.config.name.id(), boot: self.config.boot };
        self.streams.rename_own(own);
        self.spread.window.restart(now.at);
        self.announce_new_stream(now);
    }

    /// Returns a random generation above `seen`.
    ///
    /// Using `seen + 1` would be unsafe. If the wall clock resets on every start and a partition
    /// hides the previous generation, two processes would choose the same generation and give
    /// different records the same sequence numbers.
    fn generation_above(&mut self, seen: Boot) -> Boot {
        let step = 1 + self.rng.below(GENERATION_STEP_MAX) as u64;
        Boot(seen.0.saturating_add(step).max(self.config.boot.0))
    }

    /// Returns `true` if each previous stream has been acknowledged by some peer.
    pub(super) fn previous_streams_acked(&mut self) -> bool {
        // A forgotten stream has been applied by every peer.
        self.previous_streams
            .unconfirmed
            .retain(|(origin, _)| self.streams.origin_state(*origin).is_some());
        self.previous_streams.unconfirmed.is_empty() && !self.previous_streams.overflowed
    }

    /// Requests acknowledgements of the previous streams from a sample of members.
    pub(super) fn request_previous_acks(&mut self, now: Now) {
        if now.at < self.previous_streams.next_request_at {
            return;
        }
        self.previous_streams.next_request_at = now.at + ACK_REQUEST_INTERVAL;
        let live = self.spread.members();
        let first = self.rng.below(live.len().max(1));
        let sample = live.iter().cycle().skip(first).take(live.len().min(DIRECT_RECEIVERS_MAX));
        let sample: Vec<SocketAddr> =
            sample.filter_map(|peer| self.spread.addr_of(*peer)).collect();
        for &(origin, _) in &self.previous_streams.unconfirmed {
            if let Some(head) = self.streams.heads(|_| true).find(|head| head.origin == origin) {
                sample.iter().for_each(|addr| self.control.beacon(*addr, head));
            }
        }
    }
}
