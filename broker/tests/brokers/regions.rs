//! Links between regions over a broker. `suite!` runs the failover test against every adapter.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use weft::broker::{Broker, BrokerError, Session};
use weft::region::{GatewayBuilder, GatewayError, RegionStatus};
use weft::{Cache, Gateway, Key, Mesh, MeshBuilder, Raw, Replicated, Stage};
use weft_broker::{DynBroker, MemoryBroker};
use weft_test_support::servers::Server;
use weft_test_support::wait_until_async;

use crate::suite::{Fixture, TIMEOUT};

const LINK_KEY: [u8; 32] = [7; 32];
const KEPT: &str = "kept";

/// An adapter that can be cut off for good, like the network of a crashed host.
struct Severable {
    broker: DynBroker,
    is_severed: watch::Receiver<bool>,
}

impl Broker for Severable {
    fn address(&self) -> String {
        self.broker.address()
    }

    async fn run(&self, session: &Session) -> Result<(), BrokerError> {
        let mut is_severed = self.is_severed.clone();
        tokio::select! {
            biased;
            _ = is_severed.wait_for(|is_severed| *is_severed) => Ok(()),
            result = self.broker.run(session) => result,
        }
    }
}

fn peer(region: &str, index: usize) -> MeshBuilder {
    Mesh::builder("shop").name(format!("{region}-{index}")).region(region).separate_regions()
}

async fn start_on_udp(builder: MeshBuilder) -> Mesh {
    builder.bind(([127, 0, 0, 1], 0).into()).start().await.expect("a peer starts")
}

fn gateway(mesh: &Mesh, remote: &str) -> GatewayBuilder {
    Gateway::builder(mesh).carry(["users", "carts"]).link(remote, Key::from_bytes(LINK_KEY))
}

fn link(gateway: &Gateway) -> RegionStatus {
    gateway.status().regions.remove(0)
}

/// Opens a cache without repeats, because that of the first import's flush would pass for another.
fn open_cache(mesh: &Mesh, name: &str) -> Cache<u8> {
    let builder = mesh.cache_builder(name).full_keys(true).repeat_after(Duration::ZERO);
    builder.build().expect("a cache opens")
}

async fn open_carts(mesh: &Mesh) -> Replicated<String> {
    mesh.replicated("carts", Raw).open().await.expect("a replica opens")
}

/// Waits until the other regions have applied everything that `mesh` has published.
async fn wait_until_applied(mesh: &Mesh) {
    let regions = mesh.regions().await.expect("the gateways' state opens");
    wait_until_async("the other regions apply the records", TIMEOUT, async || {
        regions.wait(Stage::Applied).await.is_ok()
    })
    .await;
}

struct Candidate {
    mesh: Mesh,
    gateway: Gateway,
    sever: watch::Sender<bool>,
    _carts: Replicated<String>,
}

/// An application peer and two gateways.
struct Region {
    name: &'static str,
    mesh: Mesh,
    users: Cache<u8>,
    /// A namespace that the gateways do not carry.
    local: Cache<u8>,
    carts: Replicated<String>,
    candidates: Vec<Candidate>,
    /// The flushes that crashed gateways had reported.
    cleared_by_crashed: u64,
}

