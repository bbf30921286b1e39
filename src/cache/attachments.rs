//! Chooses the tags, dependencies and leases with which a loaded or written value is stored.
//!
//! A value that names none keeps those of the entry that it replaces. A written one is also
//! [unattached](Ticket::unattached), because a load of the new value might attach others.

use weft_cache::{Entry, EntryMeta, Ticket, Usage};
use weft_proto::id::KeyHash;

use super::Shared;
use crate::bugs::StalenessBug;
use crate::log;
use crate::publish::EntryOptions;

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Calls `store` with the ticket and metadata of a loaded value whose predecessor had the tags
    /// `kept`. `options` is `None` if the call has no way to pass any.
    #[inline(always)]
    pub(super) fn with_load_meta<R>(
        &self,
        (options, kept): (Option<&EntryOptions>, &[u32]),
        (mut ticket, hash): (Ticket, KeyHash),
        store: impl FnOnce(Ticket, EntryMeta<'_>) -> R,
    ) -> R {
        let could_attach = options.is_some();
        let options = options.unwrap_or(EntryOptions::NONE);
        let lease = move |name: &[u8]| self.store.lease_tag(name, ticket);
        let mut tags = None;
        let mut meta = options.meta(&mut tags, &self.publisher, lease);
        if options.has_tags() {
            self.store.note_usage(Usage::LoadsAttach);
        } else if !options.states_tags() {
            ticket = self.store.ticket_for_load(ticket, (hash, kept), could_attach);
            meta.tags = kept;
        }
        store(ticket, meta)
    }

    /// Calls `store` with the ticket and metadata of a written value.
    #[inline(always)]
    pub(super) fn with_write_meta<R>(
        &self,
        (options, kept): (&EntryOptions, &[u32]),
        ticket: Ticket,
        store: impl FnOnce(Ticket, EntryMeta<'_>) -> R,
    ) -> R {
        let lease = move |name: &[u8]| self.store.lease_tag(name, ticket);
        let mut tags = None;
        let mut meta = options.meta(&mut tags, &self.publisher, lease);
        let states_tags = options.states_tags() || StalenessBug::StripsAttachments.is_injected();
        if !states_tags {
            meta.tags = kept;
        }
        store(self.store.ticket_for_write(ticket, states_tags), meta)
    }

    /// Returns `true` if a call that can attach tags must load the entry's key again.
    #[inline]
    pub(crate) fn lacks_tags(&self, entry: &Entry<'_, V>) -> bool {
        self.store.lacks_tags(entry) && !StalenessBug::ServesPlainValues.is_injected()
    }

    /// Looks up a key for a call that can attach tags.
    #[inline(always)]
    pub(super) fn get_with_tags(&self, hash: KeyHash, key: &[u8]) -> Option<V> {
        self.store.with(hash, key, |entry| {
            if self.lacks_tags(&entry) {
                self.store.count_miss();
                return None;
            }
            Some(entry.value().clone())
        })?
    }

    pub(super) fn warn_of_unreached_values(&self) {
        if self.store.take_unreached() {
            let namespace = self.namespace.name.clone();
            log::warn!(
                %namespace,
                "this cache uses tags, dependencies or leases, but also stores values that name \
                 none and may stay stale; if they need one, attach it in every load and write (in \
                 Rust, `read_through_with` and `fill_with_options` can)"
            );
        }
    }
}
