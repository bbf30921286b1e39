//! The cached values of a run, and the expiry checks on them.
//!
//! Each value records when it was cached, so that a hit can be checked against the time to live,
//! the time to idle and its leases, on the peer's own clock. Some values misbehave when dropped.

use std::convert::Infallible;
use std::future::pending;
use std::panic::resume_unwind;
use std::sync::{Arc, Weak};

use futures_util::FutureExt as _;
use weft_proto::time::Instant;

use super::Run;
use crate::cache::{Cache, Loaded, Versioned};
use crate::sim::clock::SharedClock;
use crate::sim::options::PeerAt;
use crate::types::{Codec, CodecError};

/// A key that only destructors use.
///
/// Values are dropped on another thread at an arbitrary time. Their effect on the cache must not be
/// observable, or runs would not be reproducible.
pub(super) const DESTRUCTOR_KEY: &str = "aside";

/// A cached value.
pub(super) type Item = Versioned<Content>;

/// One version of a key. Readers get clones, which do nothing when dropped.
#[derive(Debug)]
pub(super) struct Content {
    version: u32,
    /// When it was passed to the cache, on the peer's clock.
    cached_at: Instant,
    on_drop: OnDrop,
}

/// The behaviour of an item's destructor.
#[derive(Debug)]
enum OnDrop {
    Nothing,
    Panics,
    UsesCache(Weak<Cache<Item>>),
}

impl Content {
    const fn new(version: u32, cached_at: Instant) -> Self {
        Self { version, cached_at, on_drop: OnDrop::Nothing }
    }

    pub(super) const fn version(&self) -> u32 {
        self.version
    }
}

impl Clone for Content {
    fn clone(&self) -> Self {
        Self::new(self.version, self.cached_at)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        match &self.on_drop {
            OnDrop::Nothing => {}
            // Unwinds like a panic, but without printing a message.
            OnDrop::Panics => resume_unwind(Box::new("a value panicked as it was dropped")),
            OnDrop::UsesCache(cache) => {
                if let Some(cache) = cache.upgrade() {
                    let item = Self::new(self.version, self.cached_at);
                    cache.reserve(DESTRUCTOR_KEY).fill(Item::new(self.version.into(), item));
                    let _ = cache.invalidate(DESTRUCTOR_KEY).try_now();
                }
            }
        }
    }
}

/// The codec for pushed values. It timestamps decoded values with the receiving peer's clock.
pub(super) struct ContentCodec(pub(super) Arc<SharedClock>);

impl Codec<Content> for ContentCodec {
    fn name(&self) -> &'static str {
        "contents"
    }

    fn encode(&self, value: &Content) -> Result<Vec<u8>, CodecError> {
        Ok(value.version.to_le_bytes().to_vec())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Content, CodecError> {
        Ok(Content::new(u32::from_le_bytes(bytes.try_into()?), self.0.now().at))
    }
}

/// Like [`ContentCodec`], but decodes an [`Item`] with the version that the cache compares.
pub(super) struct ItemCodec(pub(super) Arc<SharedClock>);

impl Codec<Item> for ItemCodec {
    fn name(&self) -> &'static str {
        "items"
    }

    fn encode(&self, item: &Item) -> Result<Vec<u8>, CodecError> {
        Ok(item.value.version.to_le_bytes().to_vec())
    }

    fn decode(&self, bytes: &[u8]) -> Result<Item, CodecError> {
        let version = u32::from_le_bytes(bytes.try_into()?);
        Ok(Item::new(version.into(), Content::new(version, self.0.now().at)))
    }
}

impl Run {
    /// Creates a well-behaved item, for a load that returns it to callers as well as caching it.
    pub(super) fn item(&self, peer: PeerAt, version: u32) -> Item {
        Item::new(version.into(), Content::new(version, self.sim.clock_at(peer)))
    }

    /// Creates an item that only the cache will own. When dropped, one in four panics and another
    /// calls back into its cache.
    pub(super) fn misbehaving_item(&self, peer: PeerAt, version: u32) -> Item {
        let mut item = self.item(peer, version);
        item.value.on_drop = match version % 4 {
            1 => OnDrop::Panics,
            // A miss is not forwarded to another peer while an invalidation is in progress here, so
            // with single-flight loads the destructor would be observable.
            2 if !self.plan.loads_once => OnDrop::UsesCache(Arc::downgrade(&self.caches[peer.0])),
            _ => OnDrop::Nothing,
        };
        item
    }

