//! Push updates: values that arrive with another peer's invalidation and replace an older value.
//!
//! Each pushed value has a source version, which increases monotonically per key. A cached value
//! with a lower version is replaced and one with a higher version stays, so arrival order does not
//! matter. If the key is not cached, nothing is stored, because the key may have been deleted
//! since. The new value inherits the expiry of the value it replaces, which is safe because it was
//! current more recently.

use std::cmp::Ordering::{Greater, Less};

use weft_proto::id::KeyHash;

use super::Store;
use super::ownership::Given;
use crate::clock::Tick;
use crate::error::NotStored;
use crate::fence::Ticket;
use crate::raw::{Fresh, Header};

/// Permission to store a pushed value in place of the older value that was removed.
#[derive(Clone, Copy, Debug)]
#[must_use = "the older value was removed; pass this to `Store::push` to store the new one"]
pub struct Replacement {
    ticket: Ticket,
    filled: Tick,
    expires: Tick,
    until: Tick,
    policy: u8,
}

impl<V: Send + Sync + 'static> Store<V> {
    /// Invalidates a key whose new value has the given source version.
    ///
    /// A newer cached value stays, and any other is removed. Returns a [`Replacement`] if the
    /// removed value was older and had no tags. Without
    /// [`version_of`](crate::Settings::version_of), the entry is always removed.
    pub fn outdate(&self, hash: KeyHash, key: &[u8], version: u64) -> Option<Replacement> {
        let Some(version_of) = self.settings.version_of.filter(|_| self.is_here()) else {
            self.remove(hash);
            return None;
        };
        self.change(hash, |shard, context, first| {
            // Earlier bulk invalidations are checked against the entry here. Later ones are checked
            // against the ticket in `push`.
            let others = self.fence.hold_off();
            let mark = self.fence.advance();
            self.fence.stamp(hash, mark);
            shard.counts.pushed += 1;
            let held = shard.held(context, first, hash.0, key);
            let held = held.filter(|&node| !self.is_over(node) && !others.covers(node));
            drop(others);
            let compared = held.map(|node| version_of(node.value()).cmp(&version));
            #[cfg(feature = "planted")]
            let compared = compared.map(|is| if self.settings.pushes_blind { Less } else { is });
            if compared == Some(Greater) {
                return None;
            }
            // The new value might have the same tags, and one of them may be invalidated before it
            // arrives.
            let older = held.filter(|node| compared == Some(Less) && node.tags().is_empty());
            let replacement = older.map(|node| Replacement {
                ticket: Ticket { n0: mark.0, began: 0 },
                filled: node.filled(),
                expires: node.expires(),
                until: node.until(),
                policy: node.policy(),
            });
            shard.remove(context, first, hash.0);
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
        let Replacement { ticket, filled, expires, until, policy } = replacement;
        let mut given = Given::new(value, &self.garbage);
        let weight = self.weigh(key, &mut given)?;
        let born = ticket.n0;
        let header = Header { hash: hash.0, born, filled, expires, until, weight, policy };
        let node = Fresh::new(header, &[], key, given.take());
        let (stored, _freed) = self.change(hash, |shard, context, first| {
            // A value that was loaded or written in the meantime is at least as new.
            let held = shard.held(context, first, hash.0, key);
            if held.is_some_and(|held| !self.is_dead(held))
                || self.fence.overtaken(hash, ticket)
                || self.fence.covers(key, &[], ticket)
            {
                return (Err(node), None);
            }
            shard.counts.replaced += 1;
            shard.put(context, first, node);
            (Ok(()), Some(shard.free_some(context)))
        });
        self.shed_weight(self.shard_of(hash));
        stored.map_err(|node| self.overtook(node, weight))
    }
}
