//! Applies a cache's write guard, tiers and strategy to each write.
//!
//! All of this happens when the write begins. A refusal therefore precedes the change of the
//! source, and application code that blocks or panics cannot delay the invalidation of a change.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_cache::sync::contain;
use weft_proto::id::KeyHash;
use weft_proto::wire::note::Priority;

use super::Shared;
use super::confirm::{Confirmation, RegionWait, RegionWaiter, confirmation};
use super::state::CoherenceState;
use super::strategy::{Plan, ReplicationStrategy, WriteFacts};
use super::usage::UsageTable;
use crate::log;
use crate::types::{GroupKey, PolicyError, PolicyList, PublishError, Tier};

/// The default for [`CacheBuilder::immediate_timeout`](crate::CacheBuilder::immediate_timeout),
/// which is that of other waits for acknowledgements.
pub(super) const IMMEDIATE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

pub(super) type WriteGuard = Box<dyn Fn(&[u8], CoherenceState) -> Result<(), String> + Send + Sync>;

/// The callbacks that take part in a cache's writes.
#[derive(Default)]
pub(super) struct Hooks {
    pub(super) strategy: Option<Box<dyn ReplicationStrategy>>,
    pub(super) guard: Option<WriteGuard>,
    pub(super) regions: Option<RegionWaiter>,
}

/// A cache's state for planning writes.
pub(super) struct Tiering {
    /// Whether writes need a plan. It is never cleared, so concurrent changes of the policies
    /// cannot leave it unset.
    is_active: AtomicBool,
    /// `None` if the cache has no callbacks.
    pub(super) hooks: Option<Box<Hooks>>,
    /// Allocated when a key first needs counts.
    pub(super) usage: OnceLock<UsageTable>,
}

impl Tiering {
    pub(super) fn new(hooks: Option<Box<Hooks>>) -> Self {
        Self { is_active: AtomicBool::new(false), hooks, usage: OnceLock::new() }
    }

    /// Returns `true` if writes must be [admitted](Shared::admit).
    #[inline]
    pub(super) fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    fn strategy(&self) -> Option<&dyn ReplicationStrategy> {
        self.hooks.as_ref()?.strategy.as_deref()
    }

    /// Returns the table that counts a key whose configured tier is `tier`.
    fn usage_for(&self, tier: Tier) -> Option<&UsageTable> {
        self.usage.get().filter(|_| tier == Tier::Auto || self.strategy().is_some())
    }
}

/// The decision for a write that was admitted.
pub(super) struct Admitted {
    pub(super) plan: Plan,
    /// Whether the write and the size of its value are recorded for later plans.
    pub(super) is_counted: bool,
}

/// Returns `true` if `tier` has no effect in a cache without a push codec.
pub(super) const fn needs_push(tier: Option<Tier>) -> bool {
    matches!(tier, Some(Tier::Async | Tier::Auto))
}

