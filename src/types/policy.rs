//! Per-key policies: overrides of a cache's settings, selected by glob pattern.
//!
//! The most specific matching pattern wins. The cache's own settings apply to all other keys, and
//! to any setting that the policy leaves unset.

use std::mem;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use thiserror::Error;
use weft_cache::sync::Home;
use weft_cache::{AdaptiveTtl, DynamicTtl, HotTtl, InvalidPattern, KeyPolicy, Pattern, Times};

use super::tier::Tier;

/// The maximum number of policies per cache.
pub(super) const POLICIES_MAX: usize = 255;

/// Overrides of a cache's settings for the keys that match a pattern.
///
/// Install a policy with [`CacheBuilder::policy`](crate::CacheBuilder::policy) or
/// [`Cache::set_policies`](crate::Cache::set_policies). Anything that it leaves unset is taken from
/// the cache's setting of the same name. As an exception, a policy that sets a time to live, a time
/// to idle or a growth factor inherits neither `dynamic_ttl` nor `hot_ttl`.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
#[must_use = "a policy has no effect unless it is passed to a cache"]
pub struct Policy {
    ttl: Option<Duration>,
    growth: Option<(f32, Duration)>,
    adaptive: Option<AdaptiveTtl>,
    idle: Option<Duration>,
    jitter: Option<f32>,
    grace: Option<Duration>,
    pub(super) refresh_ahead: Option<f32>,
    pub(crate) soft_timeout: Option<Duration>,
    pub(crate) retry_after: Option<Duration>,
    pub(crate) is_local: bool,
    pub(crate) tier: Option<Tier>,
}

impl Policy {
    /// Creates a policy that overrides nothing.
    pub const fn new() -> Self {
        Self {
            ttl: None,
            growth: None,
            adaptive: None,
            idle: None,
            jitter: None,
            grace: None,
            refresh_ahead: None,
            soft_timeout: None,
            retry_after: None,
            is_local: false,
            tier: None,
        }
    }

