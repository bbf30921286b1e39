//! Transfers a causal context by range-based set reconciliation.
//!
//! The responder divides a span of its context into parts, and sends a fingerprint of each. The
//! requester takes the matching parts from its own context, and asks again for the others. Equal
//! contexts cost one small exchange, whatever their size.

use std::ops::Range;

use weft_proto::rng::mix;

use crate::replicated::causal_context::{CausalContext, Dot, WriterRange};
use crate::replicated::context_message::{
    ContextPage, Part, SpanContent, SpanQuery, WRITER_RANGE_BYTES,
};

/// A context with this few ranges is sent at once, which saves a round trip while it is changing.
const OPENING_RANGES_MAX: usize = 4;
/// A span with more ranges, about 8 KiB, is divided even if it would fit in one message.
const UNDIVIDED_RANGES_MAX: usize = 200;
/// With this many spans outstanding, none is divided. Only a faulty responder causes that.
const PENDING_MAX: usize = 1_024;

/// The requester's progress.
#[derive(Debug)]
pub(super) struct SpanFetch {
    step: u32,
    /// The spans that are still unknown, the next one last, and whether to ask for their ranges.
    pending: Vec<(Range<Dot>, bool)>,
}

impl SpanFetch {
    pub(super) fn new() -> Self {
        Self { step: 0, pending: vec![(Dot::ALL, false)] }
    }

    /// Returns the next query, once the responder has sent its [`opening`].
    pub(super) fn query(&self, small_packets: bool) -> Option<SpanQuery> {
        let (span, wants_ranges) = self.pending.last().filter(|_| self.step > 0)?.clone();
        Some(SpanQuery { step: self.step, span, wants_ranges, small_packets })
    }

    /// Adds what a response reveals to `remote`. Returns whether that is now complete, or `None` if
    /// the response is a duplicate or invalid.
    pub(super) fn handle(
        &mut self,
        (round, step): (u32, u32),
        content: SpanContent,
        (local, remote): (&CausalContext, &mut CausalContext),
    ) -> Option<bool> {
        let (span, wants_ranges) = self.pending.last().filter(|_| step == self.step)?.clone();
        let mut unknown = Vec::new();
        match content {
            SpanContent::Ranges { is_last, ranges } => {
                if !is_last {
                    let (origin, _, hi) = ranges.last()?.records;
                    let next = Dot { origin, seq: hi.saturating_add(1) };
                    unknown.push((Some(next).filter(|&next| next > span.start)?..span.end, true));
                }
                ranges.into_iter().for_each(|range| remote.absorb(range));
            }
            SpanContent::Parts(parts) => {
                let bounds = || parts.iter().map(|part| part.start).chain([span.end]);
                if wants_ranges || parts.first()?.start != span.start || !bounds().is_sorted() {
                    return None;
                }
                for (part, end) in parts.iter().zip(bounds().skip(1)) {
                    let own = Vec::from_iter(local.ranges_in(part.start..end));
                    if summarize(round, part.start, &own) == *part {
                        own.into_iter().for_each(|range| remote.absorb(range));
                    } else {
                        let lacks_most = own.len() < part.count as usize / 2;
                        let wants_ranges = lacks_most || self.pending.len() >= PENDING_MAX;
                        unknown.push((part.start..end, wants_ranges));
                    }
                }
            }
        }
        self.pending.pop();
        self.pending.extend(unknown.into_iter().rev());
        self.step = self.step.wrapping_add(1);
        Some(self.pending.is_empty())
    }
}

/// Returns the response to a round's first request.
pub(in crate::replicated) fn opening(context: &CausalContext, round: u32) -> ContextPage {
    let ranges = Vec::from_iter(context.ranges_in(Dot::ALL));
    let content = if ranges.len() <= OPENING_RANGES_MAX {
        SpanContent::Ranges { is_last: true, ranges }
    } else {
        SpanContent::Parts(vec![summarize(round, Dot::ALL.start, &ranges)])
    };
    ContextPage { step: 0, floor: context.floor, content }
}

/// Returns the response to `query`, whose ranges or parts take at most `bytes_max`.
pub(in crate::replicated) fn respond(
    context: &CausalContext,
    round: u32,
    query: &SpanQuery,
    bytes_max: usize,
) -> ContextPage {
    let capacity = bytes_max / WRITER_RANGE_BYTES;
    let undivided_max = capacity.min(UNDIVIDED_RANGES_MAX);
    let needed = if query.wants_ranges { capacity + 1 } else { usize::MAX };
    let mut ranges = Vec::from_iter(context.ranges_in(query.span.clone()).take(needed));
    let content = if query.wants_ranges || ranges.len() <= undivided_max {
        let is_last = ranges.len() <= capacity;
        ranges.truncate(capacity);
        SpanContent::Ranges { is_last, ranges }
    } else {
        // Smaller parts would save few bytes, and each one that differs costs a round trip.
        let half = undivided_max / 2;
        let chunks = ranges.chunks(ranges.len().div_ceil(half).max(half));
        let mut parts = Vec::from_iter(chunks.map(|it| summarize(round, it[0].start(), it)));
        parts[0].start = query.span.start;
        SpanContent::Parts(parts)
    };
    ContextPage { step: query.step, floor: context.floor, content }
}

/// The fingerprint leaves out when writers were drained, which each replica notices by itself.
fn summarize(round: u32, start: Dot, ranges: &[WriterRange]) -> Part {
    let mut fingerprint = u64::from(round);
    for &WriterRange { records: (origin, lo, hi), is_closed, .. } in ranges {
        for word in [origin.peer.0, origin.boot.0, lo, hi, u64::from(is_closed)] {
            fingerprint = mix(fingerprint ^ word);
        }
    }
    Part { start, count: u32::try_from(ranges.len()).unwrap_or(u32::MAX), fingerprint }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_proto::id::{Boot, Origin, PeerId};

    use super::*;
    use crate::replicated::message::{Message, fuzz_message};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn fetch_reproduces_the_remote_context_despite_duplicates(
            ranges in prop::collection::vec((0..60_u64, 1..90_u64, 0..4_u64, 0..40_u8), 0..400),
            is_joiner: bool,
        ) {
            let [mut local, mut remote, mut fetched] = <[CausalContext; 3]>::default();
            for (writer, lo, len, side) in ranges {
                let origin = Origin { peer: PeerId(writer / 3), boot: Boot(writer % 3) };
                if side != 0 && !is_joiner {
                    local.insert((origin, lo, lo + len));
                }
                match side {
                    1 => {}
                    2 => remote.exclude(Dot { origin, seq: lo }),
                    _ => remote.insert((origin, lo, lo + len)),
                }
            }
            let (mut fetch, mut page) = (SpanFetch::new(), opening(&remote, 7));
            loop {
                let ContextPage { step, content, .. } = page.clone();
                let (round, instance, highest_version, cleared_version) = (7, 1, 1, 0);
                let response = Message::ContextResponse {
                    round, instance, highest_version, cleared_version, page,
                };
                fuzz_message(&response.encode("carts", 0));
                let mut handle =
                    || fetch.handle((round, step), content.clone(), (&local, &mut fetched));
                prop_assert!(handle().is_some());
                prop_assert!(handle().is_none());
                let Some(query) = fetch.query(false) else { break };
                page = respond(&remote, round, &query, 340);
            }
            prop_assert!(fetched.ranges().eq(remote.ranges()));
        }
    }
}
