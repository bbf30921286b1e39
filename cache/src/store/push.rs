//! Push updates: values that arrive with another peer's invalidation and replace an older value.
//!
//! Each pushed value has a source version, which increases monotonically per key. A cached value
//! with a lower version is replaced and one with a higher version stays, so arrival order does not
//! matter. If the key is not cached, nothing is stored, because the key may have been deleted
//! since. The new value inherits the expiry of the value it replaces, which is safe because it was
//! current more recently.

use std::cmp::Ordering::{Greater, Less};

use weft_proto::id::KeyHash;

use super::ownership::Incoming;
use super::{Store, Usage};
use crate::clock::Tick;
use crate::error::NotStored;
use crate::fence::Ticket;
use crate::raw::{Header, OwnedNode};

/// Permission to store a pushed value in place of the older value that was removed.
#[derive(Clone, Copy, Debug)]
#[must_use = "the older value was removed; pass this to `Store::push` to store the new one"]
pub struct Replacement {
    ticket: Ticket,
    filled_at: Tick,
    expires: Tick,
    expires_max: Tick,
    policy: u8,
}

impl Replacement {
    /// Marks the new value as having come from another region. See [`Ticket::for_other_region`].
    pub const fn for_other_region(self) -> Self {
        Self { ticket: self.ticket.for_other_region(), ..self }
    }
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Invalidates a key whose new value has the given source version.
    ///
    /// A newer cached value stays, and any other is removed. Returns a `Replacement` if the
    /// removed value was older and had no tags. Without
    /// [`version_of`](crate::Settings::version_of), the entry is always removed.
    pub fn outdate(&self, hash: KeyHash, key: &[u8], version: u64) -> Option<Replacement> {
        let Some(version_of) = self.settings.version_of.filter(|_| self.is_here()) else {
            self.remove(hash);
            return None;
        };
        self.with_shard_of(hash, |shard, context| {
            // Earlier bulk invalidations are checked against the entry here. Later ones are checked
            // against the ticket in `push`.
            let bulk = self.fence.block_bulk();
            let seq = self.fence.advance();
            self.fence.stamp(hash, seq);
            shard.counts.pushed += 1;
            let current = shard.get(context, hash.0, key);
            let current = current.filter(|&node| !self.is_expired(node) && !bulk.covers(node));
            drop(bulk);
            let ordering = current.map(|node| version_of(node.value()).cmp(&version));
            let is_blind = self.settings.bugs().pushes_blind;
            let ordering = ordering.map(|is| if is_blind { Less } else { is });
            if ordering == Some(Greater) {
                return None;
            }
            // The new value might have the same tags, and one of them may be invalidated before it
            // arrives.
            let older = current.filter(|node| ordering == Some(Less) && node.tags().is_empty());
            // The new value does not inherit a placeholder expiry, because it may be local.
            let inherit = |tick| if tick == Tick::DISTANT { Tick::NEVER } else { tick };
            let replacement = older.map(|node| Replacement {
                ticket: Ticket { seq: seq.0, started_at: 0 }.unattached().written(),
                filled_at: node.filled_at(),
                expires: inherit(node.expires()),
                expires_max: inherit(node.expires_max()),
                policy: node.policy(),
            });
            shard.remove(context, hash.0);
            replacement
        })
    }

    /// Stores a pushed value, unless the key has since been invalidated or given another value.
    ///
    /// # Errors
    /// Returns [`NotStored`] if the value was rejected. The cache is unchanged.
    pub fn push(
        &self,
        replacement: Replacement,
        hash: KeyHash,
        key: &[u8],
        value: V,
    ) -> Result<(), NotStored> {
        let Replacement { ticket, filled_at, expires, expires_max, policy } = replacement;
        let mut incoming = Incoming::new(value, &self.garbage);
        let weight = self.weigh(key, &mut incoming)?;
        self.note_usage(Usage::Unattached);
        let fence_seq = ticket.seq;
        let header =
            Header { hash: hash.0, fence_seq, filled_at, expires, expires_max, weight, policy };
        self.charge(weight);
        let node = OwnedNode::new(self.mark_for_observation(header), &[], key, incoming.take());
        let stored = self.with_shard_of(hash, |shard, context| {
            // A value that was loaded or written in the meantime is at least as new.
            let current = shard.get(context, hash.0, key);
            if current.is_some_and(|current| !self.is_dead(current))
                || self.fence.overtaken(hash, ticket)
                || self.fence.covers(key, &[], ticket)
            {
                return Err(node);
            }
            shard.counts.replaced += 1;
            self.count_origin(ticket);
            shard.put(context, node);
            Ok(())
        });
        self.finish_insertion(hash);
        stored.map_err(|node| self.reject_overtaken(node, weight))
    }
}