    /// Overrides [`CacheBuilder::time_to_live`](crate::CacheBuilder::time_to_live).
    pub const fn time_to_live(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Overrides [`CacheBuilder::time_to_live_grows`](crate::CacheBuilder::time_to_live_grows).
    pub const fn time_to_live_grows(mut self, factor: f32, max: Duration) -> Self {
        self.growth = Some((factor, max));
        self
    }

    /// Overrides [`CacheBuilder::dynamic_ttl`](crate::CacheBuilder::dynamic_ttl), and the cache's
    /// other settings that let reads extend a lifetime. Replaces an earlier
    /// [`hot_ttl`](Self::hot_ttl).
    pub const fn dynamic_ttl(mut self, dynamic: DynamicTtl) -> Self {
        self.adaptive = Some(AdaptiveTtl::Dynamic(dynamic));
        self
    }

    /// Overrides [`CacheBuilder::hot_ttl`](crate::CacheBuilder::hot_ttl), and the cache's other
    /// settings that let reads extend a lifetime. Replaces an earlier
    /// [`dynamic_ttl`](Self::dynamic_ttl).
    pub const fn hot_ttl(mut self, hot: HotTtl) -> Self {
        self.adaptive = Some(AdaptiveTtl::Hot(hot));
        self
    }

    /// Overrides [`CacheBuilder::time_to_idle`](crate::CacheBuilder::time_to_idle).
    pub const fn time_to_idle(mut self, idle: Duration) -> Self {
        self.idle = Some(idle);
        self
    }

    /// Overrides [`CacheBuilder::jitter`](crate::CacheBuilder::jitter).
    pub const fn jitter(mut self, fraction: f32) -> Self {
        self.jitter = Some(fraction);
        self
    }

    /// Overrides [`CacheBuilder::grace`](crate::CacheBuilder::grace).
    ///
    /// [`Duration::ZERO`] disables the grace period for these keys.
    pub const fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Overrides [`LoadingBuilder::refresh_ahead`](crate::loading::LoadingBuilder::refresh_ahead).
    pub const fn refresh_ahead(mut self, fraction: f32) -> Self {
        self.refresh_ahead = Some(fraction);
        self
    }

    /// Overrides [`LoadingBuilder::soft_timeout`](crate::loading::LoadingBuilder::soft_timeout).
    ///
    /// Fetches of several keys at once always use the cache's soft timeout.
    pub const fn soft_timeout(mut self, timeout: Duration) -> Self {
        self.soft_timeout = Some(timeout);
        self
    }

    /// Overrides [`LoadingBuilder::retry_after`](crate::loading::LoadingBuilder::retry_after).
    pub const fn retry_after(mut self, time: Duration) -> Self {
        self.retry_after = Some(time);
        self
    }

    /// Stops single-key writes and invalidations of these keys from being published to other peers.
    ///
    /// Other peers' invalidations still apply to these keys. Group writes, invalidations by tag,
    /// prefix or pattern, and invalidations that have targets or wait for acknowledgements are
    /// always published.
    pub const fn local(mut self) -> Self {
        self.is_local = true;
        self
    }

    /// Overrides [`CacheBuilder::tier`](crate::CacheBuilder::tier).
    pub const fn tier(mut self, tier: Tier) -> Self {
        self.tier = Some(tier);
        self
    }

    fn check(&self, pattern: &[u8], cache_ttl: Option<Duration>) -> Result<(), PolicyError> {
        let is_fraction = |value: Option<f32>| value.is_none_or(|part| (0.0..=1.0).contains(&part));
        let grows = self.growth.is_none_or(|(factor, _)| factor > 1.0 && factor.is_finite());
        let what = match () {
            () if !is_fraction(self.jitter) => "jitter must be between 0 and 1",
            () if !is_fraction(self.refresh_ahead) => "refresh_ahead must be between 0 and 1",
            () if !grows => "the time_to_live_grows factor must be finite and greater than 1",
            () => {
                let (base, extends) = (self.ttl.or(cache_ttl), self.extends_on_hit());
                match self.adaptive.map(|adaptive| adaptive.check(base, extends)) {
                    Some(Err(what)) => what,
                    _ => return Ok(()),
                }
            }
        };
        Err(PolicyError::OutOfRange { pattern: String::from_utf8_lossy(pattern).into(), what })
    }

    const fn extends_on_hit(&self) -> bool {
        self.idle.is_some() || self.growth.is_some()
    }

    /// Returns the adaptive time to live of the policy's keys, given that of the cache.
    pub(crate) fn adaptive_ttl(&self, of_cache: Option<AdaptiveTtl>) -> Option<AdaptiveTtl> {
        let inherited = of_cache.filter(|_| self.ttl.is_none() && !self.extends_on_hit());
        self.adaptive.or(inherited)
    }

    pub(crate) fn times(&self) -> Times {
        let Self { idle, grace, refresh_ahead, .. } = *self;
        Times { idle, grace, growth: self.growth.map(|(factor, _)| factor), refresh_ahead }
    }
}

/// An error returned when a set of policies is invalid. No policy was changed.
#[derive(Clone, Debug, PartialEq, Error)]
#[non_exhaustive]
pub enum PolicyError {
    /// A pattern is invalid.
    #[error("invalid policy pattern {pattern:?}: {error}")]
    Pattern {
        /// The invalid pattern.
        pattern: String,
        /// The reason why it is invalid.
        error: InvalidPattern,
    },
    /// Two policies have the same pattern.
    #[error("duplicate policy for pattern {pattern:?}; merge the policies into one")]
    Twice {
        /// The duplicated pattern.
        pattern: String,
    },
    /// There are more than 255 policies.
    #[error("too many policies: {policies}, the limit is 255")]
    TooMany {
        /// The number of policies given.
        policies: usize,
    },
    /// A setting is outside its valid range.
    #[error("invalid policy for {pattern:?}: {what}")]
    OutOfRange {
        /// The policy's pattern.
        pattern: String,
        /// A description of the setting and its valid range.
        what: &'static str,
    },
    /// A policy sets a grace period, but the cache has a
    /// [`max_staleness`](crate::CacheBuilder::max_staleness) and so cannot serve stale values.
    #[error("invalid policy for {pattern:?}: grace cannot be combined with max_staleness")]
    StaleAndBounded {
        /// The policy's pattern.
        pattern: String,
    },
    /// A policy sets [`Tier::Async`] or [`Tier::Auto`], but the cache cannot send values.
    #[error("invalid policy for {pattern:?}: the async and auto tiers need `CacheBuilder::push`")]
    NeedsPush {
        /// The policy's pattern.
        pattern: String,
    },
}

/// A policy with its pattern and its ID in the table.
#[derive(Clone, Debug)]
struct Rule {
    text: Box<[u8]>,
    pattern: Pattern,
    id: u8,
    policy: Policy,
}

/// The policies of one cache.
#[derive(Debug)]
pub(crate) struct Rules {
    /// Most specific first. The lock is held briefly, and never while calling other code.
    rules: RwLock<Arc<[Rule]>>,
    /// The last ID assigned to each pattern, least recently used first. Locked before `rules`.
    ids: Mutex<Vec<(Box<[u8]>, u8)>>,
    has_rules: AtomicBool,
    home: Home,
}

impl Default for Rules {
    fn default() -> Self {
        let (rules, ids) = (RwLock::default(), Mutex::default());
        Self { rules, ids, has_rules: AtomicBool::new(false), home: Home::here() }
    }
}

/// Patterns and their policies, as configured.
pub(crate) type PolicyList = Vec<(Box<[u8]>, Policy)>;

impl Rules {
    /// Returns the ID and policy that apply to `key`.
    #[inline]
    pub(crate) fn find(&self, key: &[u8]) -> Option<(u8, Policy)> {
        if self.has_rules.load(Relaxed) { self.search(key) } else { None }
    }

