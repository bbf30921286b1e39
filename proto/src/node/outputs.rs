//! The output queue. Also counts flushes, and marks lost records as handled when their flush ends.

use std::collections::VecDeque;

use super::{Node, RetirementBug};
use crate::event::{Flush, FlushReason, Output};
use crate::limits::{BATCH_BYTES_MAX, ENDED_AFTER, OUTPUT_BYTES_MAX, OUTPUTS_MAX, QUEUE_KEPT};
use crate::repair::{FLUSH_DELAY_MAX, FlushPart, Loss};
use crate::shards::Touched;
use crate::time::{Instant, Now};

/// The outputs that are waiting for the driver, in processing order.
#[derive(Debug, Default)]
pub(super) struct Outputs {
    queue: VecDeque<Output>,
    bytes: usize,
    /// Whether the caches may not yet reflect an emitted record or flush.
    unapplied: bool,
    /// Whether the pending flush must cover streams that other peers have forgotten.
    is_away: bool,
    /// When the last such flush happened.
    away_at: Option<Instant>,
}

/// Returns the size of an output's variable-length payload, in bytes.
fn payload_bytes(output: &Output) -> usize {
    match output {
        Output::Apply(arrival) | Output::Issued(arrival) => arrival.body.bytes(),
        Output::Directory(_, bytes) | Output::Service(_, bytes) => bytes.len(),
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

    pub(super) fn flush_everything(&mut self, reason: FlushReason) {
        let whole = Touched::everything();
        self.flush(Flush { reason, now: whole.clone(), whole, ends: true });
    }

    /// Schedules a full flush because other peers have forgotten streams.
    ///
    /// One flush covers all discoveries within [`ENDED_AFTER`], because a stream with newer records
    /// cannot have been forgotten.
    pub(super) fn flush_for_forgotten(&mut self, now: Now) {
        if self.outputs.away_at.is_none_or(|at| now.at >= at + ENDED_AFTER) {
            self.outputs.is_away = true;
            self.repair.defer_flush(None, now.at);
            self.horizon.suspend(now.at + FLUSH_DELAY_MAX);
        }
    }

    /// Emits the flush parts that are due. The last one waits until no further loss is expected.
    pub(super) fn flush_lost(&mut self, now: Now) {
        while let Some(part) = self.repair.next_flush(now.at, &mut self.rng) {
            let FlushPart { range, now: part, whole, ends } = part;
            if ends {
                self.repair.defer_flush(Some((range, whole.clone())), now.at);
            }
            let reason = FlushReason::gone(range, &whole);
            self.flush(Flush { reason, now: part, whole, ends: false });
        }
        let is_leaving = !self.lifecycle.is_staying();
        if let Some(losses) = self.repair.take_losses(&self.streams, is_leaving, now.at) {
            self.end_flush(now, losses);
        }
    }

    /// Abandons the lost ranges, and emits the last part of the flush that covers them all.
    fn end_flush(&mut self, now: Now, mut losses: Vec<Loss>) {
        let mut whole = self.abandon(now, &losses);
        let probable = self.repair.probable_losses(&self.streams);
        let part = self.abandon(now, &probable);
        whole.merge(&part);
        losses.extend(probable);
        if whole.is_everything() && losses.iter().any(|(range, _)| self.is_retiring(range.origin)) {
            self.skip_pending_streams(now);
        }
        let widest = losses.into_iter().min_by_key(|(_, touched)| !touched.is_everything());
        if std::mem::take(&mut self.outputs.is_away) {
            self.outputs.away_at = Some(now.at);
            self.horizon.suspend(now.at);
            self.flush_everything(FlushReason::Away);
        } else if let Some((range, touched)) = widest {
            if self.retirements.has_bug(RetirementBug::FlushesFirstLoss) {
                whole = touched;
            }
            let reason = FlushReason::gone(range, &whole);
            self.flush(Flush { reason, now: part, whole, ends: true });
        }
    }

    /// Counts lost ranges as applied, and returns the shards to flush for them.
    fn abandon(&mut self, now: Now, losses: &[Loss]) -> Touched {
        let mut all = Touched::default();
        for (range, touched) in losses {
            self.streams.give_up(*range, touched, now.at);
            self.horizon.applied(range.origin);
            all.merge(touched);
        }
        all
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
