//! Admits the writes from the publish queue, gives them versions and publishes their records.

use std::sync::Arc;

use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::node::Node;
use weft_proto::time::Now;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::Record;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{FRAGMENTS_PER_ITERATION, FragmentedWrite, InFlightWrite, OpenBatch, ReplicaService};
use crate::publish::{Change, Outgoing, Published, WriteOutcome};
use crate::replicated::causal::counters_in;
use crate::replicated::message::remaining_ttl_ms;
use crate::replicated::replica::Replica;
use crate::replicated::write_time::with_time_tag;

impl ReplicaService {
    /// Publishes further fragments of large writes. Other records may come between them.
    ///
    /// Calls `on_fragment` for each fragment, with whether it is the last one of its write.
    pub(crate) fn publish_fragments(
        &mut self,
        node: &mut Node,
        now: Now,
        mut on_fragment: impl FnMut(bool),
    ) {
        // The records of a batch must stay adjacent in `in_flight`.
        if self.has_open_batch() {
            return;
        }
        for _ in 0..FRAGMENTS_PER_ITERATION {
            let Some(front) = self.fragmented.front_mut() else { return };
            if !node.has_room_for(front.record.priority()) {
                return;
            }
            if front.origin != node.origin() {
                // Fragments from different streams cannot be reassembled, so start over.
                (front.origin, front.next_fragment) = (node.origin(), 0);
            }
            let text = front.record.text.as_deref().unwrap_or_default();
            let fragment = ValueRecord::piece(text, front.text_id, front.next_fragment)
                .expect("invariant: a valid text with a fragment left");
            node.publish_more(now, &Record { text: Some(&fragment), ..front.record.record() });
            front.next_fragment += 1;
            let is_last = front.next_fragment == ValueRecord::pieces(text.len());
            on_fragment(is_last);
            if is_last
                && let Some(FragmentedWrite { record, write, .. }) = self.fragmented.pop_front()
            {
                self.in_flight.push_back(InFlightWrite { text: record.text, ..write });
            }
        }
    }

    /// Publishes records of the open batch until it is complete or the send window is full. Returns
    /// the number of records.
    pub(crate) fn publish_batch(&mut self, node: &mut Node, now: Now) -> usize {
        let Some(OpenBatch { record, change, growths, next, provisional_at }) = &mut self.batch
        else {
            return 0;
        };
        let (start, texts) = (*next, record.text.as_deref().unwrap_or_default());
        while node.has_room() {
            let (hash, range) = change.batch[*next].clone();
            let continues_batch = *next > 0;
            let write = InFlightWrite {
                continues_batch,
                ..InFlightWrite::new(hash, false, growths[*next])
            };
            let tagged = provisional_at.and_then(|at| with_time_tag(&texts[range.clone()], at));
            let text = tagged.as_deref().unwrap_or_else(|| &texts[range]);
            let part = Record { text: Some(text), ..record.record() };
            *next += 1;
            if *next < growths.len() {
                node.publish_more(now, &part);
                self.in_flight.push_back(write);
                continue;
            }
            // The batch was one entry of the publish queue, and this record stands for it.
            node.publish(now, &part);
            self.in_flight.push_back(InFlightWrite { change: Some(Arc::clone(change)), ..write });
            let count = *next - start;
            self.batch = None;
            return count;
        }
        *next - start
    }

    /// Admits all records of a batch and gives them versions, or rejects all of them.
    fn accept_batch(
        &mut self,
        now: Now,
        mut record: Outgoing,
        change: Arc<Change>,
    ) -> Option<OpenBatch> {
        let (replica, texts) = (self.replicas.get_mut(&record.namespace)?, record.text.as_mut()?);
        if change.copies > replica.replica_count() {
            change.complete(WriteOutcome::TooFewReplicas(replica.replica_count()));
            return None;
        }
        let Some(growths) = replica.admit_batch((&change.batch, texts), now.at) else {
            change.complete(WriteOutcome::Full);
            return None;
        };
        for ((hash, range), &bytes) in change.batch.iter().zip(&growths) {
            replica.pending.insert(*hash, false, bytes);
            let version = replica.next_version(now, false);
            replica.stamp(&mut texts[range.clone()], version, now);
        }
        let provisional_at = replica.is_provisional().then(|| now.wall.as_millis());
        Some(OpenBatch { record, change, growths, next: 0, provisional_at })
    }

    /// Publishes the riders of a write, whose record was just published if `follows`. Returns their
    /// number.
    fn publish_riders(
        &mut self,
        node: &mut Node,
        now: Now,
        (record, change): (&Outgoing, Arc<Change>),
        follows: bool,
    ) -> usize {
        let replica = self.replicas.get_mut(&record.namespace);
        let Some((riders, replica)) = change.riders.as_ref().zip(replica) else { return 0 };
        let ((mut texts, writes), before) = (riders.close(), self.in_flight.len());
        for write in writes {
            let text = &mut texts[write.text.clone()];
            let parsed = ValueRecord::read(text);
            let Some(bytes) = parsed.and_then(|it| replica.admit((write.hash, &it), now.at)) else {
                riders.refuse(&write);
                continue;
            };
            replica.pending.insert(write.hash, false, bytes);
            let version = replica.next_version(now, false);
            replica.stamp(text, version, now);
            let at = replica.is_provisional().then(|| now.wall.as_millis());
            let tagged = at.and_then(|at| with_time_tag(text, at));
            let text = Some(tagged.as_deref().unwrap_or(text));
            node.publish_more(now, &Record { text, ..record.record() });
            self.in_flight.push_back(InFlightWrite::new(write.hash, false, bytes));
        }
        // The group completes with its last record.
        let count = self.in_flight.len() - before;
        if follows {
            self.in_flight[before - 1].change = None;
        }
        match self.in_flight.back_mut().filter(|_| follows || count > 0) {
            Some(last) => last.change = Some(change),
            None => riders.finish(true),
        }
        count
    }

