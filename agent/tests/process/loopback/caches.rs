//! Cache lifetime and memory use, and meshes without peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use weft::status::Traffic;
use weft::{EntryOptions, Mesh, WatchFilter};
use weft_test_support::ports;

use super::{eventually, peer, start, wait_for_status};
use crate::agents::Agent;
use crate::support::{loopback_agent, weft};

fn has_stats(mesh: &Mesh, namespace: &str) -> bool {
    mesh.metrics().caches.iter().any(|(name, _)| name == namespace)
}

#[tokio::test]
async fn dropping_the_last_cache_handle_frees_its_memory() {
    let mesh = start(peer("memory", "only")).await;
    let cache = mesh.cache::<Arc<str>>("pages").unwrap();
    let second = mesh.cache::<Arc<str>>("pages").unwrap();
    let value: Arc<str> = "page".into();
    assert!(cache.reserve("key").fill(Arc::clone(&value)));
    mesh.refresh().await;
    assert!(has_stats(&mesh, "pages"));

    drop(cache);
    assert_eq!(
        second.get("key").as_deref(),
        Some("page"),
        "the other handle keeps the cache alive"
    );
    drop(second);
    // The maintenance thread may briefly keep a reference.
    let freed = async {
        while Arc::strong_count(&value) > 1 {
            mesh.refresh().await;
        }
    };
    timeout(Duration::from_secs(20), freed).await.expect("the cached value is dropped");
    mesh.refresh().await;
    assert!(!has_stats(&mesh, "pages"));

    // The namespace can be reopened with another value type, and starts empty.
    let other = mesh.cache::<u32>("pages").unwrap();
    assert!(other.is_empty());
}

/// Returns this process's resident set size, in KiB.
fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("procfs is mounted");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("a field");
    line.trim().trim_end_matches(" kB").parse().expect("a number")
}

#[tokio::test]
#[ignore = "needs a process of its own"]
async fn ten_thousand_caches_use_memory_in_proportion_to_entries() {
    const CACHES: usize = 10_000;
    let mesh = Mesh::standalone("many").start().await.unwrap();
    let before = resident_kib();
    let cache = |number| mesh.cache::<u64>(&format!("cache-{number}")).expect("open the cache");
    let caches: Vec<_> = (0..CACHES).map(cache).collect();
    let empty = resident_kib() - before;
    assert!(empty < CACHES * 64, "{} KiB for an empty cache", empty / CACHES);
    for cache in &caches {
        assert!((0..10_u64).all(|key| cache.reserve(key.to_le_bytes()).fill(key)));
    }
    let full = resident_kib() - before;
    assert!(full < 2 << 20, "{} MiB", full >> 10);
}

#[tokio::test]
async fn unmatched_tag_and_prefix_invalidations_keep_entries() {
    const ENTRIES: u32 = 10_000;
    /// The longest prefix length that fits at this count.
    const PREFIX_BYTES: usize = 300;
    let mesh = Mesh::standalone("tags").start().await.unwrap();
    let pages = mesh.cache::<u32>("pages").unwrap();
    for key in 0..ENTRIES {
        let options = EntryOptions::new().tag([&b"page/"[..], &key.to_le_bytes()].concat());
        assert!(pages.reserve(key.to_le_bytes()).fill_with_options(key, &options));
    }
    for tag in 0..1_000_000_u32 {
        pages.invalidate_tag(tag.to_le_bytes()).local().unwrap();
    }
    for number in 0..10_000_u32 {
        let mut prefix = vec![b'x'; PREFIX_BYTES];
        prefix[..4].copy_from_slice(&(ENTRIES + number).to_le_bytes());
        pages.invalidate_prefix(prefix).local().unwrap();
    }
    assert_eq!(pages.stats().overflows, 0);
    let remaining = (0..ENTRIES).filter(|key| pages.get(key.to_le_bytes()).is_some()).count();
    assert!(remaining >= ENTRIES as usize * 99 / 100, "{remaining} of {ENTRIES} are left");
}

#[tokio::test]
async fn peer_seeded_with_itself_becomes_ready() {
    let addr = ports::reserve();
    let mesh = start(Mesh::builder("itself").name("one").bind(addr).seed(addr.to_string())).await;
    assert!(timeout(Duration::from_secs(30), mesh.ready()).await.expect("ready after about 10 s"));
    assert_eq!(mesh.status().warnings, [""; 0]);
}

#[tokio::test]
async fn standalone_mesh_caches_without_sending() {
    let mesh = Mesh::standalone("alone").start().await.unwrap();
    let cache = mesh.cache::<u32>("users").unwrap();
    for n in 0..1_000_u32 {
        assert!(cache.reserve(n.to_le_bytes()).fill(n));
    }
    cache.invalidate(7_u32.to_le_bytes()).await.unwrap();
    mesh.invalidate("users", 8_u32.to_le_bytes()).await.unwrap();
    assert_eq!(cache.get(7_u32.to_le_bytes()), None);
    assert_eq!(cache.get(8_u32.to_le_bytes()), None);
    assert_eq!(cache.get(9_u32.to_le_bytes()), Some(9));

    mesh.refresh().await;
    let metrics = mesh.metrics();
    let Traffic { received, sent, .. } = metrics.packets;
    assert_eq!((received, sent, metrics.socket_calls.sent), (0, 0, 0));
    assert_eq!(mesh.members().len(), 0);
    mesh.leave().await;
    assert_eq!(mesh.watch(WatchFilter::all()).await.next().await, None, "the peer has left");
}

#[tokio::test]
async fn invalidate_all_command_clears_one_namespace() {
    let agent = Agent::start(loopback_agent("agent"));
    let mesh = start(peer("weft", "library").seed(agent.mesh().to_string())).await;
    wait_for_status(&mesh, "membership converges", |status| status.members_alive == 2).await;
    let [users, pages, default] =
        ["users", "pages", "default"].map(|name| mesh.cache::<u8>(name).unwrap());
    assert!(users.reserve("1").fill(1) && users.reserve("2").fill(2) && pages.reserve("1").fill(3));
    assert!(default.reserve("1").fill(4));
    let addr = agent.http().to_string();
    let output = weft(&["invalidate", "-n", "users", "--all", "--agent", &addr]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    eventually("the namespace is cleared", || users.get("1").is_none() && users.get("2").is_none())
        .await;
    assert_eq!(pages.get("1"), Some(3), "other namespaces are untouched");
    let all = weft(&["invalidate", "--all", "--agent", &addr]);
    assert!(all.status.success(), "{}", String::from_utf8_lossy(&all.stderr));
    eventually("the default namespace is cleared", || default.get("1").is_none()).await;
}
