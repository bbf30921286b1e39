//! Comparison of settings when a namespace is opened again.
//!
//! All handles of a namespace share one cache, so a later builder cannot change its settings. A
//! setting that the builder leaves unset is inherited. One that it sets must match.

use std::any::TypeId;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::Duration;

use weft_cache::{AdaptiveTtl, DefaultTtl};

use super::tiering::IMMEDIATE_TIMEOUT_DEFAULT;
use crate::bugs::StalenessBug;
use crate::registry::{REPEAT_SLOT, Registry, Repeats};
use crate::types::{CacheError, PolicyList, Rules, Tier};

/// Longer delays would overflow the queue of repeats at modest write rates.
const REPEAT_AFTER_MAX: Duration = Duration::from_secs(60);

/// Five minutes, as in Python and Node.js. The jitter spreads the reloads that follow a warm-up.
const TTL_DEFAULT: DefaultTtl = DefaultTtl { nanos: 300_000_000_000, jitter: 0.1 };

/// The comparable settings of a cache. `None` means unset.
#[derive(Clone, Debug, Default)]
pub(crate) struct Config {
    pub(super) capacity: Option<usize>,
    pub(super) max_weight: Option<u64>,
    /// The listener's type. Closures cannot be compared, but each has its own type.
    pub(super) on_removal: Option<TypeId>,
    pub(super) drop_inline: Option<bool>,
    pub(super) ttl: Option<Duration>,
    pub(super) idle: Option<Duration>,
    pub(super) growth: Option<(f32, Duration)>,
    pub(super) adaptive: Option<AdaptiveTtl>,
    pub(super) jitter: Option<f32>,
    pub(crate) max_staleness: Option<Duration>,
    /// The other regions that the staleness bound covers, sorted.
    pub(super) staleness_regions: Option<Vec<String>>,
    pub(super) repeat_after: Option<Duration>,
    pub(super) write_intents: Option<bool>,
    pub(super) keeps_stale: Option<bool>,
    pub(super) grace: Option<Duration>,
    pub(crate) load_timeout: Option<Duration>,
    pub(super) full_keys: Option<bool>,
    /// The name of the codec for pushed values.
    pub(super) push: Option<String>,
    pub(super) tier: Option<Tier>,
    pub(super) immediate_timeout: Option<Duration>,
    /// Set if immediate writes wait for other regions.
    pub(super) immediate_across: Option<bool>,
    pub(super) strategy: Option<TypeId>,
    pub(super) write_guard: Option<TypeId>,
    pub(super) trace_reads: Option<bool>,
    /// The name of the digest function.
    pub(super) audit: Option<String>,
    pub(super) policies: PolicyList,
    /// Set if the cache holds the decoded values of a replicated namespace.
    pub(super) replica: Option<ReplicaConfig>,
}

/// The comparable settings of a replicated namespace. `None` means unset.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaConfig {
    pub(crate) history: Option<(usize, usize)>,
    pub(crate) restore: Option<PathBuf>,
}

impl Config {
    /// Fills in the settings that have a default value, so that requesting the default matches.
    pub(super) fn with_defaults(mut self, capacity: usize) -> Self {
        self.capacity.get_or_insert(capacity);
        self.drop_inline.get_or_insert(false);
        self.jitter.get_or_insert(0.0);
        self.keeps_stale.get_or_insert(false);
        self.full_keys.get_or_insert(false);
        self.immediate_timeout.get_or_insert(IMMEDIATE_TIMEOUT_DEFAULT);
        self.trace_reads.get_or_insert(false);
        self.write_intents.get_or_insert(true);
        self
    }

    /// Returns the queue for the cache's repeats. The default applies only to a cache that `is_shared`
    /// with other peers, and whose values come from a source outside the mesh.
    pub(super) fn repeats(&self, is_shared: bool) -> Option<Repeats> {
        let is_needed = match self.repeat_after {
            Some(delay) => !delay.is_zero(),
            None => {
                is_shared && self.replica.is_none() && !StalenessBug::NoDefaultRepeat.is_injected()
            }
        };
        is_needed.then(|| Repeats::new(self.repeat_after))
    }

    /// Returns the lifetime of the entries for which nothing sets an expiry. A local or replicated
    /// cache has none, because its values may have no other source.
    pub(super) fn default_ttl(&self, is_local: bool) -> Option<DefaultTtl> {
        let applies = self.ttl.is_none() && !is_local && self.replica.is_none();
        let jitter = self.jitter.unwrap_or(TTL_DEFAULT.jitter);
        (applies && !StalenessBug::NeverExpires.is_injected())
            .then_some(DefaultTtl { jitter, ..TTL_DEFAULT })
    }