    fn search(&self, key: &[u8]) -> Option<(u8, Policy)> {
        let rules = if self.home.is_here() {
            Arc::clone(&self.rules.read().unwrap_or_else(PoisonError::into_inner))
        } else {
            // Another thread may have held the write lock when the process forked.
            Arc::clone(&*self.rules.try_read().ok()?)
        };
        // A pattern that is too expensive to match does not apply, so the key is still published.
        let rule = rules.iter().find(|rule| rule.pattern.compare(key) == Some(true))?;
        Some((rule.id, rule.policy))
    }

    /// Returns the policy that was set for exactly this pattern.
    pub(crate) fn with_pattern(&self, pattern: &[u8]) -> Option<Policy> {
        let rules = self.rules.read().unwrap_or_else(PoisonError::into_inner);
        rules.iter().find(|rule| *rule.text == *pattern).map(|rule| rule.policy)
    }

    /// Returns the settings with which the table stores `key`.
    #[inline]
    pub(crate) fn key_policy(&self, key: &[u8]) -> KeyPolicy {
        self.find(key).map_or_else(KeyPolicy::default, |(id, policy)| KeyPolicy {
            number: id,
            ttl: policy.ttl,
            ttl_max: policy.growth.map(|(_, max)| max),
            jitter: policy.jitter,
            is_local: policy.is_local,
        })
    }

    /// Replaces all policies. Calls `install` with each affected ID and its new policy.
    pub(crate) fn set(
        &self,
        policies: PolicyList,
        is_bounded: bool,
        cache_ttl: Option<Duration>,
        mut install: impl FnMut(u8, &Policy),
    ) -> Result<(), PolicyError> {
        if policies.len() > POLICIES_MAX {
            return Err(PolicyError::TooMany { policies: policies.len() });
        }
        let mut rules: Vec<Rule> = Vec::new();
        for (text, policy) in policies {
            let pattern_text = || String::from_utf8_lossy(&text).into_owned();
            let pattern = Pattern::new(&text)
                .map_err(|error| PolicyError::Pattern { pattern: pattern_text(), error })?;
            policy.check(&text, cache_ttl)?;
            if is_bounded && policy.grace.is_some() {
                return Err(PolicyError::StaleAndBounded { pattern: pattern_text() });
            }
            if rules.iter().any(|rule| rule.text == text) {
                return Err(PolicyError::Twice { pattern: pattern_text() });
            }
            rules.push(Rule { text, pattern, id: 0, policy });
        }
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.pattern.rank()));
        let mut ids = self.ids.lock().unwrap_or_else(PoisonError::into_inner);
        // Entries store their policy's ID. A pattern therefore keeps its ID, and IDs are reused for
        // other patterns as late as possible.
        let (used, mut unused): (Vec<_>, Vec<_>) = mem::take(&mut *ids)
            .into_iter()
            .partition(|(text, _)| rules.iter().any(|rule| rule.text == *text));
        for rule in &mut rules {
            let before = used.iter().find(|(text, _)| *text == rule.text);
            rule.id = before.map_or(0, |(_, id)| *id);
        }
        let mut next = u8::try_from(used.len() + unused.len()).unwrap_or(u8::MAX);
        for rule in rules.iter_mut().filter(|rule| rule.id == 0) {
            rule.id = match next.checked_add(1) {
                Some(id) => {
                    next = id;
                    id
                }
                None => unused.remove(0).1,
            };
        }
        unused.iter().for_each(|(_, id)| install(*id, &Policy::new()));
        rules.iter().for_each(|rule| install(rule.id, &rule.policy));
        unused.extend(rules.iter().map(|rule| (rule.text.clone(), rule.id)));
        *ids = unused;
        self.has_rules.store(!rules.is_empty(), Relaxed);
        *self.rules.write().unwrap_or_else(PoisonError::into_inner) = rules.into();
        Ok(())
    }
}
