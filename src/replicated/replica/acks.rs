//! Write acknowledgements: asks other replicas to confirm once they have applied a record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::range_set::RangeSet;
use weft_proto::time::Instant;

use super::Replica;
use crate::bugs::Bug;
use crate::publish::{Change, WriteOutcome};
use crate::replicated::causal_context::Dot;
use crate::replicated::message::Message;

/// How often a request is repeated to replicas that have not acknowledged.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The most writes that can wait for acknowledgements. Further writes immediately report that they
/// have none.
const UNACKED_MAX: usize = 65_536;
/// How long a request for records that have not arrived yet is remembered.
const REQUEST_TTL: Duration = Duration::from_secs(1);

/// A local write that is waiting for acknowledgements.
#[derive(Debug)]
struct UnackedWrite {
    /// The last record of the write.
    record: Dot,
    /// The sequence number of its first record, which differs for a batch.
    first_seq: u64,
    change: Arc<Change>,
    /// The replicas that have acknowledged the write.
    acked_by: BTreeSet<PeerId>,
    deadline: Instant,
}

/// Acknowledgement state, for both local writes and requests from other replicas.
#[derive(Debug, Default)]
pub(super) struct Acks {
    unacked: Vec<UnackedWrite>,
    request_at: Option<Instant>,
    /// Requests for records that may not have arrived yet, by requester.
    requests: BTreeMap<Origin, AckRequest>,
}

/// Another replica's request to acknowledge a range of its records.
#[derive(Debug)]
struct AckRequest {
    lo: u64,
    hi: u64,
    /// The records that were already acknowledged.
    acked: RangeSet,
    /// When the request is dropped. The requester repeats it if necessary.
    deadline: Instant,
}

impl Replica {
    /// Tracks a write that has its sequence number, and notifies its writer once enough replicas
    /// have acknowledged it.
    pub(in crate::replicated) fn wait_for_acks(
        &mut self,
        (first, record): (Dot, Dot),
        change: Arc<Change>,
        now: Instant,
    ) {
        let first = if Bug::AcksCoverLastRecord.is(self.bugs) { record } else { first };
        // A batch spans two streams if this peer changed its generation while publishing it.
        if self.acks.unacked.len() >= UNACKED_MAX || first.origin != record.origin {
            return change.complete(WriteOutcome::UnderReplicated(0));
        }
        let deadline = now + change.timeout;
        self.acks.unacked.push(UnackedWrite {
            record,
            first_seq: first.seq,
            change,
            acked_by: BTreeSet::new(),
            deadline,
        });
        (self.acks.request_at, self.wake_at) = (Some(now), now);
    }

    /// Handles another replica's request to acknowledge its records.
    pub(super) fn handle_ack_request(&mut self, from: Origin, (lo, hi): (u64, u64), now: Instant) {
        self.acks.requests.retain(|_, request| now < request.deadline);
        let (acked, deadline) = (RangeSet::new(), now + REQUEST_TTL);
        self.acks.requests.insert(from, AckRequest { lo, hi, acked, deadline });
        self.wake_at = now;
    }

    /// Returns whether `origin` is waiting for this replica to acknowledge records.
    pub(super) fn has_ack_request(&self, origin: Origin) -> bool {
        self.acks.requests.contains_key(&origin)
    }

    /// Handles another replica's acknowledgement of local records.
    pub(super) fn handle_ack(&mut self, from: PeerId, boot: Boot, (lo, hi): (u64, u64)) {
        self.acks.unacked.retain_mut(|write| {
            if write.record.origin.boot == boot && lo <= write.first_seq && write.record.seq <= hi {
                write.acked_by.insert(from);
            }
            let is_enough = write.acked_by.len() >= write.change.copies;
            if is_enough {
                write.change.complete(WriteOutcome::Done);
            }
            !is_enough
        });
    }

    /// Acknowledges requested records that have arrived, times out waiting writes, and sends
    /// requests for the rest.
    pub(super) fn drive_acks(&mut self, node: &mut Node, now: Instant) {
        let (context, mut responses) = (&self.context, Vec::new());
        self.acks.requests.retain(|&origin, AckRequest { lo, hi, acked, deadline }| {
            for (lo, hi) in context.ranges_within((origin, *lo, *hi)) {
                if acked.gaps(lo, hi).next().is_some() {
                    responses.push((origin.peer, Message::Ack { boot: origin.boot, lo, hi }));
                    acked.insert(lo, hi);
                }
            }
            acked.gaps(*lo, *hi).next().is_some() && now < *deadline
        });
        responses.into_iter().for_each(|(to, message)| self.send(node, to, &message, now));
        self.acks.unacked.retain(|write| {
            let is_awaited = write.record.origin == node.origin() && write.change.is_awaited();
            let keep_waiting = now < write.deadline && is_awaited;
            if !keep_waiting {
                write.change.complete(WriteOutcome::UnderReplicated(write.acked_by.len()));
            }
            keep_waiting
        });
        if self.acks.unacked.is_empty() || self.acks.request_at.is_none_or(|at| now < at) {
            return;
        }
        self.acks.request_at = Some(now + RETRY_INTERVAL);
        let replicas: Vec<PeerId> = self.replicas().collect();
        for peer in replicas {
            let missing = self.acks.unacked.iter().filter(|write| !write.acked_by.contains(&peer));
            let seqs = missing.flat_map(|write| [write.first_seq, write.record.seq]);
            if let (Some(lo), Some(hi)) = (seqs.clone().min(), seqs.max()) {
                self.send(node, peer, &Message::AckRequest { lo, hi }, now);
            }
        }
    }

    /// Returns when [`drive_acks`](Self::drive_acks) has to run next.
    pub(super) fn next_ack_wakeup(&self) -> Option<Instant> {
        let request_at = self.acks.request_at.filter(|_| !self.acks.unacked.is_empty());
        self.acks.unacked.iter().map(|write| write.deadline).chain(request_at).min()
    }
}
