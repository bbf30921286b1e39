//! Tests that removed values count towards a store's memory for only a short time.

use std::sync::Arc;

use super::{StoreExt, hash_of};
use crate::{Settings, Store, TimeSource};

/// Each value is a clone of one `Arc`, whose count is the number of values in memory.
type Value = Arc<()>;

const LIMIT: usize = 32;

/// Returns stores that hold [`LIMIT`] values by count, and by weight in one and in many shards.
fn stores() -> [Store<Value>; 3] {
    [LIMIT, 1_000, 1_000_000].map(|capacity| {
        let mut settings =
            Settings { capacity, is_foreign: false, ..Settings::new(TimeSource::default()) };
        if capacity > LIMIT {
            settings.weigher = Some((Arc::new(|_, _| 1 << 20), (LIMIT as u64) << 20));
        }
        Store::new(settings).unwrap()
    })
}

#[test]
fn memory_stays_near_the_limit_however_values_are_removed() {
    for cause in ["evicted", "replaced", "invalidated", "received", "cleared"] {
        for store in stores() {
            let (value, mut peak) = (Value::default(), 0);
            for number in 0..500 {
                let hash = hash_of(if cause == "replaced" { number % 30 } else { number });
                store.put(hash, b"k", Arc::clone(&value));
                match cause {
                    "invalidated" => store.remove(hash),
                    "received" => store.apply(&[hash.0]),
                    "cleared" => store.clear(),
                    _ => {}
                }
                peak = peak.max(Arc::strong_count(&value) - 1);
            }
            assert!(peak <= LIMIT * 5 / 4, "{peak} {cause} values were in memory");
        }
    }
}

#[test]
fn writer_within_a_read_does_not_wait_for_itself_and_memory_recovers() {
    for store in stores() {
        let value = Value::default();
        let put = |number| store.put(hash_of(number), b"k", Arc::clone(&value));
        put(0);
        store.with(hash_of(0), b"k", |_| (1..20_000).for_each(put)).unwrap();
        (0..LIMIT as u64).for_each(put);
        assert!(Arc::strong_count(&value) <= 2 * LIMIT);
    }
}