    /// Validates `repeat_after`.
    pub(super) fn check_repeats(
        &self,
        registry: &Registry,
        is_local: bool,
    ) -> Result<(), CacheError> {
        let reason = match self.repeat_after {
            None | Some(Duration::ZERO) => return Ok(()),
            Some(delay) if !(REPEAT_SLOT..=REPEAT_AFTER_MAX).contains(&delay) => {
                return Err(CacheError::RepeatAfter { delay });
            }
            _ if is_local => "a local cache, which receives no invalidations; remove `local`",
            _ if registry.resumption().is_requested() => {
                "a warm restart, whose entries its first repeat would remove; remove `resume`"
            }
            _ => return Ok(()),
        };
        Err(CacheError::CannotRepeat { reason })
    }

    /// Checks that an open cache, which has this configuration, has every `requested` setting.
    ///
    /// A policy may match either the initial policies or the `current` ones, so that code which
    /// opens a cache repeatedly keeps working after `set_policies`.
    pub(super) fn check(
        &self,
        open: Reopened<'_>,
        requested: &Self,
        current: &Rules,
    ) -> Result<(), CacheError> {
        open.check("replicated", Some(self.replica.is_some()), Some(requested.replica.is_some()))?;
        if let Some((existing, requested)) = self.replica.as_ref().zip(requested.replica.as_ref()) {
            open.check("history", existing.history, requested.history)?;
            open.check("restore", existing.restore.as_ref(), requested.restore.as_ref())?;
        }
        let capacity = if self.replica.is_some() { "ready_values" } else { "capacity" };
        open.check(capacity, self.capacity, requested.capacity)?;
        open.check("max_weight", self.max_weight, requested.max_weight)?;
        open.check("drop_inline", self.drop_inline, requested.drop_inline)?;
        let is_hot = matches!(requested.adaptive, Some(AdaptiveTtl::Hot(_)));
        let adaptive = if is_hot { "hot_ttl" } else { "dynamic_ttl" };
        open.check(adaptive, self.adaptive, requested.adaptive)?;
        open.check("time_to_live", self.ttl, requested.ttl)?;
        open.check("time_to_idle", self.idle, requested.idle)?;
        open.check("time_to_live_grows", self.growth, requested.growth)?;
        open.check("jitter", self.jitter, requested.jitter)?;
        open.check("max_staleness", self.max_staleness, requested.max_staleness)?;
        let regions = (self.staleness_regions.as_ref(), requested.staleness_regions.as_ref());
        open.check("max_staleness_across", regions.0, regions.1)?;
        open.check("stale_while_revalidate", self.keeps_stale, requested.keeps_stale)?;
        open.check("repeat_after", self.repeat_after, requested.repeat_after)?;
        open.check("write_intents", self.write_intents, requested.write_intents)?;
        open.check("grace", self.grace, requested.grace)?;
        open.check("load_timeout", self.load_timeout, requested.load_timeout)?;
        open.check("full_keys", self.full_keys, requested.full_keys)?;
        open.check("push", self.push.as_ref(), requested.push.as_ref())?;
        open.check("audit", self.audit.as_ref(), requested.audit.as_ref())?;
        open.check("tier", self.tier, requested.tier)?;
        open.check("immediate_timeout", self.immediate_timeout, requested.immediate_timeout)?;
        open.check("immediate_across", self.immediate_across, requested.immediate_across)?;
        open.check("trace_reads", self.trace_reads, requested.trace_reads)?;
        for (setting, noun, existing, requested) in [
            ("on_removal", "listener", self.on_removal, requested.on_removal),
            ("strategy", "strategy", self.strategy, requested.strategy),
            ("write_guard", "guard", self.write_guard, requested.write_guard),
        ] {
            if requested.is_some() && requested != existing {
                let existing = existing.map(|_| format!("another {noun}"));
                return Err(open.mismatch(setting, existing, format!("this {noun}")));
            }
        }
        for rule @ (pattern, policy) in &requested.policies {
            let existing = current.with_pattern(pattern);
            if existing != Some(*policy) && !self.policies.contains(rule) {
                let existing = existing.map(|_| "another policy".to_owned());
                let requested = format!("this one for {:?}", String::from_utf8_lossy(pattern));
                return Err(open.mismatch("policy", existing, requested));
            }
        }
        Ok(())
    }
}

/// The name of a namespace that is being opened again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reopened<'a>(pub(crate) &'a str);

impl Reopened<'_> {
    /// Fails if a value was `requested` for `setting` and differs from the `existing` one.
    pub(crate) fn check<T: PartialEq + Debug>(
        self,
        setting: &'static str,
        existing: Option<T>,
        requested: Option<T>,
    ) -> Result<(), CacheError> {
        match requested {
            Some(requested) if existing.as_ref() != Some(&requested) => {
                let existing = existing.map(|value| format!("{value:?}"));
                Err(self.mismatch(setting, existing, format!("{requested:?}")))
            }
            _ => Ok(()),
        }
    }

    fn mismatch(
        self,
        setting: &'static str,
        existing: Option<String>,
        requested: String,
    ) -> CacheError {
        let existing = existing.unwrap_or_else(|| "unset".to_owned());
        CacheError::SettingMismatch { namespace: self.0.to_owned(), setting, existing, requested }
    }
}
