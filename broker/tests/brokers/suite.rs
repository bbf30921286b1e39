//! The tests that every adapter must pass. `suite!(Type)` runs them against a [`Fixture`].

use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt as _};
use weft::status::BrokerStatus;
use weft::{Cache, Key, Mesh};
use weft_broker::DynBroker;
use weft_test_support::wait_until_async;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const QUEUE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// A server that a test owns.
pub(crate) trait Fixture {
    fn start() -> Self;
    /// Returns an adapter for the server. It must keep working after a restart.
    fn broker(&self) -> DynBroker;
    /// Ends the server abruptly.
    fn kill(&mut self);
    fn restart(&mut self);
    /// Freezes the server without closing its connections.
    fn pause(&self);
    fn resume(&self);
    /// Publishes with a client other than the adapter.
    async fn publish(&self, channel: &str, payload: &[u8]);
    /// Subscribes with a client other than the adapter.
    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>>;
}

macro_rules! suite {
    ($fixture:ty) => {
        $crate::suite::suite!($fixture: meshes_share_a_broker_in_private, outages_lose_nothing);

        #[tokio::test]
        async fn regions_survive_broker_and_gateway_kills() {
            let server = <$fixture as $crate::suite::Fixture>::start();
            $crate::regions::regions_survive_broker_and_gateway_kills(server).await;
        }
    };
    ($fixture:ty: $($test:ident),+) => {$(
        #[tokio::test]
        async fn $test() {
            $crate::suite::$test(<$fixture as $crate::suite::Fixture>::start()).await;
        }
    )+};
}
pub(crate) use suite;

/// Starts `count` peers, and waits until each knows all the others.
pub(crate) async fn start_mesh(broker: &DynBroker, cluster: &str, count: usize) -> Vec<Mesh> {
    let key: Key = weft::new_key().expect("a key");
    let mut peers = Vec::new();
    for index in 0..count {
        let builder = Mesh::builder(cluster).name(format!("{cluster}-{index}")).key(key.clone());
        peers
            .push(builder.broker(broker.clone()).start().await.expect("the broker accepts a peer"));
    }
    let has_joined = |peer: &Mesh| peer.status().joined && peer.status().members_alive == count;
    wait_until_async("the peers join", TIMEOUT, async || peers.iter().all(has_joined)).await;
    peers
}

pub(crate) fn broker_status(peer: &Mesh) -> BrokerStatus {
    peer.status().broker.expect("the mesh runs over a broker")
}

/// Returns a cache that contains `keys`, filled after the flush that ends joining.
pub(crate) async fn filled(peer: &Mesh, namespace: &str, keys: &[String]) -> Cache<u8> {
    let cache = peer.cache_builder(namespace).full_keys(true).build().expect("a new cache");
    wait_until_async("joining ends", TIMEOUT, async || peer.horizon().age.is_some()).await;
    assert!(keys.iter().all(|key| cache.reserve(key).fill(1)));
    cache
}

pub(crate) fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{prefix}-{index}")).collect()
}

pub(crate) async fn wait_until_gone(caches: &[Cache<u8>], keys: &[String]) {
    let is_gone = |cache: &Cache<u8>| keys.iter().all(|key| cache.get(key).is_none());
    wait_until_async("the keys are invalidated", TIMEOUT, async || caches.iter().all(is_gone))
        .await;
}

