//! `Cache::describe` against a manual clock and the mesh's scopes.

use std::convert::Infallible;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::*;
use crate::cache::Description;
use crate::{CoherenceState, Policy, Raw, Tier, Versioned};

/// Rounds to seconds, because entries store their times with a resolution of about 20 ms.
fn times(description: &Description) -> [Option<u64>; 2] {
    [description.age, description.expires_in].map(|time| Some(time?.as_secs_f64().round() as u64))
}

#[tokio::test]
async fn describe_follows_an_entry_without_keeping_it_alive() {
    let seconds = Arc::new(AtomicU64::new(0));
    let now = Arc::clone(&seconds);
    let mesh = Mesh::standalone("test").clock(move || Duration::from_secs(now.load(Relaxed)));
    let mesh = mesh.scope("prices a* = us".parse().unwrap()).start().await.unwrap();
    let prices = mesh.cache_builder::<Versioned<u64>>("prices").push(Raw);
    let prices = prices.time_to_idle(Duration::from_secs(60)).grace(Duration::from_secs(60));
    let prices = prices.policy("apple", Policy::new().tier(Tier::Auto)).build().unwrap();
    assert!(prices.reserve("apple").fill(Versioned::new(7, 120)));
    let stats = prices.stats();

    seconds.store(40, Relaxed);
    let apple = prices.describe("apple");
    assert_eq!((apple.state, apple.is_loading), (CoherenceState::Shared, false));
    assert_eq!(times(&apple), [Some(40), Some(20)]);
    assert_eq!((apple.source_version, apple.version, apple.tier), (Some(7), None, Tier::Auto));
    assert_eq!(apple.regions, Some(vec!["us".to_owned()]));
    let pear = prices.describe("pear");
    assert_eq!((pear.state, times(&pear)), (CoherenceState::Invalid, [None; 2]));
    assert_eq!((pear.source_version, pear.regions, pear.tier), (None, None, Tier::Async));
    assert_eq!((prices.stats().hits, prices.stats().misses), (stats.hits, stats.misses));

    seconds.store(70, Relaxed);
    let apple = prices.describe("apple");
    assert_eq!((apple.state, times(&apple)), (CoherenceState::Degraded, [Some(70), None]));
    let mut load =
        Box::pin(prices.get_or_load("apple", std::future::pending::<Result<_, Infallible>>));
    assert!((&mut load).now_or_never().is_none());
    let apple = prices.describe("apple");
    assert_eq!((apple.state, apple.is_loading), (CoherenceState::Syncing, true));
}

#[tokio::test]
async fn describe_gives_the_version_that_a_local_transaction_expects() {
    let carts = standalone().await.cache_builder::<u8>("carts").local().build().unwrap();
    let version = carts.transaction().put("ann", 1).commit().unwrap();
    let ann = carts.describe("ann");
    assert_eq!((ann.state, ann.version), (CoherenceState::Exclusive, Some(version)));
    assert_eq!(ann.regions, Some(Vec::new()));
}
