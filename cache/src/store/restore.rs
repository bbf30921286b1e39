//! Warm restart: restores a previous process's entries after the missed invalidations are applied.
//!
//! The fence treats restored entries as loads that began when the store was created. Over that much
//! time, its per-bucket stamps would reject too many of them, so the store also records exact key
//! hashes until the restore ends.

use std::time::Duration;

use weft_proto::id::KeyHash;

use super::Store;
use super::ownership::Incoming;
use crate::entry::{EntryMeta, PLAIN_TAG};
use crate::error::NotStored;
use crate::fence::Ticket;
use crate::sync::pin;

/// How long changed keys are recorded if the restore is never ended.
pub(super) const RESTORE_TIMEOUT: Duration = Duration::from_secs(300);

impl<V: Send + Sync + 'static> Store<V> {
    /// Stores an entry from a previous process, unless the key is already cached or was invalidated
    /// after this store was created.
    ///
    /// The caller must first apply every invalidation issued between the snapshot and the creation
    /// of this store.
    ///
    /// # Errors
    /// Returns [`NotStored`] if the entry was rejected. The cache is unchanged.
    pub fn restore(
        &self,
        hash: KeyHash,
        key: &[u8],
        value: V,
        meta: EntryMeta<'_>,
    ) -> Result<(), NotStored> {
        let mut incoming = Incoming::new(value, &self.garbage);
        // This lookup is not an access, so it must not reset the time to idle.
        let guard = pin();
        let found = self.find_entry(hash, key, &guard);
        if found.is_some_and(|(_, _, node)| !self.is_dead(node)) {
            return Err(NotStored::Overtaken);
        }
        drop(guard);
        let weight = self.validate(key, &mut incoming, meta)?;
        let ticket = self.ticket_for_copy(Ticket { seq: 0, started_at: 0 }, meta.tags);
        let (ticket, meta) = match meta.tags.split_last() {
            Some((&PLAIN_TAG, tags)) => (ticket.plain().bare(), EntryMeta { tags, ..meta }),
            Some(_) => (ticket, meta),
            None => (ticket.bare(), meta),
        };
        let has_changed = || {
            self.fence.changed_keys.as_ref().and_then(|changed_keys| changed_keys.contains(hash))
        };
        self.fill_unless(ticket, (hash, key), incoming, (meta, weight), || match has_changed() {
            Some(has_changed) => has_changed || self.fence.flushed_since(hash, ticket.seq),
            None => self.fence.overtaken(hash, ticket),
        })
    }

    /// Ends the restore, and stops recording invalidated keys.
    pub fn end_restoring(&self) {
        if let Some(changed_keys) = &self.fence.changed_keys {
            changed_keys.stop();
        }
    }
}