impl Region {
    async fn start(names: [&'static str; 2], broker: &DynBroker, is_on_broker: bool) -> Self {
        let ([name, remote], key) = (names, weft::new_key().expect("a key"));
        let mut peers = Vec::<Mesh>::new();
        for index in 0..3 {
            let builder = peer(name, index).key(key.clone());
            peers.push(if is_on_broker {
                builder.broker(broker.clone()).start().await.expect("a peer starts")
            } else {
                let seeds = peers.iter().map(|peer| peer.status().addr.to_string());
                start_on_udp(seeds.fold(builder, MeshBuilder::seed)).await
            });
        }
        let has_joined = |peer: &Mesh| peer.status().joined && peer.status().members_alive == 3;
        wait_until_async("the peers join", TIMEOUT, async || peers.iter().all(has_joined)).await;
        let mesh = peers.remove(0);
        let (carts, mut candidates) = (open_carts(&mesh).await, Vec::new());
        for mesh in peers {
            let ((sever, is_severed), _carts) = (watch::channel(false), open_carts(&mesh).await);
            let builder =
                gateway(&mesh, remote).broker(Severable { broker: broker.clone(), is_severed });
            let gateway = builder.start().await.expect("the broker accepts a gateway");
            candidates.push(Candidate { mesh, gateway, sever, _carts });
        }
        let [users, local] = ["users", "local"].map(|name| open_cache(&mesh, name));
        Self { name, mesh, users, local, carts, candidates, cleared_by_crashed: 0 }
    }

    async fn wait_until_linked(&self, remote_gateways: usize) {
        wait_until_async("all gateways connect, and one imports", TIMEOUT, async || {
            let links: Vec<_> = self.candidates.iter().map(|each| link(&each.gateway)).collect();
            links.iter().all(|link| link.connections == remote_gateways)
                && links.iter().filter(|link| link.imports).count() == 1
                && links.iter().any(|link| link.imports && link.age.is_some())
        })
        .await;
    }

    /// Returns the number of flushes that the gateways have reported.
    fn cleared(&self) -> u64 {
        let cleared = self.candidates.iter().map(|each| each.gateway.status().cleared);
        self.cleared_by_crashed + cleared.sum::<u64>()
    }

    /// Ends the importing gateway and its peer without notifying the others.
    async fn crash_importer(&mut self) {
        let mut index = None;
        wait_until_async("a gateway imports", TIMEOUT, async || {
            index = self.candidates.iter().position(|each| link(&each.gateway).imports);
            index.is_some()
        })
        .await;
        let Candidate { mesh, gateway, sever, .. } =
            self.candidates.remove(index.expect("one gateway imports"));
        sever.send_replace(true);
        wait_until_async("the gateway is cut off", TIMEOUT, async || {
            gateway.status().broker.is_some_and(|broker| !broker.connected)
        })
        .await;
        mesh.fail().await;
        self.cleared_by_crashed += gateway.status().cleared;
    }

    fn fill(&self, keys: &[String]) {
        for key in keys.iter().map(String::as_str).chain([KEPT]) {
            self.users.reserve(key).fill(1);
            assert!(self.users.get(key).is_some());
        }
    }

    async fn write(&self, keys: &[String], cart: &str) {
        for key in keys {
            self.users.invalidate(key).await.expect("publishing continues");
        }
        self.carts.set(self.name, &cart.to_owned()).await.expect("a replica accepts a write");
    }

    /// Waits for the writes of `remote`, and checks that only a reported flush removed other keys.
    async fn expect(&self, remote: &Self, keys: &[String], cart: &str, cleared_before: u64) {
        wait_until_async("the remote writes arrive", TIMEOUT, async || {
            keys.iter().rev().all(|key| self.users.get(key).is_none())
                && self.carts.get(remote.name).is_ok_and(|found| found.as_deref() == Some(cart))
        })
        .await;
        wait_until_async("any flush is reported", TIMEOUT, async || {
            self.users.get(KEPT).is_some() || self.cleared() > cleared_before
        })
        .await;
        assert!(self.local.get(KEPT).is_some(), "a namespace that is not carried was flushed");
    }
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{prefix}-{index}")).collect()
}

/// The mesh of `eu` runs over the broker too, and that of `us` over UDP.
pub(crate) async fn regions_survive_broker_and_gateway_kills(mut server: impl Fixture) {
    let broker = server.broker();
    let eu = Region::start(["eu", "us"], &broker, true).await;
    let mut us = Region::start(["us", "eu"], &broker, false).await;
    for region in [&eu, &us] {
        region.wait_until_linked(2).await;
    }
    // The first import begins with a flush.
    for region in [&eu, &us] {
        region.write(&[], "linked").await;
        wait_until_applied(&region.mesh).await;
        assert!(region.local.reserve(KEPT).fill(1));
    }

    // The backlog of `eu` is larger than a pipe's window.
    let (to_us, to_eu) = (keys(&"outage-eu".repeat(20), 3_000), keys("outage-us", 1_000));
    let cleared = (eu.cleared(), us.cleared());
    us.fill(&to_us);
    eu.fill(&to_eu);
    server.kill();
    eu.write(&to_us, "outage").await;
    us.write(&to_eu, "outage").await;
    let Candidate { mesh, gateway, .. } = &us.candidates[0];
    wait_until_async("the outage is reported", TIMEOUT, async || {
        let Ok(summary) = mesh.inspector().summary(mesh.name(), false).await else { return false };
        summary.findings.iter().any(|finding| finding.code == "link_broker_disconnected")
            && link(gateway).trouble.is_some_and(|why| why.contains("from the broker"))
    })
    .await;
    assert!(us.users.get(&to_us[0]).is_some(), "the outage should hold back the records");
    server.restart();
    us.expect(&eu, &to_us, "outage", cleared.1).await;
    eu.expect(&us, &to_eu, "outage", cleared.0).await;
    for region in [&eu, &us] {
        region.wait_until_linked(2).await;
        wait_until_applied(&region.mesh).await;
    }

    let (to_us, to_eu) = (keys("crash-eu", 2_000), keys("crash-us", 2_000));
    let cleared = (eu.cleared(), us.cleared());
    us.fill(&to_us);
    eu.fill(&to_eu);
    eu.write(&to_us[..1_000], "before the crash").await;
    us.crash_importer().await;
    eu.write(&to_us[1_000..], "crash").await;
    us.write(&to_eu, "crash").await;
    us.expect(&eu, &to_us, "crash", cleared.1).await;
    eu.expect(&us, &to_eu, "crash", cleared.0).await;
    eu.wait_until_linked(1).await;
}

/// Checks that an invalidation in the region of `from` arrives in that of `to`.
async fn expect_forwarding(from: &Mesh, to: &Mesh) {
    const KEY: &str = "forwarded-key";
    const RETRY_INTERVAL: Duration = Duration::from_millis(250);
    let (writer, reader) = (open_cache(from, "users"), open_cache(to, "users"));
    // The first import begins with a flush, which must not pass for the invalidation.
    wait_until_async("the invalidation arrives", TIMEOUT, async || {
        let is_filled = reader.reserve(KEPT).fill(1) && reader.reserve(KEY).fill(1);
        writer.invalidate(KEY).await.expect("the queue accepts a record");
        tokio::time::sleep(RETRY_INTERVAL).await;
        is_filled && reader.get(KEY).is_none() && reader.get(KEPT).is_some()
    })
    .await;
}

#[tokio::test]
async fn gateway_relays_between_a_broker_link_and_a_tcp_link() {
    let broker = MemoryBroker::new();
    let mut traffic = broker.subscribe();
    let (eu, us) = (start_on_udp(peer("eu", 0)).await, start_on_udp(peer("us", 0)).await);
    let ap = start_on_udp(peer("ap", 0)).await;
    let ap_gateway = gateway(&ap, "us").listen(([127, 0, 0, 1], 0).into()).start().await.unwrap();
    let hub = gateway(&us, "eu").link("ap", Key::from_bytes(LINK_KEY)).broker(broker.clone());
    let _hub = hub.dial("ap", ap_gateway.addr().unwrap().to_string()).start().await.unwrap();
    let eu_gateway = gateway(&eu, "us").broker(broker.clone()).start().await.unwrap();
    assert_eq!((eu_gateway.addr(), ap_gateway.status().broker), (None, None));
    expect_forwarding(&eu, &ap).await;
    expect_forwarding(&ap, &eu).await;

    let mut messages = 0;
    while let Ok(message) = traffic.try_recv() {
        for secret in [&b"forwarded-key"[..], b"users", b"us ap"] {
            assert!(!message.1.windows(secret.len()).any(|window| window == secret));
        }
        messages += 1;
    }
    assert!(messages > 0);
}

#[tokio::test]
async fn link_trouble_names_an_absent_region_and_a_wrong_key() {
    let broker = MemoryBroker::new();
    let (eu, us) = (start_on_udp(peer("eu", 0)).await, start_on_udp(peer("us", 0)).await);
    let dialler = gateway(&eu, "us").broker(broker.clone()).start().await.unwrap();
    assert!(link(&dialler).trouble.unwrap().contains("none of its gateways announces"));

    let listener = gateway(&us, "eu").link("eu", Key::from_bytes([8; 32]));
    let listener = listener.broker(broker).start().await.unwrap();
    for (gateway, expected) in [(&dialler, "refused the handshake"), (&listener, "the link key")] {
        wait_until_async("the wrong key is reported", TIMEOUT, async || {
            link(gateway).trouble.is_some_and(|why| why.contains(expected))
        })
        .await;
    }
}

#[tokio::test]
async fn wrong_password_fails_the_gateways_start() {
    let server = Server::redis(&["--requirepass", "right-secret"]);
    let url = format!("redis://:wrong-secret@{}", server.addr());
    let mesh = start_on_udp(peer("eu", 0)).await;
    let builder = gateway(&mesh, "us").broker(weft_broker::from_url(&url).unwrap());
    let settings = format!("{builder:?}");
    let error = builder.start().await.unwrap_err();
    assert!(matches!(&error, GatewayError::Broker { error, .. } if !error.is_transient()));
    assert!(error.to_string().contains("password"), "{error}");
    assert!(!format!("{settings} {error} {error:?}").contains("wrong-secret"));
}

/// Returns the kind and the rest of a message between gateways (W-80, W-81).
fn parse(payload: &[u8]) -> Option<(u8, &[u8])> {
    let (&[1, kind], rest) = payload.get(12..)?.split_first_chunk()? else { return None };
    (payload[3] == 1).then_some((kind, rest))
}

#[tokio::test]
async fn link_outlasts_replayed_messages_and_pipes_stay_bounded() {
    const STRAY_MAILBOX: &str = "fd31323334353637";
    const OPENS: u64 = 400;
    let broker = MemoryBroker::new();
    let mut recording = broker.subscribe();
    let (eu, us) = (start_on_udp(peer("eu", 0)).await, start_on_udp(peer("us", 0)).await);
    let _dialler = gateway(&eu, "us").broker(broker.clone()).start().await.unwrap();
    let listener = gateway(&us, "eu").broker(broker.clone()).start().await.unwrap();
    expect_forwarding(&eu, &us).await;

    let recorded: Vec<_> = std::iter::from_fn(|| recording.try_recv().ok()).collect();
    let open = recorded.iter().find(|message| matches!(parse(&message.1), Some((1, _))));
    let (mailbox, mut replies) = (&open.expect("a pipe was opened").0, broker.subscribe());
    for message in recorded.iter().rev() {
        broker.publish(message.0.clone(), message.1.clone());
    }
    for id in 1..=OPENS {
        broker
            .publish(mailbox, [&b"Wb\x01\x01\xfd1234567\x01\x01"[..], &id.to_be_bytes()].concat());
    }
    broker.publish(mailbox, *b"Wb\x01\x01\xfd1234567\x02 a later version");

    // The listener accepts a stray pipe with a data message, and ends it with a close message.
    let mut open = BTreeSet::new();
    let all_closed = async {
        loop {
            let reply = replies.recv().await.unwrap();
            match parse(&reply.1).filter(|_| reply.0.ends_with(STRAY_MAILBOX)) {
                Some((2, rest)) => open.extend([rest[..8].to_vec()]),
                Some((3, rest)) if open.remove(&rest[..8]) && open.is_empty() => return,
                _ => {}
            }
            assert!(open.len() <= 256, "too many pipes");
        }
    };
    tokio::time::timeout(TIMEOUT, all_closed).await.expect("the stray pipes are closed");
    assert!(listener.status().broker.unwrap().foreign > 0);
    expect_forwarding(&eu, &us).await;
}
