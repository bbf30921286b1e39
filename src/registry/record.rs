//! Translates a record into invalidations, whether it has arrived, is local or is applied again.

use std::time::Duration;

use smallvec::SmallVec;
use weft_cache::{KeyRemoval, Pattern};
use weft_proto::id::{KeyHash, KeyHasher};
use weft_proto::wire::batch::{Records, Run};
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::note::Note;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{AnyCache, Invalidation};
use crate::publish::Outgoing;
use crate::reserved::{FIRST_LINK_REASON, OPEN_WRITE_REASON, REGION_FLUSH_REASON};

/// One record with a text, or consecutive records of keys.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    pub(crate) kind: RecordKind,
    pub(crate) text: &'a [u8],
    note: Option<&'a Note>,
    hashes: &'a [u64],
    is_group: bool,
}

impl<'a> Record<'a> {
    pub(crate) const fn of_text(kind: RecordKind, text: &'a [u8], note: Option<&'a Note>) -> Self {
        Self { kind, text, note, hashes: &[], is_group: false }
    }

    /// Calls `visit` with the records of a batch's run. `hashes` is an empty scratch buffer.
    pub(crate) fn for_each_in(
        run: &Run<'_>,
        hasher: &KeyHasher,
        hashes: &mut Vec<u64>,
        mut visit: impl FnMut(Record<'_>),
    ) {
        let note = run.note.as_ref();
        match (run.kind, &run.records) {
            (kind @ (RecordKind::Key | RecordKind::Cascade), records) => {
                records.hashes_into(hasher, hashes);
                let is_group = note.is_some_and(|it| it.group);
                visit(Record { kind, text: &[], note, hashes, is_group });
                hashes.clear();
            }
            (RecordKind::Namespace, _) | (_, Records::Hashes(_)) => {
                visit(Record::of_text(RecordKind::Namespace, &[], note));
            }
            (kind, Records::Texts(texts)) => {
                texts.iter().for_each(|text| visit(Record::of_text(kind, text, note)));
            }
        }
    }

    /// Calls `visit` with a record of the publish queue.
    pub(crate) fn with_queued(record: &Outgoing, visit: impl FnOnce(Record<'_>)) {
        let Outgoing { kind, hash, text, note, others, .. } = record;
        let others = others.iter().map(|(hash, _)| hash.0);
        let hashes = SmallVec::<u64, 1>::from_iter(std::iter::once(hash.0).chain(others));
        let (text, note) = (text.as_deref().unwrap_or_default(), note.as_deref());
        visit(Record { kind: *kind, text, note, hashes: &hashes, is_group: hashes.len() > 1 });
    }

    /// Calls `apply` with each invalidation that the record stands for, which is that of the whole
    /// cache if its text cannot be parsed. The renewal of a lease goes directly to `cache`.
    pub(crate) fn translate(self, cache: &dyn AnyCache, mut apply: impl FnMut(Invalidation<'_>)) {
        let Self { kind, text, hashes, is_group, .. } = self;
        let mut apply_to_key = |key: Option<&[u8]>| match key {
            Some(key) => apply(Invalidation::Keys(&[cache.key_hash(key).0])),
            None => apply(Invalidation::ALL),
        };
        match kind {
            RecordKind::Push => apply_to_key(PushRecord::read(text).map(|push| push.key)),
            RecordKind::Value => {
                let value = ValueRecord::read(text).filter(|it| it.change != ValueChange::Clear);
                apply_to_key(value.map(|value| value.key));
            }
            RecordKind::Key if is_group => apply(Invalidation::Group(hashes)),
            RecordKind::Key => apply(Invalidation::Keys(hashes)),
            RecordKind::Cascade => {
                hashes.iter().for_each(|&hash| apply(Invalidation::Cascade(KeyHash(hash))));
            }
            RecordKind::Namespace => apply(Invalidation::ALL),
            RecordKind::Tag => apply(Invalidation::Tag(text)),
            RecordKind::Prefix => apply(Invalidation::Prefix(text)),
            RecordKind::Pattern => match Pattern::new(text) {
                Ok(pattern) => apply(Invalidation::Pattern(&pattern)),
                Err(_) => apply(Invalidation::ALL),
            },
            RecordKind::Lease => match LeaseRecord::read(text) {
                Some(LeaseRecord { lifetime_ms: 0, name }) => apply(Invalidation::Lease(name)),
                Some(LeaseRecord { lifetime_ms, name }) => {
                    // If the lease table is full, the cache counts the refusal and does not store
                    // entries attached to the lease.
                    let _ = cache.keep_lease(name, Some(Duration::from_millis(lifetime_ms.into())));
                }
                None => apply(Invalidation::ALL),
            },
            RecordKind::Message => {}
        }
    }

    /// Applies a record of this process, or another peer's for a second time.
    pub(crate) fn apply(self, cache: &dyn AnyCache) {
        self.translate(cache, |invalidation| cache.apply_as(self.is_soft(), invalidation));
    }

    /// Applies and counts a record from another peer or region.
    pub(crate) fn receive(self, cache: &dyn AnyCache) {
        let reason = self.note.and_then(|it| it.reason.as_deref());
        let is_imported = self.note.is_some_and(|it| it.region.is_some());
        match (self.kind, reason) {
            (RecordKind::Cascade, Some(OPEN_WRITE_REASON)) => {}
            (RecordKind::Cascade, _) => cache.note_cascade(),
            // A gateway's flush stands for lost records, which may have revoked leases.
            (RecordKind::Namespace, Some(REGION_FLUSH_REASON | FIRST_LINK_REASON))
                if is_imported =>
            {
                cache.end_leases();
            }
            _ => {}
        }
        self.translate(cache, |invalidation| match invalidation {
            Invalidation::Keys(hashes) | Invalidation::Group(hashes) if self.is_soft() => {
                cache.receive(hashes, KeyRemoval::Soft);
            }
            Invalidation::Keys(hashes) => cache.receive(hashes, KeyRemoval::Separate),
            Invalidation::Group(hashes) => cache.receive(hashes, KeyRemoval::Atomic),
            _ => cache.apply_as(self.is_soft(), invalidation),
        });
    }

    fn is_soft(self) -> bool {
        self.note.is_some_and(|it| it.soft)
    }
}
