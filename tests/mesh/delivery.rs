//! Invalidations reach reloaded entries, and name their keys for the consumers that need them.

use std::convert::Infallible;
use std::time::Duration;

use weft::{EntryOptions, Mesh, Watch, WatchEvent, WatchFilter};

use crate::virtual_time::*;

const SECOND: Duration = Duration::from_secs(1);

async fn next_key(watch: &mut Watch) -> Option<String> {
    loop {
        if let WatchEvent::Applied(record) = watch.next().await.unwrap() {
            return record.key.map(|key| String::from_utf8(key).unwrap());
        }
    }
}

#[tokio::test]
async fn reload_of_a_stale_entry_keeps_its_tags() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let pages = mesh.cache_builder::<u8>("pages").stale_while_revalidate(true).build().unwrap();
    for key in ["stale", "plain", "racing"] {
        assert!(pages.reserve(key).fill_with_options(1, &EntryOptions::new().tag(key)));
    }
    pages.invalidate_all().soft().await.unwrap();
    let load = async || Ok::<_, Infallible>(2);
    pages.get_or_load_stale("stale", load).await.unwrap();
    pages.get_or_load("plain", load).await.unwrap();
    for key in ["stale", "plain"] {
        assert_eq!(pages.get(key), Some(2));
        pages.invalidate_tag(key).await.unwrap();
        assert_eq!(pages.get(key), None, "{key}");
    }
    let writer = pages.clone();
    let load = async move || writer.invalidate_tag("racing").await.map(|()| 2);
    pages.get_or_load_stale("racing", load).await.unwrap();
    assert_eq!(pages.get("racing"), None);
}

async fn prefix_watch_gets_keys_from_every_kind_of_writer() {
    let [a, b] = start_cluster([peer("shop", "a"), peer("shop", "b")]).await;
    let pages = b.cache::<u8>("pages").unwrap();
    let mut watch = a.watch(WatchFilter::namespace("pages").prefix("eu/")).await;
    let mut others = a.watch(WatchFilter::namespace("users")).await;
    a.invalidate("pages", "eu/own").await.unwrap();
    sleep(3 * SECOND).await;
    pages.invalidate_keys(["us/cache", "eu/cache"]).await.unwrap();
    let _ = pages.begin_write("eu/write").await.unwrap().insert(1);
    b.invalidate("users", "ann").await.unwrap();
    for key in ["eu/own", "eu/cache", "eu/write"] {
        assert_eq!(next_key(&mut watch).await.as_deref(), Some(key));
    }
    assert_eq!(next_key(&mut others).await, None, "other namespaces keep their hashes");

    let visitor = start(peer("shop", "c").seed(b.status().addr.to_string())).await;
    visitor.invalidate("pages", "eu/hasty").await.unwrap();
    assert!(visitor.ready().await);
    visitor.invalidate("pages", "eu/ready").await.unwrap();
    visitor.invalidate("users", "ann").await.unwrap();
    for key in ["eu/hasty", "eu/ready"] {
        assert_eq!(next_key(&mut watch).await.as_deref(), Some(key));
    }
    assert_eq!(next_key(&mut others).await, None);
}

simulated!(prefix_watch_gets_keys_from_every_kind_of_writer);
