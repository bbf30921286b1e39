//! Values that are stored without their attachments: tags, dependencies and leases.
//!
//! A write that names none cannot know what a load of its value would attach. Its entry is
//! therefore *unattached*, and any tag invalidation, cascade or end of a lease removes it. In a local
//! store, which may be the only copy, a write without tags is taken to mean it.
//!
//! A load that names none is *bare*, unless its loader could have and the store's loaders do. Most
//! such values have no attachments, so they are removed like unattached ones only once the store
//! has seen a key lose its attachments. Until then, it [reports](Store::take_unreached) them.
//!
//! A load that could not have named any is also *plain*. A caller that can name them loads it again.

use weft_proto::id::KeyHash;

use super::Store;
use crate::entry::{Entry, UNATTACHED_TAG};
use crate::fence::{Reach, Ticket, Unattached};
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::pin;

/// The ways in which a store has used attachments. Each is a bit that stays set.
///
/// Relaxed ordering is enough, because all bits are in one word.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Usage {
    /// An entry has had tags.
    Tags = 1,
    /// An entry has been unattached.
    Unattached = 2,
    /// A load has named attachments.
    LoadsAttach = 4,
    /// A load has named none, although it could have.
    LoadsOmit = 8,
    /// A load has had no way to name any.
    LoadsCannotAttach = 16,
    /// A key that had attachments has been stored without naming them.
    Stripped = 32,
    /// A tag has been invalidated or a lease has ended. The caller notes cascades.
    Invalidated = 64,
    /// [`Store::take_unreached`] has returned `true`.
    Reported = 128,
    /// The store has a loader of its own, which shows with its first loads whether it attaches.
    Loader = 256,
}

impl Usage {
    const fn is_in(self, bits: u32) -> bool {
        bits & self as u32 != 0
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Returns `true` if `usage` was [noted](Self::note_usage).
    #[inline]
    pub fn has_usage(&self, usage: Usage) -> bool {
        usage.is_in(self.usage.load(Relaxed))
    }

    /// Records how attachments are used.
    #[inline]
    pub fn note_usage(&self, usage: Usage) {
        if !self.has_usage(usage) {
            self.usage.fetch_or(usage as u32, Relaxed);
        }
    }

    #[inline]
    pub(super) fn note_attached(&self, hash: KeyHash, tags: &[u32]) {
        self.note_usage(Usage::Tags);
        if tags != [UNATTACHED_TAG] {
            self.attached_keys.insert(hash);
        }
    }

    /// Returns the ticket for a loaded value that names no attachments, and keeps the tags `kept`.
    #[inline]
    pub fn ticket_for_load(
        &self,
        ticket: Ticket,
        (hash, kept): (KeyHash, &[u32]),
        could_attach: bool,
    ) -> Ticket {
        if could_attach && self.has_usage(Usage::LoadsAttach) {
            return ticket;
        }
        self.note_usage(if could_attach { Usage::LoadsOmit } else { Usage::LoadsCannotAttach });
        if kept.is_empty() && self.attached_keys.contains(hash) {
            self.note_usage(Usage::Stripped);
        }
        if could_attach { ticket.bare() } else { ticket.bare().plain() }
    }

    /// Returns `true` if a caller that can attach tags must not use a plain value.
    ///
    /// It may if no load has attached any, no tag has been invalidated, and such callers are known to
    /// exist. A warm-up then serves a loader that has no use for tags.
    pub fn refuses_plain(&self) -> bool {
        let bits = self.usage.load(Relaxed);
        let has = |usage: Usage| usage.is_in(bits);
        let may_omit = has(Usage::LoadsOmit) || has(Usage::Loader);
        !may_omit || has(Usage::LoadsAttach) || has(Usage::Invalidated)
    }

    /// Returns `true` if a caller that can attach tags must load the entry again.
    #[inline]
    pub fn lacks_tags(&self, entry: &Entry<'_, V>) -> bool {
        entry.is_plain() && self.refuses_plain()
    }

    /// Counts a lookup as a miss, although it found an entry.
    #[cold]
    pub fn count_miss(&self) {
        self.counters.record_miss(&pin());
    }

    /// Returns the ticket for written values, which may or may not state their attachments.
    #[inline]
    pub fn ticket_for_write(&self, ticket: Ticket, states_tags: bool) -> Ticket {
        if states_tags || self.settings.has_versions {
            return ticket.written();
        }
        self.note_usage(Usage::Unattached);
        ticket.unattached().written()
    }

    /// Returns `true`, once, if the store uses attachments that some of its values may lack.
    pub fn take_unreached(&self) -> bool {
        let bits = self.usage.load(Relaxed);
        let has = |usage: Usage| usage.is_in(bits);
        let may_lack =
            has(Usage::LoadsCannotAttach) || has(Usage::LoadsOmit) && !has(Usage::LoadsAttach);
        may_lack
            && (has(Usage::Invalidated) || has(Usage::LoadsCannotAttach) && has(Usage::Tags))
            && !Usage::Reported.is_in(self.usage.fetch_or(Usage::Reported as u32, Relaxed))
    }

    /// Returns the tags that a new value of the key keeps, unless it brings its own.
    #[inline]
    pub fn tags_to_keep(&self, hash: KeyHash, key: &[u8]) -> Box<[u32]> {
        if !self.has_usage(Usage::Tags) {
            return Box::default();
        }
        let own = |tags: &[u32]| tags.iter().copied().filter(|&it| it != UNATTACHED_TAG).collect();
        let live = self.inspect_live(hash, key, |entry| own(entry.tags()));
        let stale = || self.inspect_stale(hash, key, |entry, _| own(entry.tags()));
        live.or_else(stale).unwrap_or_default()
    }

    /// Returns the ticket for a copy of another store's entry, which has these
    /// [`tags`](crate::Entry::tags_of_copy).
    pub fn ticket_for_copy(&self, ticket: Ticket, tags: &[u32]) -> Ticket {
        if tags.last() != Some(&UNATTACHED_TAG) {
            return ticket;
        }
        self.note_usage(Usage::Unattached);
        ticket.unattached()
    }

    /// Invalidates the entries that depend on a key, which have the tag `dependents`.
    pub fn remove_dependents(&self, hash: KeyHash, dependents: u32) {
        self.remove_attached(dependents, Unattached::Except(hash));
    }

    /// Invalidates the entries that may belong to a lease that has ended, but do not name it.
    pub(super) fn remove_without_lease(&self) {
        self.note_usage(Usage::Invalidated);
        self.remove_unattached();
    }

    fn remove_unattached(&self) {
        if self.has_usage(Usage::Unattached) || self.has_usage(Usage::Stripped) {
            self.remove_attached(UNATTACHED_TAG, Unattached::All);
        }
    }

    pub(super) fn remove_attached(&self, tag: u32, unattached: Unattached) {
        if !self.is_here() {
            return self.clear();
        }
        let reach = self.reach(unattached);
        self.invalidate(|fence| fence.invalidate_tag(tag, reach));
    }

    /// Returns the part of `covered` that an invalidation removes in this store.
    pub(super) fn reach(&self, covered: Unattached) -> Reach {
        let bare = if self.has_usage(Usage::Stripped) { covered } else { Unattached::None };
        Reach { unattached: covered, bare }
    }
}
