//! A stored cache follows the tiers and the write guard of its underlying cache.

use std::time::Duration;

use weft::{Mesh, Plan, PublishError, Raw, Tier, WriteFacts};
use weft_store::{FileStore, SaveError, StoredCache};

#[tokio::test]
async fn stored_cache_follows_tiers_and_the_write_guard() {
    let peer = |name| Mesh::builder("shop").name(name).bind(([127, 0, 0, 1], 0).into());
    let one = peer("one").start().await.expect("a free port");
    let other = peer("other").seed(one.status().addr.to_string());
    let other = other.start().await.expect("a free port");
    for mesh in [&one, &other] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let folder = tempfile::tempdir().expect("a temporary directory");
    let store = FileStore::open(&folder).expect("an empty directory");
    let [writer, reader] = [&one, &other].map(|mesh| {
        let cache = mesh.cache_builder("users").immediate_timeout(Duration::from_secs(90));
        let cache = cache.strategy(|key: &[u8], _: &WriteFacts| {
            Plan::new(Tier::Immediate, "test").quorum(if key == b"two" { 2 } else { 1 })
        });
        let cache = cache.write_guard(|key, _| match key {
            b"root" => Err("read-only".to_owned()),
            _ => Ok(()),
        });
        StoredCache::<String>::builder(cache, store.clone(), Raw).build().expect("a valid cache")
    });
    let read = async |key| reader.fetch(key).await.expect("the store responds");

    for round in 0..20 {
        writer.put("ann", round.to_string()).await.expect("the other peer confirms");
        assert_eq!(read("ann").await, Some(round.to_string()));
    }
    let unconfirmed = writer.put("two", "saved".to_owned()).await;
    assert!(matches!(unconfirmed, Err(SaveError::Unconfirmed(_))), "{unconfirmed:?}");
    assert_eq!(read("two").await.as_deref(), Some("saved"));
    let refused = writer.put("root", "changed".to_owned()).await;
    assert!(matches!(refused, Err(SaveError::Publish(PublishError::Refused { .. }))));
    assert_eq!(read("root").await, None);
}
