//! Values that are stored without their attachments: tags, dependencies and leases.
//!
//! A write that names none cannot know what a load of its value would attach. Its entry is
//! therefore *unattached*, and any tag invalidation, cascade or end of a lease removes it. The
//! exception is a store in which only writes have attached anything: there, a write without tags
//! is taken to mean it.
//!
//! A load that names none is *bare*, unless its loader could have and the store's loaders do. Most
//! such values have no attachments, so they are removed like unattached ones only once the store
//! has seen a key lose its attachments. Until then, it [reports](Store::take_unreached) them.

use weft_proto::id::KeyHash;

use super::Store;
use crate::entry::UNATTACHED_TAG;
use crate::fence::{Reach, Ticket, Unattached};
use crate::sync::atomic::Ordering::Relaxed;

/// The ways in which a store has used attachments. Each is a bit that stays set.
///
/// Relaxed ordering is enough, because all bits are in one word.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Usage {
    /// An entry has had tags.
    Tags = 1,
    /// A write has named attachments.
    WritesAttach = 2,
    /// Attachments can come from a load, or a write had no way to name them.
    WritesOmit = 4,
    /// An entry has been unattached.
    Unattached = 8,
    /// An invalidation has left the unattached entries alone.
    Spared = 16,
    /// A load has named attachments.
    LoadsAttach = 32,
    /// A load has named none, although it could have.
    LoadsOmit = 64,
    /// A load has had no way to name any.
    LoadsCannotAttach = 128,
    /// A key that had attachments has been stored without naming them.
    Stripped = 256,
    /// A tag has been invalidated or a lease has ended. The caller notes cascades.
    Invalidated = 512,
    /// [`Store::take_unreached`] has returned `true`.
    Reported = 1_024,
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
            let before = self.usage.fetch_or(usage as u32, Relaxed);
            if matches!(usage, Usage::WritesOmit) && Usage::Spared.is_in(before) {
                self.remove_unattached();
            }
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
        ticket.bare()
    }

    /// Returns the ticket for written values that name no attachments, and keep the tags `kept`.
    #[inline]
    pub fn ticket_for_write(
        &self,
        ticket: Ticket,
        mut hashes: impl Iterator<Item = KeyHash>,
        kept: &[u32],
    ) -> Ticket {
        self.note_usage(Usage::Unattached);
        if kept.is_empty()
            && spares(self.usage.load(Relaxed))
            && hashes.any(|it| self.attached_keys.contains(it))
        {
            self.note_usage(Usage::Stripped);
            return ticket.unattached().bare();
        }
        ticket.unattached()
    }

    /// Returns `true`, once, if the store uses attachments that some of its values may lack.
    pub fn take_unreached(&self) -> bool {
        let bits = self.usage.load(Relaxed);
        let has = |usage: Usage| usage.is_in(bits);
        let may_lack = has(Usage::LoadsCannotAttach)
            || has(Usage::LoadsOmit) && !has(Usage::LoadsAttach)
            || has(Usage::Unattached) && spares(bits);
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
        let is_spared = spares(self.usage.load(Relaxed))
            && spares(self.usage.fetch_or(Usage::Spared as u32, Relaxed));
        Reach {
            unattached: if is_spared { Unattached::None } else { covered },
            bare: if self.has_usage(Usage::Stripped) { covered } else { Unattached::None },
        }
    }
}

/// Returns `true` if a store with these usages takes a write without tags to mean it.
const fn spares(bits: u32) -> bool {
    Usage::WritesAttach.is_in(bits) && !Usage::WritesOmit.is_in(bits)
}
