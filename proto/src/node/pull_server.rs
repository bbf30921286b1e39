//! Serves retransmission requests (pulls) for any stream from the local log.
//!
//! A response consists of the logged batches in order, and then a final section that lists the
//! ranges this peer cannot supply. A batch that many peers request at once is multicast.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use super::{Node, PacketSource};
use crate::error::DropReason;
use crate::id::{Origin, PeerId, Seq};
use crate::limits::{
    CONTROL_QUEUE_MAX, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, PULL_BYTES_MAX, PULL_RANGES_MAX,
    PULLED_RANGES_MAX, SUMMARY_WIRE_BYTES_LEAST, SUMMARY_WIRE_BYTES_MAX,
};
use crate::range_set::RangeSet;
use crate::repair::{Serve, Suppression};
use crate::spread::{Destination, Job, PACKET_OVERHEAD_MAX, Spread};
use crate::stream::Streams;
use crate::time::{Instant, Now};
use crate::wire::section::{Pull, Pulled, SECTION_HEADER_BYTES, StreamRange, Summary, mark_repair};

/// Maximum size of the end of a response: two full range lists, and the fixed part of the summary
/// before them.
pub(super) const PULLED_BYTES_MAX: usize =
    8 + 2 * PULLED_RANGES_MAX * 32 + SECTION_HEADER_BYTES + 40;

/// One element of a pull response.
#[derive(Debug)]
pub(super) enum PullReply {
    /// A requested batch.
    Batch(Job),
    /// The end of the response, with a summary of the first evicted range and the maximum packet
    /// size.
    End(SocketAddr, Pulled, Option<Summary>, usize),
}

impl PullReply {
    pub(super) fn to(&self) -> Destination {
        match self {
            Self::Batch(job) => job.to.clone(),
            Self::End(to, ..) => Destination::One(*to),
        }
    }

    /// Returns the maximum size of the packet that carries this element.
    pub(super) const fn packet_bytes(&self) -> usize {
        match self {
            Self::Batch(job) => job.packet_bytes,
            Self::End(.., packet_bytes) => *packet_bytes,
        }
    }

    /// Appends this element to a packet sent by `own`.
    pub(super) fn put(&self, own: Origin, buf: &mut Vec<u8>) {
        match self {
            Self::Batch(job) => {
                let start = buf.len();
                job.put(own, buf);
                mark_repair(&mut buf[start..]);
            }
            Self::End(_, end, summary, _) => {
                if let Some(summary) = summary {
                    summary.put(buf);
                }
                end.put(buf);
            }
        }
    }
}

/// The queued pull responses, and the state that suppresses duplicates.
#[derive(Debug, Default)]
pub(super) struct PullServer {
    replies: VecDeque<PullReply>,
    suppression: Suppression,
}

impl PullServer {
    /// Queues the response to a pull from `peer` at `to`, and returns its approximate size in
    /// bytes.
    ///
    /// Returns [`DropReason::Busy`] if too many responses are queued. The requester retries.
    fn respond(
        &mut self,
        now: Instant,
        (peer, to): (PeerId, SocketAddr),
        pull: &Pull,
        streams: &Streams,
        spread: &Spread,
    ) -> Result<usize, DropReason> {
        if self.replies.len() >= CONTROL_QUEUE_MAX {
            return Err(DropReason::Busy);
        }
        let in_group = spread.is_in_group(peer, now);
        let path_bytes = spread.packet_bytes_to(peer);
        let packet_bytes = if pull.small { PACKET_BYTES_LEAST } else { path_bytes };
        let mut response_bytes = PULLED_BYTES_MAX;
        // Cap the requester's budget, which bounds the traffic that one pull can cause.
        let mut budget = (pull.budget as usize).min(PULL_BYTES_MAX);
        let before = self.replies.len();
        let (mut gone, mut absent) = (Vec::new(), Vec::new());
        for range in &pull.ranges {
            if budget == 0 {
                break;
            }
            let mut served = RangeSet::new();
            let mut up_to = range.hi.0;
            for batch in streams.logged(range.origin, range.lo, range.hi) {
                if batch.wire.len() > budget && self.replies.len() > before {
                    (budget, up_to) = (0, batch.first.0 - 1);
                    break;
                }
                let bytes = batch.wire.len() + PACKET_OVERHEAD_MAX;
                budget = budget.saturating_sub(bytes);
                response_bytes += bytes;
                served.insert(batch.first.0, batch.last().0);
                let serve = || self.suppression.serve(range.origin, batch.first, now);
                let may_multicast = in_group && (!pull.small || bytes <= packet_bytes);
                let (to, packet_bytes) = match may_multicast.then(serve).unwrap_or(Serve::Alone) {
                    Serve::Alone => (Destination::One(to), packet_bytes),
                    Serve::Group if pull.small => (Destination::Multicast, packet_bytes),
                    Serve::Group => (Destination::Multicast, spread.packet_bytes()),
                    Serve::Skip => continue,
                };
                let (origin, batch, interval) = (range.origin, batch.clone(), None);
                let job = Job { origin, batch, to, interval, packet_bytes };
                self.replies.push_back(PullReply::Batch(job));
            }
            // Records beyond the budget are neither gone nor absent. The requester pulls them
            // again.
            let applied = streams.applied_within(range.origin, range.lo, range.hi);
            for (lo, hi) in served.gaps(range.lo.0, up_to) {
                for (from, to) in applied.iter() {
                    push_part(&mut gone, *range, from.max(lo), to.min(hi));
                }
                for (from, to) in applied.gaps(lo, hi) {
                    push_part(&mut absent, *range, from, to);
                }
            }
        }
        let summary = summarise_first(streams, pull.nonce, packet_bytes, &mut gone);
        // Truncated ranges are pulled again.
        gone.truncate(PULLED_RANGES_MAX);
        absent.truncate(PULLED_RANGES_MAX);
        let end = Pulled { nonce: pull.nonce, gone, absent };
        let packet_bytes = packet_bytes.min(PACKET_BYTES_SAFE);
        self.replies.push_back(PullReply::End(to, end, summary, packet_bytes));
        Ok(response_bytes)
    }

