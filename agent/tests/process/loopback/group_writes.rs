//! Groups over two meshes: what one peer writes as one, nobody on the other finds in part.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use weft::{Cache, Reservation, Written};

use super::{all_see_each_other, eventually, peer, start};

/// As many as there can be: so a group takes long enough to be met halfway, if it could.
const KEYS: u32 = 256;
const WRITES: u32 = 200;

fn keys() -> impl Iterator<Item = [u8; 4]> {
    (0..KEYS).map(u32::to_le_bytes)
}

/// Looks all keys up without a pause, and loads them when they are gone.
fn read(cache: &Cache<u32>, source: &AtomicU32, loads: &AtomicU32, end: &AtomicBool) {
    while !end.load(SeqCst) {
        let found = cache.get_many(keys());
        let there = found.iter().flatten().count();
        assert!(there == 0 || there == found.len(), "{there} of {}", found.len());
        assert!(found.iter().all(|value| *value == found[0]), "{found:?}");
        if there == 0 {
            let begun: Vec<_> = keys().map(|key| cache.reserve(key)).collect();
            let value = source.load(SeqCst);
            if !begun.iter().any(Reservation::is_overtaken) {
                begun.into_iter().for_each(|load| _ = load.fill(value));
                loads.fetch_add(1, SeqCst);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn another_peer_drops_the_keys_of_a_group_as_one() {
    let writes = start(peer("groups", "a")).await;
    let reads = start(peer("groups", "b").seed(writes.status().addr.to_string())).await;
    let meshes = [writes, reads];
    all_see_each_other(&meshes).await;
    let [writer, reader] = [0, 1].map(|at: usize| meshes[at].cache::<u32>("accounts").unwrap());
    let shared =
        std::sync::Arc::new((AtomicU32::new(0), AtomicU32::new(0), AtomicBool::new(false)));
    let reading = tokio::task::spawn_blocking({
        let shared = std::sync::Arc::clone(&shared);
        move || read(&reader, &shared.0, &shared.1, &shared.2)
    });
    let (source, loads, end) = &*shared;
    // Fills are per key, not atomic. Each write therefore waits until the reader has filled all
    // keys, or the reader could see its own partial fill.
    eventually("the other peer has loaded them", || loads.load(SeqCst) > 0).await;
    for _ in 0..WRITES {
        let before = loads.load(SeqCst);
        let write = writer.begin_write_all(keys()).await.unwrap();
        let value = source.fetch_add(1, SeqCst) + 1;
        assert_eq!(write.insert(keys().map(|_| Some(value))), Written::Stored);
        assert!(writer.get_many(keys()).iter().all(|held| *held == Some(value)));
        eventually("the other peer has loaded them again", || {
            loads.load(SeqCst) > before || reading.is_finished()
        })
        .await;
    }
    end.store(true, SeqCst);
    reading.await.unwrap();
}
