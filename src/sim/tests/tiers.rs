//! Tiers between the peers of one region, in virtual time: loads saved and waits for other peers.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;

use crate::cache::Unconfirmed;
use crate::sim::{PeerAt, Sim};
use crate::{
    Cache, EntryOptions, Plan, Policy, Priority, Raw, Tier, Versioned, WriteError, WriteFacts,
};

const TIMEOUT: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(1);

/// Three peers. The first one writes.
struct Shop {
    sim: Sim,
    peers: [PeerAt; 3],
    prices: [Cache<Versioned<u64>>; 3],
}

impl Shop {
    fn new() -> Self {
        let mut sim = Sim::new(1);
        let peers = ["a", "b", "c"].map(|name| sim.start(name));
        sim.run_until("membership converges", Duration::from_secs(10), Sim::agree);
        sim.run_for(Duration::from_secs(2));
        let strategy = |key: &[u8], facts: &WriteFacts| match key {
            b"one" => Plan::new(Tier::Immediate, "quorum").quorum(1).priority(Priority::High),
            b"nine" => Plan::new(Tier::Immediate, "quorum").quorum(9),
            _ => Plan::new(facts.tier, "as configured"),
        };
        let prices = peers.map(|peer| {
            let mut builder = sim.cache_builder(peer, "prices").push(Raw).strategy(strategy);
            for tier in [Tier::Immediate, Tier::Async, Tier::Lazy] {
                builder = builder.policy(tier.to_string(), Policy::new().tier(tier));
            }
            builder.immediate_timeout(TIMEOUT).build().expect("valid settings")
        });
        Self { sim, peers, prices }
    }

    /// Runs the mesh until `future` completes, and returns its output and the time that it took.
    fn finish<T>(&mut self, future: impl Future<Output = T>) -> (T, Duration) {
        let (mut future, start) = (pin!(future), self.sim.now());
        loop {
            let elapsed = self.sim.now() - start;
            if let Some(output) = future.as_mut().now_or_never() {
                return (output, elapsed);
            }
            assert!(elapsed < 10 * TIMEOUT, "the call should have timed out");
            self.sim.wake(self.peers[0]);
            self.sim.run_for(STEP);
        }
    }

    fn write(&mut self, key: &str, version: u64) -> (Result<(), Unconfirmed>, Duration) {
        let prices = self.prices[0].clone();
        let change = async || Ok::<_, Infallible>(Versioned::new(version, version));
        match self.finish(prices.write_through(key, change)) {
            (Ok(_), elapsed) => (Ok(()), elapsed),
            (Err(WriteError::Unconfirmed(error)), elapsed) => (Err(error), elapsed),
            (Err(error), _) => panic!("{error}"),
        }
    }

    /// Reads `key` on the other two peers from a source at `version`, and returns the loads needed.
    fn read(&self, key: &str, version: u64) -> usize {
        let loads = |prices: &&Cache<_>| match prices.get(key) {
            Some(price) => {
                assert_eq!(price, Versioned::new(version, version), "{key}");
                false
            }
            None => prices.reserve(key).fill(Versioned::new(version, version)),
        };
        self.prices[1..].iter().filter(loads).count()
    }
}

#[test]
fn tiers_in_one_cache_give_the_expected_remote_loads() {
    let mut shop = Shop::new();
    let loads = ["immediate", "async", "lazy"].map(|key| {
        let round = |version| {
            shop.write(key, version).0.unwrap();
            shop.sim.run_for(Duration::from_millis(100));
            shop.read(key, version)
        };
        (1..=10).map(round).sum::<usize>()
    });
    assert_eq!(loads, [2, 2, 20]);
}

#[test]
fn tier_immediate_leaves_no_old_value_despite_packet_loss() {
    let mut shop = Shop::new();
    shop.sim.links_mut().loss = 0.1;
    let mut confirmed = 0;
    for version in 1..=100 {
        if shop.write("immediate", version).0.is_ok() {
            shop.read("immediate", version);
            confirmed += 1;
        }
    }
    assert!(confirmed >= 90, "{confirmed}");
}

#[test]
fn tier_immediate_alone_waits_for_a_paused_peer() {
    let mut shop = Shop::new();
    shop.read("immediate", 0);
    shop.sim.pause(shop.peers[2], true);
    for key in ["async", "lazy"] {
        // The other peer acknowledges the intent.
        assert_eq!(shop.write(key, 1), (Ok(()), Duration::from_millis(1)));
    }
    let (result, elapsed) = shop.write("one", 1);
    assert!(result.is_ok() && !elapsed.is_zero(), "{result:?} after {elapsed:?}");
    let (result, elapsed) = shop.write("immediate", 1);
    assert_eq!(result.unwrap_err().peers, ["c"]);
    assert!((TIMEOUT..TIMEOUT + 20 * STEP).contains(&elapsed), "{elapsed:?}");
    assert_eq!(shop.prices[0].get("immediate"), Some(Versioned::new(1, 1)));

    shop.sim.pause(shop.peers[2], false);
    shop.sim.run_for(TIMEOUT);
    assert_eq!(shop.read("immediate", 1), 0, "an unconfirmed write is still delivered");
    let error = shop.write("nine", 1).0.unwrap_err();
    assert!(error.cause.contains("9 required, 2 live"), "{error}");
}

#[test]
fn tier_of_a_group_is_that_of_its_most_demanding_key() {
    let mut shop = Shop::new();
    shop.sim.pause(shop.peers[2], true);
    let mut commit = |keys: [&str; 2]| {
        let write = shop.prices[0].begin_write_all(keys).try_now().unwrap();
        let (result, elapsed) = shop.finish(write.commit([None, None], &EntryOptions::new()));
        (result.is_ok(), elapsed.is_zero())
    };
    assert_eq!(commit(["async", "lazy"]), (true, true));
    assert_eq!(commit(["one", "lazy"]), (true, false));
    assert_eq!(commit(["immediate", "one"]), (false, false));
}