    pub(super) fn front(&self) -> Option<&PullReply> {
        self.replies.front()
    }

    pub(super) fn pop(&mut self) -> Option<PullReply> {
        self.replies.pop_front()
    }

    pub(super) fn check_invariants(&self) {
        self.suppression.check_invariants();
    }
}

/// Returns the summary of the first range in `gone`. Splits that range where summary coverage
/// starts or ends, so that the result holds for all of it.
fn summarise_first(
    streams: &Streams,
    nonce: u64,
    packet_bytes: usize,
    gone: &mut Vec<StreamRange>,
) -> Option<Summary> {
    let range = gone.first_mut()?;
    let original = *range;
    let (end, touched) = streams.summary(range.origin, range.lo, range.hi);
    range.hi = end;
    let first = *range;
    if end < original.hi {
        gone.insert(1, StreamRange { lo: end.next(), ..original });
    }
    let narrow = packet_bytes < PACKET_BYTES_SAFE;
    let bytes_max = if narrow { SUMMARY_WIRE_BYTES_LEAST } else { SUMMARY_WIRE_BYTES_MAX };
    Summary::fitting(nonce, first, touched?, bytes_max)
}

/// Appends `lo..=hi` of the range's stream, unless it is empty or the list is full.
fn push_part(parts: &mut Vec<StreamRange>, range: StreamRange, lo: u64, hi: u64) {
    if lo <= hi && parts.len() < PULL_RANGES_MAX {
        parts.push(StreamRange { lo: Seq(lo), hi: Seq(hi), ..range });
    }
}

impl Node {
    /// Handles a pull request.
    pub(super) fn on_pull(
        &mut self,
        now: Now,
        from: PacketSource,
        pull: Pull,
    ) -> Result<(), DropReason> {
        self.trust.limits.check_pull(now.at, from.addr)?;
        if self.serve_retirement(from, &pull) {
            return Ok(());
        }
        let own = self.streams.own();
        if let Some(range) = pull.ranges.iter().find(|range| range.origin == own) {
            self.spread.window.shrink(range.lo);
        }
        let pull = Pull { small: pull.small && !self.config.bugs().paths_trusted, ..pull };
        // The log may still hold a forgotten stream, so serve it and also report that it is
        // forgotten.
        let is_forgotten = |range: &&StreamRange| {
            self.streams.forgotten(range.origin).is_some_and(|last_seq| range.hi <= last_seq)
        };
        let forgotten: BTreeSet<Origin> =
            pull.ranges.iter().filter(is_forgotten).map(|range| range.origin).collect();
        self.send_forgotten(from, forgotten);
        let (peer, to) = (from.origin.peer, from.addr);
        let bytes = self.pulls.respond(now.at, (peer, to), &pull, &self.streams, &self.spread)?;
        self.stats.pulls_answered += 1;
        if bytes > PACKET_BYTES_LEAST {
            self.suspect_path(peer, now);
        }
        Ok(())
    }
}
