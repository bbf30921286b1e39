//! Keeps the uncommitted rows of open writes and guards from other callers, and removes any that
//! were stored when those end.

use weft_cache::flight::Privacy;
use weft_proto::id::KeyHash;

use super::Shared;
use super::answer::FillMode;
use crate::bugs::StalenessBug;
use crate::publish::{EntryOptions, Outgoing};
use crate::registry::{Ending, Guarded, Invalidation, Listed, Record};

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Records that the current task begins a load.
    #[inline]
    pub(super) fn begin_load(&self, hash: KeyHash, key: &[u8]) -> Privacy {
        let is_written = self.open_writes.begin_load(hash);
        // In a fork, the guards' lock may be held forever, and nothing is stored.
        let has_guards = self.guards.any() && self.store.is_here();
        let guarded = if has_guards { self.guards.begin_load(hash, key) } else { Privacy::Shared };
        match guarded {
            _ if StalenessBug::SharesUncommitted.is_injected() => Privacy::Shared,
            _ if is_written => Privacy::Private,
            guarded => guarded,
        }
    }

    /// Records that a load has returned. Returns `true` if its value must stay private.
    #[inline]
    pub(super) fn end_load(
        &self,
        (hash, key): (KeyHash, &[u8]),
        (options, kept): (Option<&EntryOptions>, &[u32]),
        privacy: Privacy,
    ) -> bool {
        match privacy {
            Privacy::Shared if !self.guards.any() => false,
            Privacy::Private => true,
            _ => self.end_guarded_load((hash, key), (options, kept), privacy),
        }
    }

    #[cold]
    fn end_guarded_load(
        &self,
        (hash, key): (KeyHash, &[u8]),
        (options, kept): (Option<&EntryOptions>, &[u32]),
        privacy: Privacy,
    ) -> bool {
        if !self.store.is_here() {
            return false;
        }
        let mut buffer = None;
        let stated = options.filter(|options| options.states_tags());
        let tags = stated.map_or(kept, |it| it.meta(&mut buffer, &self.publisher, |_| None).tags);
        let is_known = options.is_some() || !kept.is_empty();
        self.guards.end_load(hash, key, is_known.then_some(tags), privacy)
    }

    /// Removes what was loaded during a write that has been cancelled.
    pub(super) fn discard_loads(&self, hash: KeyHash, listed: Listed) {
        // The fence comes first, so a load is either refused or has been marked as stored.
        self.store.refuse_loads(hash);
        if self.open_writes.was_filled(hash, listed)
            && !StalenessBug::CancelKeepsLoads.is_injected()
        {
            self.store.remove(hash);
        }
    }

    /// Starts to track the loads of the entries that `records` invalidate.
    pub(super) fn open_guard(&self, records: &[Outgoing], task: Option<u32>) -> Option<u64> {
        let mut guarded = Guarded::default();
        let mut add = |invalidation: Invalidation<'_>| match invalidation {
            Invalidation::Keys(hashes)
            | Invalidation::Group(hashes)
            | Invalidation::Loaded(hashes) => guarded.hashes.extend(hashes),
            Invalidation::Tag(tag) => _ = guarded.tags.insert(self.tag(tag)),
            Invalidation::Cascade(hash) => {
                guarded.hashes.insert(hash.0);
                guarded.tags.insert(self.publisher.dependents(hash));
            }
            Invalidation::Prefix(prefix) => guarded.prefix = Some(prefix.into()),
            Invalidation::Pattern(pattern) => guarded.pattern = Some(pattern.clone()),
            Invalidation::Shards(_) | Invalidation::Lease(_) => guarded.prefix = Some([].into()),
        };
        for record in records {
            Record::with_queued(record, |record| record.translate(self, &mut add));
        }
        let is_tracked = self.store.is_here() && !StalenessBug::GuardIgnoresLoads.is_injected();
        is_tracked.then(|| self.guards.add(guarded, task))
    }

    /// Removes what was loaded while the guard was open.
    pub(super) fn close_guard(&self, id: u64, ending: Ending) {
        if !self.store.is_here() {
            return;
        }
        // As in `discard_loads`, the fence comes first. After a commit, its invalidation is the fence.
        if ending == Ending::Failed
            && let Some(guarded) = self.guards.guarded(id)
        {
            self.refuse_loads(&guarded);
        }
        let ending =
            if StalenessBug::KeepsPlainLoads.is_injected() { Ending::Committed } else { ending };
        for hash in self.guards.remove(id, ending) {
            self.store.remove(KeyHash(hash));
        }
    }

    fn refuse_loads(&self, guarded: &Guarded) {
        guarded.hashes.iter().for_each(|&hash| self.store.refuse_loads(KeyHash(hash)));
        guarded.tags.iter().for_each(|&tag| self.store.refuse_loads_with_tag(tag));
        // The cache has no list of its reservations, so it cannot match their keys.
        if guarded.prefix.is_some() || guarded.pattern.is_some() {
            self.store.refuse_all_loads();
        }
    }
}

impl FillMode {
    /// Returns the loader's own options, and the tags that the value has without them.
    #[inline]
    pub(super) fn attachments(&self) -> (Option<&EntryOptions>, &[u32]) {
        match self {
            Self::Options(options) => (Some(options), &[]),
            Self::Plain(tags) | Self::Renewed(tags, _) | Self::Remote { tags, .. } => (None, tags),
            Self::RemoteUncached { .. } | Self::Uncached => (None, &[]),
        }
    }
}
