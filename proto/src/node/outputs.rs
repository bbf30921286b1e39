//! The output queue. Also counts flushes, and marks lost records as handled when their flush ends.

use std::collections::VecDeque;

use super::Node;
use crate::event::{Flush, FlushReason, Output};
use crate::limits::{BATCH_BYTES_MAX, ENDED_AFTER, OUTPUT_BYTES_MAX, OUTPUTS_MAX, QUEUE_KEPT};
use crate::repair::FlushPart;
use crate::shards::Touched;
use crate::time::{Instant, Now};

/// The outputs that are waiting for the driver, in processing order.
#[derive(Debug, Default)]
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    bytes: usize,
    /// Whether the caches may not yet reflect an emitted record or flush.
    unapplied: bool,
    /// When the last full flush happened, by reason.
    flushed_at: [Option<Instant>; FlushReason::LABELS.len()],
}

/// Returns the size of an output's variable-length payload, in bytes.
fn payload_bytes(output: &Output) -> usize {
    match output {
        Output::Apply(arrival) | Output::Issued(arrival) => arrival.body.bytes(),
        Output::Directory(_, bytes) | Output::Holding(_, bytes) => bytes.len(),
        Output::Flush(_) | Output::Member(_) | Output::Left(_) => 0,
    }
}

impl Outputs {
    pub(super) fn push(&mut self, output: Output) {
        self.bytes += payload_bytes(&output);
        self.unapplied |= matches!(output, Output::Apply(_) | Output::Flush(_));
        self.queue.push_back(output);
    }

    pub(super) fn pop(&mut self) -> Option<Output> {
        let output = self.queue.pop_front();
        if let Some(output) = &output {
            self.bytes -= payload_bytes(output);
        } else {
            self.unapplied = false;
            self.queue.shrink_to(QUEUE_KEPT);
        }
        output
    }

    /// Returns `true` if a batch of any size can be queued. Batches rejected while the driver is
    /// behind are pulled later.
    pub(super) fn has_capacity(&self) -> bool {
        self.queue.len() < OUTPUTS_MAX && self.bytes + BATCH_BYTES_MAX <= OUTPUT_BYTES_MAX
    }

    /// Returns `true` if the caches reflect every output. This is known once the driver has polled
    /// an empty queue.
    pub(super) const fn are_applied(&self) -> bool {
        !self.unapplied
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }
}

impl Node {
    fn flush(&mut self, flush: Flush) {
        if flush.ends {
            self.stats.flushes[flush.reason.slot()] += 1;
        }
        self.outputs.push(Output::Flush(flush));
    }

    pub(super) fn flush_everything(&mut self, reason: FlushReason, now: Now) {
        self.outputs.flushed_at[reason.slot()] = Some(now.at);
        let whole = Touched::everything();
        self.flush(Flush { reason, now: whole.clone(), whole, ends: true });
    }

    /// Flushes everything because other peers have forgotten streams.
    ///
    /// One flush covers all discoveries within [`ENDED_AFTER`], because a stream with newer records
    /// cannot have been forgotten.
    pub(super) fn flush_for_forgotten(&mut self, reason: FlushReason, now: Now) {
        let last = self.outputs.flushed_at[reason.slot()];
        if last.is_none_or(|at| now.at >= at + ENDED_AFTER) {
            self.flush_everything(reason, now);
        }
    }

    /// Emits the flush parts that are due, and abandons each lost range after its last part.
    pub(super) fn flush_lost(&mut self, now: Now) {
        while let Some(part) = self.repair.next_flush(now.at, &mut self.rng) {
            let FlushPart { range, now: part, whole, ends } = part;
            if whole.is_everything() && self.flush_retired(now, range) {
                continue;
            }
            if ends {
                self.streams.give_up(range, &whole, now.at);
                self.horizon.applied(range.origin);
            }
            let reason = FlushReason::gone(range, &whole);
            self.flush(Flush { reason, now: part, whole, ends });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::hlc::Hlc;
    use crate::event::Arrival;
    use crate::id::{Boot, KeyHash, Namespace, Origin, PeerId, Seq};
    use crate::limits::KEY_BYTES_MAX;
    use crate::wire::batch::BatchBuilder;
    use crate::wire::record::Record;

    /// Returns an output that applies one key of the given length.
    fn arrival(bytes: usize) -> Output {
        let (users, key) = (Namespace::new("users").unwrap(), vec![7; bytes]);
        let mut builder = BatchBuilder::default();
        builder.push(&Record { text: Some(&key), ..Record::key(&users, KeyHash(0)) }, 0);
        let batch = builder.finish(Seq(1), Hlc(0));
        let (first, count, base) = (batch.first, batch.count, batch.base);
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        Output::Apply(Arrival { origin, first, count, base, body: batch.open().unwrap() })
    }

    /// Fills the queue with copies of `output`, and returns how many fit.
    fn fill(outputs: &mut Outputs, output: &Output) -> usize {
        let before = outputs.len();
        while outputs.has_capacity() {
            outputs.push(output.clone());
        }
        outputs.len() - before
    }

    #[test]
    fn output_queue_is_bounded_by_count_and_bytes() {
        let mut outputs = Outputs::default();
        assert_eq!(fill(&mut outputs, &arrival(8)), OUTPUTS_MAX);
        let mut outputs = Outputs::default();
        let large = fill(&mut outputs, &arrival(KEY_BYTES_MAX));
        assert!((1_000..1_024).contains(&large), "{large} outputs of 64 KiB");
        assert!(outputs.bytes <= OUTPUT_BYTES_MAX);
        assert!(
            outputs.pop().is_some() && outputs.has_capacity(),
            "popping one output frees one slot"
        );
        while outputs.pop().is_some() {}
        assert_eq!(outputs.bytes, 0);
    }
}
