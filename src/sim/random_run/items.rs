//! What the caches of a run hold: versions that know when they came, and of which some misbehave as
//! they are dropped.
//!
//! In: versions on their way into a cache, and whatever a cache returns. Out: a finding where that has
//! expired, by the clock of its peer, or hangs on a lease that is over.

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

/// A key that no application uses. Values are dropped by another thread, at any moment; what they do
/// to their cache must not show, or a run could not be played again.
pub(super) const ASIDE: &str = "aside";

/// What a cache holds of a key.
pub(super) type Item = Versioned<Content>;

/// A version of a key. What readers get is a copy, which behaves.
#[derive(Debug)]
pub(super) struct Content {
    version: u32,
    /// When it was given to the cache, by its peer's clock.
    since: Instant,
    on_drop: OnDrop,
}

/// What an item does as it is dropped.
#[derive(Debug)]
enum OnDrop {
    Nothing,
    Panics,
    UsesCache(Weak<Cache<Item>>),
}

impl Content {
    const fn new(version: u32, since: Instant) -> Self {
        Self { version, since, on_drop: OnDrop::Nothing }
    }

    pub(super) const fn version(&self) -> u32 {
        self.version
    }
}

impl Clone for Content {
    fn clone(&self) -> Self {
        Self::new(self.version, self.since)
    }
}

impl Drop for Content {
    fn drop(&mut self) {
        match &self.on_drop {
            OnDrop::Nothing => {}
            // As a panic, but that nobody prints it.
            OnDrop::Panics => resume_unwind(Box::new("a value panicked as it was dropped")),
            OnDrop::UsesCache(cache) => {
                if let Some(cache) = cache.upgrade() {
                    let item = Self::new(self.version, self.since);
                    cache.reserve(ASIDE).fill(Item::new(self.version.into(), item));
                    let _ = cache.invalidate(ASIDE).try_now();
                }
            }
        }
    }
}

/// How they travel to a peer with this clock.
pub(super) struct Contents(pub(super) Arc<SharedClock>);

impl Codec<Content> for Contents {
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

/// The same, with the version that the cache compares.
pub(super) struct Items(pub(super) Arc<SharedClock>);

impl Codec<Item> for Items {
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
    /// A version that a load brings, for the cache and for those who wait for it.
    pub(super) fn item(&self, at: PeerAt, version: u32) -> Item {
        Item::new(version.into(), Content::new(version, self.sim.clock_at(at)))
    }

    /// A version for the cache alone. One in four panics as it is dropped, and one uses its cache.
    pub(super) fn unruly_item(&self, at: PeerAt, version: u32) -> Item {
        let mut item = self.item(at, version);
        item.value.on_drop = match version % 4 {
            1 => OnDrop::Panics,
            // Who misses a key asks no other peer while anything is being dropped here, which would show.
            2 if !self.plan.loads_once => OnDrop::UsesCache(Arc::downgrade(&self.caches[at.0])),
            _ => OnDrop::Nothing,
        };
        item
    }

    /// An application asks its cache for a key.
    pub(super) fn look_up(&mut self, at: PeerAt, key: u32) -> Option<u32> {
        let found = self.caches[at.0].get(&self.spelt[key as usize]);
        self.returned(at, key, found)
    }

    /// An application that takes stale values asks its cache for a key, and loads nothing.
    pub(super) fn look_up_stale(&mut self, at: PeerAt, key: u32) {
        let nothing = pending::<Result<Item, Infallible>>;
        let asked = self.caches[at.0].get_or_load_stale(&self.spelt[key as usize], nothing);
        match asked.now_or_never() {
            None => drop(self.returned(at, key, None)),
            Some(Err(error)) => unreachable!("invariant: no load fails: {error}"),
            Some(Ok(Loaded { value, stale: Some(_) })) => {
                self.judge.shown(&self.sim, at, key, value.value.version);
            }
            Some(Ok(Loaded { value, .. })) => {
                if let Some(version) = self.returned(at, key, Some(value)) {
                    self.judge.hit(&self.sim, at, key, version);
                }
            }
        }
    }

    /// A cache was asked for a key, and returned this: the version, which must not have expired.
    pub(super) fn returned(&mut self, at: PeerAt, key: u32, found: Option<Item>) -> Option<u32> {
        let now = self.sim.clock_at(at);
        let asked_before = self.asked_at.insert((at, key), now);
        let Content { version, since, .. } = found.as_ref()?.value;
        let age = now.saturating_since(since);
        let idle = now.saturating_since(asked_before.map_or(since, |asked| asked.max(since)));
        let plan = &self.plan;
        if plan.time_to_live.is_some_and(|most| age > most)
            || plan.time_to_idle.is_some_and(|most| idle > most)
        {
            let (text, live, most) =
                (&self.spelt[key as usize], plan.time_to_live, plan.time_to_idle);
            let text = format!(
                "{at:?} served {text} at age {age:?}, idle for {idle:?}; the limits are {live:?} and {most:?}"
            );
            self.judge.find(&self.sim, &text);
        }
        self.check_leases(at, key, since);
        Some(version)
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::super::{NAMESPACE, Plan};
    use super::*;

    fn run() -> Run {
        Run::with(Plan { keys: 256, ..Plan::new(1) }, Default::default())
    }

    #[test]
    fn items_misbehave_as_they_are_dropped_and_their_copies_do_not() {
        let run = run();
        let at = PeerAt(0);
        let drops = |item| catch_unwind(AssertUnwindSafe(|| drop::<Item>(item)));
        assert!(drops(run.unruly_item(at, 1)).is_err());
        let fills = || run.sim.cache::<Item>(at, NAMESPACE).stats().fills;
        assert!(drops(run.unruly_item(at, 2)).is_ok());
        assert_eq!(fills(), 1, "it has used its cache");
        for version in 0..4 {
            let item = run.unruly_item(at, version);
            assert!(drops(item.clone()).is_ok());
            let _ = drops(item);
        }
        assert_eq!(fills(), 2);
    }

    #[test]
    fn no_item_changes_a_cache_that_asks_others() {
        let run = Run::with(Plan { loads_once: true, ..Plan::new(1) }, Default::default());
        drop(run.unruly_item(PeerAt(0), 2));
        assert_eq!(run.sim.cache::<Item>(PeerAt(0), NAMESPACE).stats().fills, 0);
    }

    #[test]
    fn what_items_do_to_their_cache_overtakes_no_load_of_a_run() {
        let run = run();
        let at = PeerAt(0);
        for key in &run.spelt {
            let load = run.caches[at.0].reserve(key);
            let _ = catch_unwind(AssertUnwindSafe(|| drop(run.unruly_item(at, 2))));
            assert!(load.fill(run.item(at, 0)), "{key}");
        }
    }
}
