//! Tests of the `Mesh` handle and its builder, with real peers on loopback.

mod describe;
mod lifetime;
mod reopening;
#[cfg(feature = "regions")]
mod tiers;

use std::error::Error;
use std::io;

use futures_util::FutureExt as _;

use super::*;
use crate::replicated::{ReplicatedBuilder, ReplicatedError};
use crate::types::Codec;

/// A deadline that only a failing test reaches.
const DEADLINE: Duration = Duration::from_secs(60);

fn peer() -> MeshBuilder {
    Mesh::builder("test").bind(([127, 0, 0, 1], 0).into())
}

async fn standalone() -> Mesh {
    Mesh::standalone("test").start().await.unwrap()
}

#[tokio::test]
async fn refresh_older_skips_a_recent_snapshot() {
    let mesh = peer().start().await.unwrap();
    let before = mesh.view().unwrap();
    assert!(mesh.refresh_older(Duration::MAX).now_or_never().is_some());
    mesh.refresh_older(Duration::ZERO).await;
    assert!(!Arc::ptr_eq(&before, &mesh.view().unwrap()));
}

#[tokio::test]
async fn vector_clock_counts_the_applied_records_of_each_peer() {
    let (first, second) = lifetime::pair().await;
    let before = second.vector_clock().await;
    first.invalidate_keys("users", ["ann", "bob"]).acked(1).await.unwrap();
    second.invalidate("users", "cid").acked(1).await.unwrap();
    let after = second.vector_clock().await;
    assert!(before.happens_before(&after));
    assert_eq!(first.vector_clock().await, after);
    let mut counters: Vec<u64> = after.iter().map(|(_, counter)| counter).collect();
    counters.sort_unstable();
    assert_eq!(counters, [1, 2]);
}

#[tokio::test]
async fn causal_write_names_the_region_of_its_mesh() {
    for region in [None, Some("eu")] {
        let mesh = Mesh::standalone("test").region(region.unwrap_or_default()).start().await;
        let carts = mesh.unwrap().replicated("carts", crate::Raw).causal().open().await.unwrap();
        carts.set("ann", &1_u64).await.unwrap();
        assert_eq!(carts.siblings("ann").unwrap()[0].region.as_deref(), region);
        assert_eq!(carts.meta("ann").unwrap().unwrap().region.as_deref(), region);
    }
}

#[tokio::test]
async fn standalone_mesh_applies_its_identity_and_scopes() {
    let builder = Mesh::standalone("test").name("web-1").region("eu").zone("eu-1a");
    let mesh = builder.scope("users = us".parse().unwrap()).start().await.unwrap();
    let Status { name, region, zone, warnings, .. } = mesh.status();
    assert_eq!([name, region, zone], ["web-1", "eu", "eu-1a"]);
    assert!(mesh.scope_of("users", "ann").is_some());
    assert!(!warnings.iter().any(|text| text.contains("ignores")), "{warnings:?}");
    let invalid = Mesh::standalone("test").name("two words").start().await;
    assert!(matches!(invalid, Err(StartError::Name(_))));
}

#[tokio::test]
async fn ignored_settings_are_named_in_a_warning() {
    let builder = Mesh::standalone("test").seed("127.0.0.1:1").key(new_key().unwrap());
    let warnings = builder.start().await.unwrap().status().warnings;
    assert!(warnings.iter().any(|text| text.contains("`seed`, `key`")), "{warnings:?}");
    let warnings = peer().clock(|| Duration::ZERO).start().await.unwrap().status().warnings;
    assert!(warnings.iter().any(|text| text.contains("`clock`")), "{warnings:?}");
}

#[tokio::test]
async fn multicast_port_zero_is_named_in_the_error() {
    let group = ([239, 255, 87, 77], 0).into();
    let error = peer().multicast(Multicast { group, interfaces: Vec::new() }).start().await;
    let error = error.unwrap_err().to_string();
    assert!(error.contains("port 0") && !error.contains("not a multicast"), "{error}");
}

#[test]
fn error_chains_state_their_cause_once() {
    let cause = || io::Error::other("the cause");
    let addr = ([127, 0, 0, 1], 1).into();
    let bind = || BindError::Other { addr, step: "bind", source: cause() };
    let errors: [Box<dyn Error>; 9] = [
        StartError::Random(cause()).into(),
        StartError::Thread(cause()).into(),
        StartError::Bind(bind()).into(),
        AdvertiseError::List { bind: addr, source: cause() }.into(),
        MulticastError::List { group: addr, source: cause() }.into(),
        MulticastError::Bind { group: addr, source: bind() }.into(),
        MulticastError::Join { group: addr, interface: "lo".into(), source: cause() }.into(),
        crate::cache::RestoreError::File(cause()).into(),
        ReplicatedError::Snapshot { path: "file".into(), error: cause() }.into(),
    ];
    for error in errors {
        let chain = std::iter::successors(Some(&*error), |&error| error.source());
        let chain: Vec<_> = chain.map(ToString::to_string).collect();
        assert_eq!(chain.concat().matches("the cause").count(), 1, "{chain:?}");
    }
}

#[cfg(feature = "regions")]
#[tokio::test(start_paused = true)]
async fn region_wait_reports_a_published_invalidation_without_an_id() {
    let mesh = standalone().await;
    let (users, regions) = (mesh.cache::<u8>("users").unwrap(), mesh.regions().await.unwrap());
    // Token requests are now queued, but there is no event loop to answer them.
    mesh.inner.registry.mailbox().open(Box::new(|| {}));
    let wait = || users.invalidate("ann").wait(&regions, crate::Stage::Applied).in_regions(["us"]);
    let timed_out = wait().await.unwrap_err();
    mesh.inner.registry.mailbox().close();
    for error in [timed_out, wait().await.unwrap_err()] {
        assert!(error.to_string().starts_with("invalidated, but"), "{error}");
    }
}