    /// Publishes a write, if its preconditions hold, and its riders.
    pub(crate) fn publish(&mut self, node: &mut Node, now: Now, mut record: Outgoing) -> Published {
        let ridden = record.change.clone().filter(|change| change.riders.is_some());
        let write = match record.change.take() {
            // Its writer has timed out, and may have written a newer value elsewhere.
            Some(change) if !change.is_awaited() => None,
            Some(change) if !change.batch.is_empty() => {
                self.batch = self.accept_batch(now, record, change);
                if self.has_open_batch() {
                    return Published::Batch;
                }
                node.skip(Priority::Normal);
                return Published::Records(0);
            }
            Some(change) => self.accept(node, now, &mut record, change),
            None => self.accept_forwarded(&record),
        };
        let Some(write) = write else {
            node.skip(record.priority());
            let riders =
                ridden.map(|change| self.publish_riders(node, now, (&record, change), false));
            return Published::Records(riders.unwrap_or(0));
        };
        if record.text.as_ref().is_some_and(|text| text.len() > KEY_BYTES_MAX) {
            let (origin, text_id) = (node.origin(), self.next_text_id());
            node.skip(record.priority());
            self.fragmented.push_back(FragmentedWrite {
                record,
                write,
                origin,
                text_id,
                next_fragment: 0,
            });
            return Published::Fragments;
        }
        node.publish(now, &record.record());
        self.in_flight.push_back(write);
        let riders = ridden.map(|change| self.publish_riders(node, now, (&record, change), true));
        Published::Records(1 + riders.unwrap_or(0))
    }

    /// Checks a local write and gives it a version. The writer learns of a rejection through
    /// `change`, or because `change` is dropped.
    fn accept(
        &mut self,
        node: &Node,
        now: Now,
        record: &mut Outgoing,
        change: Arc<Change>,
    ) -> Option<InFlightWrite> {
        let (hash, text) = (record.hash.0, record.text.as_mut()?);
        let replica = self.replicas.get_mut(&record.namespace)?;
        let mut write = ValueRecord::read(text)?;
        let reject = |outcome| {
            change.complete(outcome);
            None
        };
        if replica.check_renamed(node) && matches!(write.change, ValueChange::Share { .. }) {
            return reject(WriteOutcome::Conflict); // the writer retries under its new ID
        }
        if change.copies > 0 && change.copies > replica.replica_count() {
            return reject(WriteOutcome::TooFewReplicas(replica.replica_count()));
        }
        let (pending, now_nanos) = (&replica.pending, now.at.as_nanos());
        if let Some(expected) = &change.expects {
            let has_pending_write = pending.clears > 0 || pending.hashes.contains_key(&hash);
            if has_pending_write
                || replica.is_holding_writes()
                || !expected.is_met(&replica.shared.storage, write.key, now_nanos)
            {
                return reject(WriteOutcome::Conflict);
            }
        }
        let Some(bytes) = replica.admit((hash, &write), now.at) else {
            return reject(WriteOutcome::Full);
        };
        let is_clear = write.change == ValueChange::Clear;
        if let ValueChange::Share { value, .. } = write.change
            && replica.shared.storage.is_causal()
        {
            replica.advance_past(now, counters_in(value));
        }
        // The write may have waited in the queue since its remaining time was computed.
        if change.keeps_deadline
            && let ValueChange::Set { lives_ms: ttl_ms, .. }
            | ValueChange::Share { lives_ms: ttl_ms, .. } = &mut write.change
        {
            let current = replica.shared.storage.live_entries((hash, hash), write.key, now_nanos);
            *ttl_ms = current
                .iter()
                .map(|entry| remaining_ttl_ms(entry, now_nanos))
                .max()
                .unwrap_or(*ttl_ms);
            *text = write.text()?.into();
        }
        replica.pending.insert(hash, is_clear, bytes);
        let version = replica.next_version(now, change.keeps_deadline);
        replica.stamp(text, version, now);
        if replica.is_provisional()
            && let Some(tagged) = with_time_tag(text, now.wall.as_millis())
        {
            *text = tagged.into();
        }
        Some(InFlightWrite { change: Some(change), ..InFlightWrite::new(hash, is_clear, bytes) })
    }

    /// Accepts a write from another region, which keeps its version.
    fn accept_forwarded(&mut self, record: &Outgoing) -> Option<InFlightWrite> {
        let is_clear = ValueRecord::read(record.text.as_deref()?)?.change == ValueChange::Clear;
        let hash = record.hash.0;
        if let Some(Replica { pending, .. }) = self.replicas.get_mut(&record.namespace) {
            pending.insert(hash, is_clear, 0);
        }
        Some(InFlightWrite::new(hash, is_clear, 0))
    }
}
