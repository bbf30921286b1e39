//! Reads that overlap with a replica's answers to other tasks, in virtual time.

use std::time::Duration;

use tokio::time::sleep;
use weft::{Mesh, Raw};

use super::faulty::{change, mesh};
use crate::key_set::KeySet;
use crate::{Change, MemoryStore, Page, Store, StoreError, Stored, StoredCache, replica};

struct Overlapping {
    values: MemoryStore,
    reads_in_task: bool,
}

impl Store for Overlapping {
    async fn get_many(&self, keys: &[&[u8]]) -> Result<Vec<Option<Stored>>, StoreError> {
        tokio::spawn(async { replica::note_answer() }).await.unwrap();
        self.values.get_many(keys).await
    }

    async fn write(&self, changes: &[Change]) -> Result<(), StoreError> {
        self.values.write(changes).await
    }

    async fn scan(
        &self,
        prefix: &[u8],
        from: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, StoreError> {
        self.values.scan(prefix, from, limit).await
    }

    fn reads_in_task(&self) -> bool {
        self.reads_in_task
    }
}

#[tokio::test(start_paused = true)]
async fn values_of_unknown_source_last_ten_minutes() {
    for reads_in_task in [false, true] {
        let store = Overlapping { values: MemoryStore::default(), reads_in_task };
        store.write(&[change("a", "old")]).await.unwrap();
        // A standalone mesh would count no records.
        let mesh =
            Mesh::builder("shop").bind("127.0.0.1:0".parse().unwrap()).start().await.unwrap();
        let users = StoredCache::<String>::builder(mesh.cache_builder("users"), store, Raw);
        let users = users.build().unwrap();
        users.fetch("a").await.unwrap();
        sleep(Duration::from_secs(590)).await;
        assert!(users.get("a").is_some());
        sleep(Duration::from_secs(30)).await;
        assert_eq!(users.get("a").is_some(), reads_in_task);
        mesh.refresh().await;
        assert_eq!(mesh.metrics().records_issued, 0, "other peers keep their own values");
    }
}

#[tokio::test]
async fn scanned_key_that_is_too_long_does_not_spare_the_others() {
    let mesh = mesh().await;
    let users = mesh.cache::<u8>("users").unwrap();
    users.read_through("a", async || std::io::Result::Ok(1)).await.unwrap();
    let mut keys = KeySet::default();
    keys.insert(b"a".to_vec());
    keys.insert(vec![0; 100_000]);
    keys.invalidate(&users).await;
    assert_eq!(users.get("a"), None);
}
