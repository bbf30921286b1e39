//! Compares the eviction policy with LRU and LFU on a trace whose access pattern changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{StoreExt, hash_of, store};
use crate::settings::Weigher;
use crate::{Settings, Store, TimeSource};

const CAPACITY: usize = 1_000;
const PHASE_REQUESTS: u64 = 30_000;
/// Number of keys in a Zipf distribution.
const KEYS: u64 = 20_000;

/// Returns a uniform number in `[0, 1)` that depends only on `index`.
fn uniform(index: u64) -> f64 {
    (hash_of(!index).0 >> 11) as f64 / (1_u64 << 53) as f64
}

/// Returns a rank that approximates a Zipf distribution with exponent 1.
fn zipf(index: u64) -> u64 {
    (KEYS as f64).powf(uniform(index)) as u64
}

/// Returns the key of a request. Phases that favour LFU alternate with phases that favour LRU.
fn key_at(index: u64) -> u64 {
    match index / PHASE_REQUESTS {
        // Stable popularity.
        0 => zipf(index),
        // A working set of 500 keys that drifts by one key every ten requests.
        1 => 1_000_000 + index / 10 + (500.0 * uniform(index)) as u64,
        // The first distribution again, interleaved with a scan.
        2 if index.is_multiple_of(2) => 2_000_000 + index,
        2 => zipf(index),
        // Different keys become popular.
        _ => 3_000_000 + zipf(index),
    }
}

/// Replays the trace and returns the hit ratio of each phase. `request` returns `true` on a hit.
fn replay(mut request: impl FnMut(u64) -> bool) -> [f64; 4] {
    [0, 1, 2, 3].map(|phase| {
        let requests = phase * PHASE_REQUESTS..(phase + 1) * PHASE_REQUESTS;
        requests.filter(|&index| request(key_at(index))).count() as f64 / PHASE_REQUESTS as f64
    })
}

/// Returns an exact LRU cache or, if `counts_hits`, an LFU cache that breaks ties by LRU.
fn model(counts_hits: bool) -> impl FnMut(u64) -> bool {
    let (mut ranks, mut order, mut now) = (BTreeMap::new(), BTreeSet::new(), 0_u64);
    move |key| {
        now += 1;
        let old: Option<(u64, u64)> = ranks.get(&key).copied();
        if let Some(rank) = old {
            order.remove(&(rank, key));
        } else if ranks.len() == CAPACITY
            && let Some((_, victim)) = order.pop_first()
        {
            ranks.remove(&victim);
        }
        let rank = (old.map_or(0, |(hits, _)| hits + u64::from(counts_hits)), now);
        ranks.insert(key, rank);
        order.insert((rank, key));
        old.is_some()
    }
}

#[test]
fn hit_ratio_on_a_mixed_trace_beats_lfu_and_lru() {
    let store = store(CAPACITY);
    let weft = replay(|key| {
        let is_hit = store.get(hash_of(key), b"k").is_some();
        assert!(is_hit || store.try_fill(store.begin_fill(), hash_of(key), b"k", ()));
        is_hit
    });
    let (lru, lfu) = (replay(model(false)), replay(model(true)));
    let overall = |phases: [f64; 4]| phases.iter().sum::<f64>() / 4.0;
    let row = |name, phases| format!("{name}: {phases:.4?}, overall {:.4}", overall(phases));
    let table = [row("Weft", weft), row("LRU", lru), row("LFU", lfu)].join("\n");
    println!("{table}");
    assert!(lfu[0] > lru[0] && lru[1] > lfu[1], "the trace must favour each in turn\n{table}");
    assert!(overall(weft) > overall(lfu), "{table}");
    assert!([0, 1, 3].iter().all(|&phase| weft[phase] > lfu[phase]), "{table}");
    assert!([0, 2, 3].iter().all(|&phase| weft[phase] > lru[phase]), "{table}");
    assert!(overall(weft) > overall(lru), "{table}");
    // Eviction does not match the better policy in every phase. These floors bound the gaps.
    assert!(weft[1] > 0.9 * lru[1] && weft[2] > 0.75 * lfu[2], "{table}");
}

/// Returns a store in which `CAPACITY` entries of weight 100 fit.
fn weighted_store(capacity: usize) -> Store<u32> {
    let weigher: Weigher<u32> = Arc::new(|_, &weight| weight);
    let weigher = Some((weigher, 100 * CAPACITY as u64));
    Store::new(Settings { capacity, weigher, ..Settings::new(TimeSource::default()) }).unwrap()
}

/// Returns `true` on a hit, and otherwise stores `weight` as the value.
fn request(store: &Store<u32>, key: u64, weight: u32) -> bool {
    let is_hit = store.get(hash_of(key), b"k").is_some();
    assert!(is_hit || store.try_fill(store.begin_fill(), hash_of(key), b"k", weight));
    is_hit
}

#[test]
fn hit_ratio_under_max_weight_is_within_a_point_of_a_counted_store() {
    let counted = store(CAPACITY);
    let expected = replay(|key| request(&counted, key, 0));
    // Both limits bind, and then only the weight: in one shard, in four, and in 64 sparse ones.
    for capacity in [CAPACITY, 2 * CAPACITY, 5 * CAPACITY, 100 * CAPACITY] {
        let weighted = weighted_store(capacity);
        let ratios = replay(|key| request(&weighted, key, 100));
        let is_close = (0..4).all(|phase| ratios[phase] > expected[phase] - 0.01);
        assert!(is_close, "capacity {capacity}: {ratios:.4?}, but {expected:.4?} by count");
        weighted.check_invariants();
    }
}

#[test]
fn hit_ratio_under_max_weight_resists_scans_with_varied_weights() {
    let scan: fn(u64) -> u64 = |index| if index % 2 == 0 { KEYS + index } else { zipf(index) };
    let cycle: fn(u64) -> u64 = |index| index % (CAPACITY as u64 * 3 / 2);
    for (name, key_at) in [("scan", scan), ("cycle", cycle)] {
        let ratio = |store: &Store<u32>| {
            let weight = |key| 1 + (hash_of(key << 32).0 % 199) as u32;
            let keys = (0..2 * PHASE_REQUESTS).map(key_at);
            let hits = keys.filter(|&key| request(store, key, weight(key))).count();
            hits as f64 / (2 * PHASE_REQUESTS) as f64
        };
        // The weights average 100, so both stores have room for as many entries.
        let (by_weight, by_count) =
            (ratio(&weighted_store(100 * CAPACITY)), ratio(&store(CAPACITY)));
        assert!(by_weight > by_count - 0.01, "{name}: {by_weight:.4}, but {by_count:.4} by count");
    }
}
