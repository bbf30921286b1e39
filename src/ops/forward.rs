//! Republishes records imported from another region.
//!
//! Each record is applied to the local caches and then queued, unchanged, for this region's peers.

use std::collections::VecDeque;
use std::sync::Arc;

use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;

use crate::publish::{Call, CapacityWait, Outgoing, Portion, Publisher, Publishing};
use crate::registry::{AnyCache, ChangeGuard, Record, Registry};
use crate::types::PublishError;

/// The pending call created by [`forward`].
pub(crate) struct Forward<'a> {
    registry: &'a Registry,
    publisher: &'a Publisher,
    records: VecDeque<Outgoing>,
}

/// Publishes `records` in order, waiting while the queue is full.
///
/// If this fails with [`PublishError::Closed`], some of the records may have been published.
pub(crate) fn forward<'a>(
    registry: &'a Registry,
    publisher: &'a Publisher,
    records: Vec<Outgoing>,
) -> Publishing<Forward<'a>> {
    Publishing::new(Forward { registry, publisher, records: records.into() })
}

impl Call for Forward<'_> {
    type Done = ();

    fn attempt(&mut self, _: Portion) -> Result<(), PublishError> {
        let mut current: Option<(&str, Option<Arc<dyn AnyCache>>)> = None;
        let mut published = 0;
        let mut result = Ok(());
        for record in &self.records {
            let name = record.namespace.as_str();
            if current.as_ref().is_none_or(|(current_name, _)| *current_name != name) {
                current = Some((name, self.registry.cache_named(name)));
            }
            let cache = current.as_ref().and_then(|(_, cache)| cache.as_ref());
            let _changing = cache.map(|cache| ChangeGuard::begin(&**cache));
            let slots = match self.publisher.try_reserve(record.keys(), record.priority()) {
                Ok(slots) => slots,
                Err(error) => {
                    result = Err(error);
                    break;
                }
            };
            match cache {
                // The record is only in transit through this region.
                _ if record.note.as_ref().is_some_and(|note| note.targets.is_some()) => {}
                Some(cache) => apply_locally(cache, record),
                None => self.registry.resumption().mark_missed(name),
            }
            if let Some(mut slots) = slots {
                slots.push(record.clone());
            }
            published += 1;
        }
        drop(current);
        self.records.drain(..published);
        result
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.publisher.wait_for_capacity()
    }
}

/// Applies a record to the local cache, as other peers will when they receive it.
fn apply_locally(cache: &Arc<dyn AnyCache>, record: &Outgoing) {
    let other_region = record.note.as_ref().and_then(|note| Some(note.region.as_ref()?.as_str()));
    let text = record.text.as_deref().filter(|_| record.kind == RecordKind::Push);
    match text.and_then(PushRecord::read) {
        Some(push) => Arc::clone(cache).push(record.hash, &push, other_region),
        None => Record::with_queued(record, |record| record.receive(&**cache)),
    }
}