/// Checks that the cache can honour the tiers of `policies`.
pub(super) fn check_tiers(policies: &PolicyList, can_push: bool) -> Result<(), PolicyError> {
    match policies.iter().find(|(_, policy)| !can_push && needs_push(policy.tier)) {
        Some((pattern, _)) => {
            Err(PolicyError::NeedsPush { pattern: String::from_utf8_lossy(pattern).into() })
        }
        None => Ok(()),
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Starts planning writes and counting reads, if the settings or `policies` require it.
    pub(super) fn activate_tiers(&self, policies: &PolicyList) {
        let (mesh, can_push) = (self.registry.tiers, self.pushes.is_some());
        let tiers = policies.iter().map(|(_, policy)| policy.tier);
        let mut tiers = tiers.chain([self.config.tier.or(mesh.default)]).flatten().peekable();
        if tiers.peek().is_some() || self.tiering.hooks.is_some() || can_push && !mesh.allows_async
        {
            self.tiering.is_active.store(true, Relaxed);
        }
        if self.tiering.strategy().is_some() || can_push && tiers.any(|tier| tier == Tier::Auto) {
            self.tiering.usage.get_or_init(UsageTable::new);
            self.observe_reads();
        }
    }

    /// Returns the tier that the settings give `key`, and the setting that it comes from.
    pub(super) fn configured_tier(&self, key: &[u8]) -> (Tier, &'static str) {
        let policy = self.rules.find(key).and_then(|(_, policy)| policy.tier);
        match (policy, self.config.tier, self.registry.tiers.default) {
            (Some(tier), ..) => (tier, "the key's policy sets this tier"),
            (_, Some(tier), _) => (tier, "the cache sets this tier"),
            (.., Some(tier)) => (tier, "the mesh's default tier"),
            _ if self.pushes.is_some() => (Tier::Async, "the default with a push codec"),
            _ => (Tier::Lazy, "the default without a push codec"),
        }
    }

    /// Plans the next write of `key`. Runs application code.
    pub(super) fn plan(&self, key: &[u8], can_push: bool) -> (WriteFacts, Plan) {
        let (tier, setting) = self.configured_tier(key);
        let usage = self.tiering.usage_for(tier).map(|table| table.get(self.hash(key)));
        let usage = usage.unwrap_or_default();
        let facts = WriteFacts {
            tier,
            state: self.state(key),
            reads: usage.reads.into(),
            writes: u32::from(usage.writes) + 1,
            value_bytes: usage.value_bytes(),
        };
        let plan = match self.tiering.strategy() {
            _ if self.is_unpublished(key) => Plan::new(Tier::Lazy, "the key is local"),
            Some(strategy) => self.ask(strategy, key, &facts),
            None => Plan::new(tier, setting),
        };
        (facts, plan.resolve(&facts, can_push, self.registry.tiers.allows_async))
    }

    fn ask(&self, strategy: &dyn ReplicationStrategy, key: &[u8], facts: &WriteFacts) -> Plan {
        let mut plan = Plan::new(Tier::Lazy, "the strategy panicked");
        if contain(|| plan = strategy.plan(key, facts)).is_err() {
            let namespace = self.namespace.name.as_str().to_owned();
            log::warn!(namespace, "the replication strategy panicked; using the lazy tier");
        }
        plan
    }

    /// Plans a write of `key`, and checks that the mesh and the guard permit it. Runs application
    /// code.
    #[inline(never)]
    pub(super) fn admit(&self, key: &[u8], can_push: bool) -> Result<Box<Admitted>, PublishError> {
        let (facts, plan) = self.plan(key, can_push);
        if !self.registry.tiers.allows(plan.tier) {
            return Err(PublishError::TierDisabled { tier: plan.tier });
        }
        if let Some(guard) = self.tiering.hooks.as_ref().and_then(|hooks| hooks.guard.as_ref()) {
            let mut verdict = Ok(());
            if contain(|| verdict = guard(key, facts.state)).is_err() {
                verdict = Err("the guard panicked".to_owned());
            }
            verdict.map_err(|reason| PublishError::Refused { reason })?;
        }
        Ok(Box::new(Admitted { plan, is_counted: self.tiering.usage_for(facts.tier).is_some() }))
    }

    /// Admits a write of several keys, which waits as long as its most demanding key requires.
    pub(super) fn admit_group(&self, keys: &[GroupKey]) -> Result<Box<Admitted>, PublishError> {
        let plan = Plan::new(Tier::Lazy, "no key of the group is immediate");
        let mut group = Box::new(Admitted { plan, is_counted: false });
        // `None` stands for all peers or regions.
        let stricter = |a: Option<usize>, b: Option<usize>| Some(a?.max(b?));
        for (_, key) in keys {
            let Admitted { mut plan, is_counted } = *self.admit(key, false)?;
            group.is_counted |= is_counted;
            if plan.tier != Tier::Immediate {
                continue;
            }
            if group.plan.tier == Tier::Immediate {
                plan.quorum = stricter(plan.quorum, group.plan.quorum);
                plan.region_quorum = stricter(plan.region_quorum, group.plan.region_quorum);
            }
            group.plan = plan.priority(Priority::Normal);
        }
        Ok(group)
    }

    /// Warns, once in a process, of a write that ends without the wait that its tier promises.
    #[inline]
    pub(super) fn warn_if_immediate(&self, write: Option<&Admitted>) {
        // Relaxed: it publishes no other data.
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        if write.is_some_and(|it| it.plan.tier == Tier::Immediate)
            && !HAS_WARNED.swap(true, Relaxed)
        {
            let namespace = self.namespace.name.to_string();
            crate::log::warn!(
                namespace,
                "`insert` does not wait for the other peers of an immediate write; await `commit`"
            );
        }
    }

    /// Records a write that has ended, for later plans.
    pub(super) fn count_write(&self, write: &Admitted, hash: KeyHash, value_bytes: Option<usize>) {
        if let Some(usage) = self.tiering.usage.get().filter(|_| write.is_counted) {
            usage.record_write(hash, value_bytes);
        }
    }

    /// Returns the wait that `plan` requires after the write of `keys` is published, if any.
    /// `None` in place of the keys stands for a cascade, which may affect any key.
    pub(super) fn confirmation(&self, plan: &Plan, keys: Option<&[&[u8]]>) -> Option<Confirmation> {
        if plan.tier != Tier::Immediate {
            return None;
        }
        let timeout = self.config.immediate_timeout.unwrap_or(IMMEDIATE_TIMEOUT_DEFAULT);
        let waiter = self.tiering.hooks.as_ref().and_then(|hooks| hooks.regions.as_ref());
        let regions = waiter.map(|waiter| {
            let (scopes, namespace) = (&self.registry.scopes, self.namespace.name.as_str());
            let note = match keys {
                Some(keys) => scopes.for_keys(namespace, keys.iter().copied(), None),
                None => scopes.for_one(namespace, None, None),
            };
            let (scope, quorum) = (note.and_then(|note| note.regions.clone()), plan.region_quorum);
            waiter(RegionWait { namespace: namespace.to_owned(), scope, quorum, timeout })
        });
        Some(confirmation(&self.registry, plan, timeout, regions))
    }
}