    /// Reads a key from a peer's cache and returns its version.
    pub(super) fn get(&mut self, peer: PeerAt, key: u32) -> Option<u32> {
        let found = self.caches[peer.0].get(&self.key_names[key as usize]);
        self.check_expiry(peer, key, found)
    }

    /// Reads a key, accepting a stale value. Never completes a load.
    pub(super) fn get_stale(&mut self, peer: PeerAt, key: u32) {
        let never_loads = pending::<Result<Item, Infallible>>;
        let read =
            self.caches[peer.0].get_or_load_stale(&self.key_names[key as usize], never_loads);
        match read.now_or_never() {
            None => drop(self.check_expiry(peer, key, None)),
            Some(Err(error)) => unreachable!("loads are infallible: {error}"),
            Some(Ok(Loaded { value, stale: Some(_) })) => {
                self.checker.check_stale_hit(&self.sim, peer, key, value.value.version);
            }
            Some(Ok(Loaded { value, .. })) => {
                if let Some(version) = self.check_expiry(peer, key, Some(value)) {
                    self.checker.check_hit(&self.sim, peer, key, version);
                }
            }
        }
    }

    /// Records an access to a key, checks that the result has not expired, and returns its version.
    pub(super) fn check_expiry(
        &mut self,
        peer: PeerAt,
        key: u32,
        found: Option<Item>,
    ) -> Option<u32> {
        let now = self.sim.clock_at(peer);
        let last_access = self.last_access.insert((peer, key), now);
        let Content { version, cached_at, .. } = found.as_ref()?.value;
        let age = now.saturating_since(cached_at);
        let idle =
            now.saturating_since(last_access.map_or(cached_at, |previous| previous.max(cached_at)));
        let plan = &self.plan;
        if plan.time_to_live.is_some_and(|limit| age > limit)
            || plan.time_to_idle.is_some_and(|limit| idle > limit)
        {
            let (text, ttl, tti) =
                (&self.key_names[key as usize], plan.time_to_live, plan.time_to_idle);
            let text = format!(
                "{peer:?} served {text} at age {age:?}, idle for {idle:?}; the limits are {ttl:?} and {tti:?}"
            );
            self.checker.report(&self.sim, &text);
        }
        self.check_leases(peer, key, cached_at);
        Some(version)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::super::{NAMESPACE, Plan};
    use super::*;

    fn run() -> Run {
        Run::new(Plan { keys: 256, ..Plan::new(1) }, Default::default(), Default::default())
    }

    #[test]
    fn items_misbehave_on_drop_but_clones_do_not() {
        let run = run();
        let peer = PeerAt(0);
        let drops = |item| catch_unwind(AssertUnwindSafe(|| drop::<Item>(item)));
        assert!(drops(run.misbehaving_item(peer, 1)).is_err());
        let fills = || run.sim.cache::<Item>(peer, NAMESPACE).stats().fills;
        assert!(drops(run.misbehaving_item(peer, 2)).is_ok());
        assert_eq!(fills(), 1, "destructor should fill the cache");
        for version in 0..4 {
            let item = run.misbehaving_item(peer, version);
            assert!(drops(item.clone()).is_ok());
            let _ = drops(item);
        }
        assert_eq!(fills(), 2);
    }

    #[test]
    fn destructor_does_not_use_cache_with_single_flight() {
        let run = Run::new(
            Plan { loads_once: true, ..Plan::new(1) },
            Default::default(),
            Default::default(),
        );
        drop(run.misbehaving_item(PeerAt(0), 2));
        assert_eq!(run.sim.cache::<Item>(PeerAt(0), NAMESPACE).stats().fills, 0);
    }

    #[test]
    fn destructor_does_not_invalidate_workload_loads() {
        let run = run();
        let peer = PeerAt(0);
        for key in &run.key_names {
            let load = run.caches[peer.0].reserve(key);
            let _ = catch_unwind(AssertUnwindSafe(|| drop(run.misbehaving_item(peer, 2))));
            assert!(load.fill(run.item(peer, 0)), "{key}");
        }
    }
}
