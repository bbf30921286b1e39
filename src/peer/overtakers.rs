//! Applies invalidations again if they overtook earlier ones of their origin.
//!
//! An application invalidates an inner cache before the outer one that is loaded from it. If the
//! second record arrives first, the outer value can be rebuilt from the old inner one. Holding
//! records back would let one lost packet delay all later ones, so they are applied on arrival and
//! again, in order, once the gap has closed. That is before acknowledgements or the horizon cover
//! them.

use std::collections::BTreeMap;

use weft_proto::event::{Arrival, Flush, FlushReason};
use weft_proto::id::{KeyHasher, Origin, Seq};
use weft_proto::limits::QUEUE_KEPT;
use weft_proto::node::Node;
use weft_proto::shards::{ShardSet, Touched};
use weft_proto::wire::batch::Run;
use weft_proto::wire::record::RecordKind;

use crate::bugs::{StalenessBug, limited};
use crate::registry::{Record, Registry};

/// The memory for batches behind gaps: two million hashed keys. Beyond it, a stream's batches are
/// replaced by a flush of their namespaces.
const BYTES_MAX: usize = 16 << 20;
/// The memory of a waiting item besides its records.
const ITEM_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Overtakers {
    /// The items applied since the last `settle`, in order. The node's output queue bounds them.
    recent: Vec<(Origin, Seq, Applied)>,
    /// The batches and flushes behind a gap, by their first sequence numbers.
    waiting: BTreeMap<Origin, BTreeMap<Seq, Applied>>,
    bytes: usize,
}

enum Applied {
    Batch(Arrival),
    /// A flush in place of the records up to this number.
    Flush(Box<Touched>, Seq),
}

/// Returns `true` if the records are harmless to apply twice, and can matter to a loader.
fn is_invalidation(run: &Run<'_>) -> bool {
    !matches!(run.kind, RecordKind::Message | RecordKind::Lease | RecordKind::Value)
        && !run.is_pending()
}

impl Applied {
    fn bytes(&self) -> usize {
        ITEM_BYTES + if let Self::Batch(batch) = self { batch.body.bytes() } else { 0 }
    }

    /// Adds the affected namespaces to `touched`, and returns the last sequence number.
    fn widen(&self, touched: &mut Touched) -> Seq {
        match self {
            Self::Batch(batch) => {
                batch.body.for_each_run(|run| {
                    if is_invalidation(&run) {
                        touched.add_by_name(run.namespace, &ShardSet::ALL);
                    }
                });
                Seq(batch.first.0 + u64::from(batch.count) - 1)
            }
            Self::Flush(flushed, last) => {
                touched.merge(flushed);
                *last
            }
        }
    }

    fn invalidates(&self) -> bool {
        let Self::Batch(batch) = self else { return true };
        let mut invalidates = false;
        batch.body.for_each_run(|run| invalidates |= is_invalidation(&run));
        invalidates
    }
}

impl Overtakers {
    /// Takes batches that have been applied. Unless they `are_last`, the outputs of `node` may still
    /// include earlier ones.
    #[inline]
    pub(super) fn note_batches(&mut self, batches: &mut Vec<Arrival>, are_last: bool, node: &Node) {
        if let [only] = &batches[..]
            && are_last
            && self.is_idle()
            && only.first <= node.held_of(only.origin)
        {
            return batches.clear();
        }
        self.recent.extend(batches.drain(..).map(|it| (it.origin, it.first, Applied::Batch(it))));
    }

    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.recent.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn note_flush(&mut self, flush: &Flush) {
        use FlushReason::{Gone, GoneNamespaces, GoneShards};
        if let Gone(range) | GoneNamespaces(range) | GoneShards(range) = flush.reason {
            let flush = Applied::Flush(Box::new(flush.whole.clone()), range.hi);
            self.recent.push((range.origin, range.lo, flush));
        }
    }

    /// Repeats the items whose gaps have closed. All outputs of `node` must have been applied.
    pub(super) fn settle(&mut self, node: &Node, registry: &Registry, hasher: &KeyHasher) {
        self.keep_overtakers(node);
        self.release(node, registry, hasher);
    }

    fn keep_overtakers(&mut self, node: &Node) {
        let mut recent = std::mem::take(&mut self.recent);
        // The sort is stable, so each origin's items stay in the order of application.
        recent.sort_by_key(|(origin, ..)| *origin);
        let (mut lowest_later, mut in_order) = (None, Vec::new());
        for (origin, first, applied) in recent.drain(..).rev() {
            let limit = match lowest_later {
                Some((of, lowest)) if of == origin => lowest,
                _ => node.held_of(origin),
            };
            lowest_later = Some((origin, first.min(limit)));
            if first > limit {
                self.keep(origin, first, applied);
            } else {
                in_order.push((origin, first, applied));
            }
        }
        recent.shrink_to(QUEUE_KEPT);
        self.recent = recent;
        // These have still overtaken the repeats of earlier items.
        for (origin, first, applied) in in_order {
            if self.waiting.get(&origin).is_some_and(|it| it.range(..=first).next().is_some()) {
                self.keep(origin, first, applied);
            }
        }
    }

    fn keep(&mut self, origin: Origin, mut first: Seq, mut applied: Applied) {
        if !applied.invalidates() || StalenessBug::IgnoresGaps.is_injected() {
            return;
        }
        let waiting = self.waiting.entry(origin).or_default();
        if self.bytes + applied.bytes() > limited(BYTES_MAX) || waiting.contains_key(&first) {
            let mut touched = Box::default();
            let mut last = applied.widen(&mut touched);
            for (seq, other) in std::mem::take(waiting) {
                (first, last) = (first.min(seq), last.max(other.widen(&mut touched)));
                self.bytes -= other.bytes();
            }
            applied = Applied::Flush(touched, last);
        }
        self.bytes += applied.bytes();
        waiting.insert(first, applied);
    }

    fn release(&mut self, node: &Node, registry: &Registry, hasher: &KeyHasher) {
        let mut unfinished = Vec::new();
        self.waiting.retain(|&origin, waiting| {
            let through = if node.tracks(origin) { node.held_of(origin) } else { Seq(u64::MAX) };
            while let Some(next) = waiting.first_entry().filter(|next| *next.key() <= through) {
                self.bytes -= next.get().bytes();
                match next.remove() {
                    Applied::Batch(batch) => repeat_batch(&batch, node, registry, hasher),
                    Applied::Flush(touched, last) => {
                        registry.flush(&touched, true);
                        if last > through {
                            unfinished.push((origin, through, Applied::Flush(touched, last)));
                        }
                    }
                }
            }
            !waiting.is_empty()
        });
        for (origin, through, flush) in unfinished {
            self.keep(origin, Seq(through.0 + 1), flush);
        }
    }
}

fn repeat_batch(batch: &Arrival, node: &Node, registry: &Registry, hasher: &KeyHasher) {
    batch.body.for_each_run(|run| {
        let targets = run.note.as_ref().and_then(|note| note.targets.as_ref());
        if is_invalidation(&run)
            && targets.is_none_or(|it| it.include(node.origin().peer, &node.config().zone))
            && let Some(cache) = registry.cache_named(run.namespace)
        {
            let _frozen = cache.freeze();
            Record::for_each_in(&run, hasher, &mut Vec::new(), |record| record.apply(&*cache));
        }
    });
}
