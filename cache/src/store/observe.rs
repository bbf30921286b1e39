//! The slow path of hits in stores that count federation hits or adapt times to live.
//!
//! Every hit tests whether its entry has an expiry, and only those that do test whether the store
//! has work to do on a hit. Both features hide behind these two tests, so other stores pay nothing.
//! An entry from another region is given a placeholder expiry if it has none.

use super::Store;
use crate::adaptive::{AdaptiveTtl, AdaptiveTtls, Adjustment};
use crate::clock::Tick;
use crate::fence::is_from_other_region;
use crate::raw::{Header, NodeRef};
use crate::sync::atomic::Ordering::Release;
use crate::sync::pin;

impl<V: Send + Sync + 'static> Store<V> {
    /// Sets or removes the adaptive time to live of policy `number`, which overrides its time to
    /// idle and its growth factor. The first setting allocates the history table.
    pub fn set_adaptive_ttl(&self, number: u8, setting: Option<AdaptiveTtl>) {
        if setting.is_some() {
            self.adaptive.get_or_init(|| AdaptiveTtls::new(self.capacity()));
            self.policies.observe_hits();
        }
        if let Some(adaptive) = self.adaptive.get() {
            adaptive.set(number, setting);
        }
    }

    /// Returns the adaptive state, if policy `number` has an adaptive time to live.
    #[inline]
    pub(super) fn adaptive_for(&self, number: u8) -> Option<&AdaptiveTtls> {
        self.adaptive.get().filter(|adaptive| adaptive.get(number).is_some())
    }

    /// Makes hits on a new entry take the slow path, if its value came from another region.
    #[inline]
    pub(super) fn mark_for_observation(&self, mut header: Header) -> Header {
        if is_from_other_region(header.fence_seq) {
            // The node is published with Release after this, so its readers see the flag.
            self.policies.observe_hits();
            if header.expires == Tick::NEVER {
                (header.expires, header.expires_max) = (Tick::DISTANT, Tick::DISTANT);
            }
        }
        header
    }

    /// Handles a lookup that found an unexpired entry. `is_counted` is `false` for a peek.
    #[cold]
    #[inline(never)]
    pub(super) fn observe_lookup(
        &self,
        node: NodeRef<'_, V>,
        expires: Tick,
        now: Tick,
        is_counted: bool,
    ) {
        if self.adaptive_for(node.policy()).is_none() {
            self.extend_expiry(node, expires, now);
        }
        // The caller makes these two checks later, and reports a miss if one fails.
        if is_counted
            && (self.adaptive.get().is_some() || is_from_other_region(node.fence_seq()))
            && !self.fence.is_dead(node)
            && self.is_fresh_enough(node, self.oldest_allowed())
        {
            self.observe_hit(node, now);
        }
    }

    /// Counts a federation hit, and adapts the entry's expiry.
    pub(super) fn observe_hit(&self, node: NodeRef<'_, V>, now: Tick) {
        if is_from_other_region(node.fence_seq()) {
            self.counters.record_federation_hit(&pin());
        }
        let Some(adaptive) = self.adaptive.get() else { return };
        let (start, expires, limit) = (node.filled_at(), node.expires(), node.expires_max());
        // An adaptive entry always expires before its limit. One with a fixed expiry does not.
        if expires >= limit || limit == Tick::NEVER || expires == Tick::STALE {
            return;
        }
        // Lifetimes are fractions of the longest one, which preserves the entry's jitter.
        let longest = f64::from((limit.0 - 1).saturating_sub(start.0).max(1));
        let current = (f64::from(expires.0.saturating_sub(start.0)) / longest).min(1.0);
        let at = |fraction: f64| {
            // The cast rounds down by less than a tick.
            let lifetime = ((longest * fraction) as u32).max(1);
            Tick(start.0.saturating_add(lifetime).min(limit.0 - 1))
        };
        let adjusted = match adaptive.record_hit((node.hash(), node.policy()), current, now) {
            Adjustment::Keep => expires,
            Adjustment::AtLeast(fraction) => at(fraction).max(expires),
            Adjustment::AtMost(fraction) => at(fraction).min(expires),
        };
        if adjusted != expires {
            node.change_expiry(expires, adjusted);
        }
        if adjusted < expires {
            // Pairs with the Acquire in `sweep_due`, so that the sweep sees the new expiry.
            self.is_expiry_advanced.swap(true, Release);
        }
    }

    /// Records the load of a key, before its entry is created.
    #[inline]
    pub(crate) fn observe_load(&self, hash: u64, key: &[u8]) {
        let Some(adaptive) = self.adaptive.get() else { return };
        let policy = self.policy_of(key);
        let base = policy.ttl.or(self.settings.ttl);
        adaptive.record_load((hash, policy.number), base, Tick::at(self.clock.nanos()));
    }

    /// Returns the size of the history table, or 0 if there is none.
    #[cfg(all(test, not(feature = "interleaved")))]
    pub(crate) fn history_bytes(&self) -> usize {
        self.adaptive.get().map_or(0, AdaptiveTtls::history_bytes)
    }
}
