//! The names of release `1815e80` compile and behave as they did.

#![expect(deprecated, reason = "these are the names under test")]

use std::time::Duration;

use weft::sim::{Sim, StartOptions};
use weft::{BootTime, Cache, Keep, Mesh, PublishError, Token};

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn deprecated_calls_reach_other_peers_unless_local() {
    type Call = fn(&Cache<u8>);
    // The call, then the value of `ann` at the caller and at the other peer.
    let cases: [(Call, [Option<u8>; 2]); 10] = [
        (|users| users.insert("ann", 2).unwrap(), [Some(2), None]),
        (|users| users.try_insert("ann", 2).unwrap(), [Some(2), None]),
        (|users| users.insert_keeping("ann", 2, &Keep::new()).unwrap(), [Some(2), None]),
        (|users| _ = users.invalidate("ann"), [None, None]),
        (|users| _ = users.invalidate_all(), [None, None]),
        (|users| users.try_invalidate("ann").unwrap(), [None, None]),
        (|users| users.try_invalidate_all().unwrap(), [None, None]),
        (|users| users.invalidate_local("ann"), [None, Some(1)]),
        (|users| users.invalidate_tag_local("staff"), [None, Some(1)]),
        (|users| users.invalidate_prefix_local("an"), [None, Some(1)]),
    ];
    let mut sim = Sim::new(1);
    let peers = [sim.start("a"), sim.start("b")];
    sim.run_until("membership converges", 10 * SECOND, Sim::agree);
    let caches = peers.map(|at| sim.cache::<u8>(at, "users"));
    for (number, (call, expected)) in cases.into_iter().enumerate() {
        for users in &caches {
            assert!(users.reserve("ann").fill_keeping(1, &Keep::new().tag("staff")));
        }
        call(&caches[0]);
        sim.run_for(3 * SECOND);
        assert_eq!(caches.each_ref().map(|users| users.get("ann")), expected, "case {number}");
    }
}

#[test]
fn deprecated_simulator_faults_block_packets() {
    let mut sim = Sim::new(1);
    sim.links_mut().multicast = true;
    let [a, b] = ["a", "b"].map(|name| {
        let mut options = StartOptions::new(name);
        options.seeds = Some(Vec::new());
        sim.start_with(options)
    });
    let deafen = |sim: &mut Sim, deaf| [a, b].map(|at| sim.deafen(sim.host(at), deaf));
    deafen(&mut sim, true);
    sim.run_for(10 * SECOND);
    assert!(!sim.agree());
    deafen(&mut sim, false);
    sim.run_until("multicast discovery", 60 * SECOND, Sim::agree);
    sim.set_socket_buffer(b, 0);
    sim.run_until("b misses every packet", 60 * SECOND, |sim| !sim.agree());
}

#[tokio::test]
async fn deprecated_tokens_fields_and_metrics_match_their_replacements() {
    let start = |name| Mesh::eventual("old").name(name).bind(([127, 0, 0, 1], 0).into());
    let a = start("a").start().await.unwrap();
    let b = start("b").seed(a.status().addr.to_string()).start().await.unwrap();
    b.wait_for(|status| status.members_alive == 2 && status.joined).await.unwrap();
    let [here, there] = [&a, &b].map(|mesh| mesh.cache::<u8>("users").unwrap());
    assert!(there.reserve("ann").fill(1) && there.reserve("bob").fill(1));
    let token: Token = here.insert_with_token("ann", 2).await.unwrap();
    assert_eq!(there.get_at_least("ann", &token, 30 * SECOND).await, Ok(None));
    a.try_invalidate("users", "bob").unwrap();
    let token = here.invalidate_with_token("eve").await.unwrap();
    assert_eq!(there.get_at_least("bob", &token, 30 * SECOND).await, Ok(None));
    assert_eq!(here.stats().inserts, 1);

    a.refresh().await;
    let metrics = a.metrics();
    let old = [
        [metrics.packets_in, metrics.packets_out],
        [metrics.packet_bytes_in, metrics.packet_bytes_out],
        [metrics.receive_calls, metrics.send_calls],
    ];
    let new = [metrics.packets, metrics.packet_bytes, metrics.socket_calls];
    assert_eq!(old, new.map(|traffic| [traffic.received, traffic.sent]));
    assert!(metrics.packets_in > 0);
    let families = metrics.families();
    let value = |name| families.iter().find(|family| family.name == name).unwrap().samples[0].1;
    assert_eq!(value("weft_cache_inserts_total"), 1.0);
    let dropped = metrics.directory_sections_dropped as f64;
    assert_eq!(value("weft_directory_sections_dropped_total"), dropped);

    a.leave().await;
    let sealed = b.wait_for(|status| status.streams.iter().any(|stream| stream.sealed));
    tokio::time::timeout(60 * SECOND, sealed).await.unwrap().unwrap();
    assert!(BootTime::now() > BootTime::ZERO);
}

#[tokio::test]
async fn deprecated_insert_reports_a_value_that_is_too_heavy() {
    let mesh = Mesh::standalone("old").start().await.unwrap();
    let pages = mesh.cache_builder("pages").max_weight(10, |_, weight| *weight).build().unwrap();
    assert_eq!(pages.insert("home", 11), Err(PublishError::TooHeavy { weight: 11, max: 10 }));
}
