//! Replication strategies: the inputs and the result of the decision made for each write.

use std::borrow::Cow;

use weft_proto::wire::note::Priority;

use super::state::CoherenceState;
use crate::types::Tier;

/// [`Tier::Auto`] pushes values below this size, which fit in one packet with their key.
const AUTO_VALUE_BYTES: usize = 1_024;
/// [`Tier::Auto`] pushes at this many reads per write. A pushed value is then very likely to be
/// read on each peer before it changes again, even if reads are spread unevenly.
const AUTO_READS_PER_WRITE: u32 = 10;

/// Chooses how each write of a cache reaches the other peers.
///
/// Install one with [`CacheBuilder::strategy`](crate::CacheBuilder::strategy). Closures with the
/// signature of [`plan`](Self::plan) implement this trait. A strategy cannot suppress an
/// invalidation or change which regions receive it; [scopes](crate::invalidation::Scope) decide that.
///
/// # Examples
///
/// ```
/// use weft::{Plan, Priority, ReplicationStrategy, Tier, WriteFacts};
///
/// struct RevocationsFirst;
///
/// impl ReplicationStrategy for RevocationsFirst {
///     fn plan(&self, key: &[u8], facts: &WriteFacts) -> Plan {
///         if key.ends_with(b"/revoked") {
///             Plan::new(Tier::Immediate, "revocations must not lag").priority(Priority::High)
///         } else {
///             Plan::new(facts.tier, "not a revocation")
///         }
///     }
/// }
/// ```
pub trait ReplicationStrategy: Send + Sync + 'static {
    /// Returns the plan for a write of `key`.
    ///
    /// This runs on the writer's thread when the write begins, before the source changes, and in
    /// [`Cache::explain`](crate::Cache::explain). No lock or queue slot is held, so blocking delays
    /// only that caller. If it panics, the write uses [`Tier::Lazy`] and a warning is logged.
    fn plan(&self, key: &[u8], facts: &WriteFacts) -> Plan;
}

impl<F: Fn(&[u8], &WriteFacts) -> Plan + Send + Sync + 'static> ReplicationStrategy for F {
    fn plan(&self, key: &[u8], facts: &WriteFacts) -> Plan {
        self(key, facts)
    }
}

/// The inputs from which a write's [`Plan`] is chosen.
///
/// The counts cover this peer only, and are kept only for keys that use [`Tier::Auto`] or a
/// [`ReplicationStrategy`]. They are estimates: a cache tracks up to 16,384 keys, and a key that
/// loses its place to another starts again from zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteFacts {
    /// The tier that the key's policy, the cache or the mesh configures.
    pub tier: Tier,
    /// The key's state in this cache.
    pub state: CoherenceState,
    /// The number of recent reads, both hits and misses, up to 255.
    pub reads: u32,
    /// The number of recent writes, including the one being planned. When it reaches 8, both counts
    /// are halved, so their ratio follows the workload.
    pub writes: u32,
    /// The encoded size of the last value written, up to 65,534. `None` if no value has been
    /// encoded for a [push](crate::CacheBuilder::push).
    pub value_bytes: Option<usize>,
}

/// How one write reaches the other peers, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub struct Plan {
    /// The tier. A strategy may return [`Tier::Auto`], which is resolved before the plan is used.
    pub tier: Tier,
    /// The explanation, for [`Cache::explain`](crate::Cache::explain) and traces.
    pub reason: Cow<'static, str>,
    /// See [`priority`](Self::priority()).
    pub priority: Priority,
    /// See [`quorum`](Self::quorum()).
    pub quorum: Option<usize>,
    /// See [`region_quorum`](Self::region_quorum()).
    pub region_quorum: Option<usize>,
    /// See [`push_below`](Self::push_below()).
    pub push_below: Option<usize>,
}

impl Plan {
    /// Creates a plan with normal priority, no quorum and no size limit of its own.
    pub fn new(tier: Tier, reason: impl Into<Cow<'static, str>>) -> Self {
        Self {
            tier,
            reason: reason.into(),
            priority: Priority::Normal,
            quorum: None,
            region_quorum: None,
            push_below: None,
        }
    }

    /// Sets the record's [priority](crate::Invalidate::priority) in the publish queue.
    ///
    /// A write still needs a slot in the normal queue to begin. It uses that slot if the
    /// high-priority queue is full when it ends. Group writes always have normal priority.
    pub const fn priority(mut self, priority: Priority) -> Self {
        self.priority = priority;
        self
    }

    /// Makes an [immediate](Tier::Immediate) write wait for `peers` other peers of its region,
    /// instead of for all that are live.
    ///
    /// With fewer live peers, the write takes effect and fails with `Unconfirmed`.
    pub const fn quorum(mut self, peers: usize) -> Self {
        self.quorum = Some(peers);
        self
    }

    /// Makes an [immediate](Tier::Immediate) write wait for `regions` other regions, instead of for
    /// all in its scope. It applies to caches built with `CacheBuilder::immediate_across`.
    pub const fn region_quorum(mut self, regions: usize) -> Self {
        self.region_quorum = Some(regions);
        self
    }

    /// Sends an invalidation instead of the value if its encoding has `bytes` or more.
    ///
    /// A plan is made before the new value exists, so this is how it depends on that value's size.
    pub const fn push_below(mut self, bytes: usize) -> Self {
        self.push_below = Some(bytes);
        self
    }

    /// Returns `true` if a value with an encoding of `bytes` is sent to other peers.
    pub(super) fn pushes(&self, bytes: usize) -> bool {
        self.tier != Tier::Lazy && self.push_below.is_none_or(|limit| bytes < limit)
    }

    /// Replaces [`Tier::Auto`] with the tier that it chooses, and [`Tier::Async`] with
    /// [`Tier::Lazy`] if the write cannot carry a value.
    pub(super) fn resolve(self, facts: &WriteFacts, can_push: bool, allows_async: bool) -> Self {
        let reason = match self.tier {
            Tier::Immediate | Tier::Lazy => return self,
            _ if !can_push => "the value cannot be pushed without a push codec or in a group write",
            Tier::Async => return self,
            _ if !allows_async => "auto: the mesh disables async replication",
            _ if facts.value_bytes.is_some_and(|bytes| bytes >= AUTO_VALUE_BYTES) => {
                "auto: the last value was 1 KiB or larger"
            }
            _ if facts.reads < AUTO_READS_PER_WRITE * facts.writes => {
                "auto: fewer than 10 reads per write"
            }
            Tier::Auto => {
                let limit = self.push_below.unwrap_or(usize::MAX).min(AUTO_VALUE_BYTES);
                let reason = "auto: at least 10 reads per write".into();
                return Self { tier: Tier::Async, reason, ..self.push_below(limit) };
            }
        };
        Self { tier: Tier::Lazy, reason: reason.into(), ..self }
    }
}
