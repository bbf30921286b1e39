//! An audit compares the entries of stored caches.

use std::time::Duration;

use weft::inspect::AuditOptions;
use weft::{Mesh, Raw};
use weft_store::{MemoryStore, StoredCache};

#[tokio::test]
async fn audit_distinguishes_a_cached_absence_from_a_value() {
    let peer = |name| Mesh::builder("shop").name(name).bind(([127, 0, 0, 1], 0).into());
    let one = peer("one").start().await.unwrap();
    let other = peer("other").seed(one.status().addr.to_string()).start().await.unwrap();
    let mut caches = Vec::new();
    for (mesh, ann) in [(&one, Some(String::new())), (&other, None)] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
        let builder =
            StoredCache::builder(mesh.cache_builder("users"), MemoryStore::default(), Raw);
        caches.push(
            builder.audit("v1", |name: &String, digest| digest.update(name)).build().unwrap(),
        );
        let entries = mesh.cache::<Option<String>>("users").unwrap();
        assert!(entries.reserve("ann").fill(ann) && entries.reserve("bob").fill(None));
    }
    let mut options = AuditOptions::default();
    options.rechecks = vec![Duration::ZERO];
    let report = one.inspector().audit(options, |_| {}).await.unwrap();
    let keys = Vec::from_iter(report.mismatches.iter().map(|mismatch| &mismatch.key));
    assert_eq!((keys, report.namespaces[0].compared), (vec![&b"ann".to_vec()], 2), "{report:?}");
}