/// Broadcasts reach a whole mesh and no other, foreign messages are counted, and the broker sees no
/// plaintext.
pub(crate) async fn meshes_share_a_broker_in_private(server: impl Fixture) {
    let broker = server.broker();
    // The names contain the pattern and subject syntax of Redis and NATS.
    let (shop, blog) =
        (start_mesh(&broker, "shop.*>", 3).await, start_mesh(&broker, "shop.{a}", 2).await);
    let keys = keys("confidential", 2_000);
    let mut caches = Vec::new();
    for peer in shop.iter().chain(&blog) {
        caches.push(filled(peer, "payroll", &keys).await);
    }
    let channel = broker_status(&shop[0]).channel;
    let header = b"Wb\x01\x01\xfd1234567";
    let foreign = [
        &b"hello"[..],
        &[0xff; 70_000],
        b"Wb\x02\x01\xfd1234567",
        &[header, &b"\x7f"[..]].concat(),
    ];
    for payload in foreign {
        server.publish(&channel, payload).await;
    }
    let has_counted = |peer: &Mesh| broker_status(peer).foreign >= foreign.len() as u64;
    wait_until_async("foreign messages are counted", TIMEOUT, async || {
        shop.iter().all(has_counted)
    })
    .await;

    // Until the receivers have confirmed the broadcast channel, records go to their mailboxes.
    let mut broadcasts = server.subscribe(&channel).await;
    let largest = async {
        while let Some(payload) = broadcasts.next().await {
            for secret in [&b"confidential"[..], b"payroll", b"shop"] {
                assert!(!payload.windows(secret.len()).any(|window| window == secret));
            }
            if payload.len() > 1_000 && payload.starts_with(b"Wb") {
                return;
            }
        }
        panic!("the subscription ended");
    };
    // This key does not compress, so its message is larger than any without records.
    let long_key = format!("confidential{:?}", (0..400_u64).map(|n| n.pow(7)).collect::<Vec<_>>());
    let invalidate = async {
        loop {
            caches[0].invalidate(&long_key).await.expect("the queue accepts a record");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::select! {
        biased;
        () = invalidate => {}
        result = tokio::time::timeout(TIMEOUT, largest) => result.expect("records are broadcast"),
    }
    for key in &keys {
        caches[0].invalidate(key).await.expect("the queue accepts a record");
    }
    wait_until_gone(&caches[..3], &keys).await;

    for (peer, cache) in blog.iter().zip(&caches[3..]) {
        assert!(keys.iter().all(|key| cache.get(key).is_some()));
        assert_eq!(peer.members().len(), 2);
    }
    for peer in shop.iter().chain(&blog) {
        peer.refresh().await;
        // Packets for another mesh or mailbox would fail decryption or come back as echoes.
        let drops = peer.metrics().drops;
        let is_stray = |(reason, count): &(&str, u64)| {
            *count > 0 && ["echo", "foreign_cluster", "unknown_key"].contains(reason)
        };
        assert!(!drops.iter().any(is_stray), "{drops:?}");
    }
    assert!(blog.iter().all(|peer| broker_status(peer).foreign == 0));
}

/// While the broker is stalled or dead, status says so, bounded reads miss and the queues stay
/// within their limits. Afterwards every record is applied, without a flush.
pub(crate) async fn outages_lose_nothing(mut server: impl Fixture) {
    let peers = start_mesh(&server.broker(), "shop", 3).await;
    let (stalled, killed, kept) =
        (keys("stalled", 50_000), keys("killed", 5_000), keys("kept", 100));
    let all = [&stalled[..], &killed, &kept].concat();
    let mut caches = Vec::new();
    for peer in &peers {
        caches.push(filled(peer, "users", &all).await);
    }
    let bounded = peers[2].cache_builder("bounded").max_staleness(Duration::from_secs(2));
    let bounded: Cache<u8> = bounded.build().expect("a new cache");
    let hits = async || {
        bounded.reserve("key").fill(1);
        // An entry is as fresh as its fill, so wait until only the horizon can vouch for it.
        tokio::time::sleep(Duration::from_millis(2_100)).await;
        bounded.get("key").is_some()
    };

    for (keys, kills) in [(&stalled, false), (&killed, true)] {
        if kills {
            server.kill()
        } else {
            server.pause()
        }
        for key in keys {
            caches[0].invalidate(key).await.expect("publishing continues");
        }
        let is_reported = |peer: &Mesh| {
            let (status, queued) = (peer.status(), broker_status(peer).queued_bytes);
            assert!(queued.sent.max(queued.received) <= QUEUE_BYTES_MAX);
            status.findings.iter().any(|finding| finding.code == "broker_disconnected")
        };
        wait_until_async("the outage is reported", TIMEOUT, async || peers.iter().all(is_reported))
            .await;
        assert!(!hits().await, "a bounded read must miss during an outage");
        assert!(caches[1].get(&keys[0]).is_some(), "the outage should hold back the records");
        if kills {
            server.restart()
        } else {
            server.resume()
        }
        wait_until_gone(&caches, keys).await;
    }

    wait_until_async("bounded reads hit again", TIMEOUT, hits).await;
    for (peer, cache) in peers.iter().zip(&caches) {
        assert!(kept.iter().all(|key| cache.get(key).is_some()), "repair should need no flush");
        assert!(broker_status(peer).reconnects >= 2);
    }
}
