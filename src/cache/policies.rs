//! Changes and looks up the per-key policies of a cache.

use super::Shared;
use super::handle::Cache;
use super::tiering::check_tiers;
use crate::types::{Policy, PolicyError, PolicyList};

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Replaces all of the cache's policies.
    ///
    /// The new policies apply to entries stored and writes begun from now on. If a pattern has a
    /// policy both before and after the call, its grace period, time-to-live growth and
    /// refresh-ahead also apply to existing entries. So does a changed dynamic or hot TTL, but no
    /// entry outlives the maximum that it was stored with. See
    /// [`CacheBuilder::policy`](crate::CacheBuilder::policy).
    ///
    /// # Errors
    ///
    /// Returns a [`PolicyError`] if the policies are invalid. The old policies stay in effect.
    pub fn set_policies<K: AsRef<[u8]>>(
        &self,
        policies: impl IntoIterator<Item = (K, Policy)>,
    ) -> Result<(), PolicyError> {
        let policies = policies.into_iter().map(|(keys, policy)| (keys.as_ref().into(), policy));
        self.shared.set_policies(policies.collect())
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    pub(crate) fn set_policies(&self, policies: PolicyList) -> Result<(), PolicyError> {
        check_tiers(&policies, self.pushes.is_some())?;
        self.activate_tiers(&policies);
        let install = |index, policy: &Policy| {
            self.store.set_times(index, &policy.times());
            self.store.set_adaptive_ttl(index, policy.adaptive_ttl(self.config.adaptive));
        };
        self.rules.set(policies, self.store.is_bounded(), self.config.ttl, install)
    }

    /// Returns `true` if `key` has a local policy, so that single-key writes of it are not
    /// published.
    pub(crate) fn is_local_key(&self, key: &[u8]) -> bool {
        self.rules.find(key).is_some_and(|(_, policy)| policy.is_local)
    }
}
