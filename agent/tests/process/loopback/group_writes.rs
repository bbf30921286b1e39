//! Atomicity of group writes: another peer never observes a partly invalidated group.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use weft::Cache;
use weft::cache::{Reservation, Written};

use super::{eventually, peer, start_cluster};

/// The largest possible group, so that a non-atomic apply would be slow enough to observe.
const KEYS: u32 = 256;
const WRITES: u32 = 200;

fn keys() -> impl Iterator<Item = [u8; 4]> {
    (0..KEYS).map(u32::to_le_bytes)
}

/// Reads all keys in a tight loop, and reloads them when they are invalidated.
fn read(cache: &Cache<u32>, source: &AtomicU32, loads: &AtomicU32, stop: &AtomicBool) {
    while !stop.load(SeqCst) {
        let found = cache.get_many(keys());
        let present = found.iter().flatten().count();
        assert!(present == 0 || present == found.len(), "{present} of {}", found.len());
        assert!(found.iter().all(|value| *value == found[0]), "{found:?}");
        if present == 0 {
            let reservations: Vec<_> = keys().map(|key| cache.reserve(key)).collect();
            let value = source.load(SeqCst);
            if !reservations.iter().any(Reservation::is_overtaken) {
                reservations.into_iter().for_each(|load| _ = load.fill(value));
                loads.fetch_add(1, SeqCst);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn group_write_is_invalidated_atomically_on_other_peers() {
    let meshes = start_cluster([peer("groups", "a"), peer("groups", "b")]).await;
    let [writer, reader] =
        [0, 1].map(|index: usize| meshes[index].cache::<u32>("accounts").unwrap());
    let shared =
        std::sync::Arc::new((AtomicU32::new(0), AtomicU32::new(0), AtomicBool::new(false)));
    let reading = tokio::task::spawn_blocking({
        let shared = std::sync::Arc::clone(&shared);
        move || read(&reader, &shared.0, &shared.1, &shared.2)
    });
    let (source, loads, stop) = &*shared;
    // Fills are per key, not atomic. Each write therefore waits until the reader has filled all
    // keys, or the reader could see its own partial fill.
    eventually("the reader fills the keys", || loads.load(SeqCst) > 0).await;
    for _ in 0..WRITES {
        let before = loads.load(SeqCst);
        let write = writer.begin_write_all(keys()).await.unwrap();
        let value = source.fetch_add(1, SeqCst) + 1;
        assert_eq!(write.insert(keys().map(|_| Some(value))), Written::Stored);
        assert!(writer.get_many(keys()).iter().all(|cached| *cached == Some(value)));
        eventually("the reader refills the keys", || {
            loads.load(SeqCst) > before || reading.is_finished()
        })
        .await;
    }
    stop.store(true, SeqCst);
    reading.await.unwrap();
}
