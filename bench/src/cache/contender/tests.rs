//! Checks that every contender has the semantics that the workloads rely on.

use super::*;
use crate::cache::workload;

type Built<K, V> = (ContenderSpec<K, V>, Box<dyn Benchmark<K, V>>);

fn build_all<K: Key, V: Value>(entries: usize) -> Vec<Built<K, V>> {
    let build = |spec: ContenderSpec<K, V>| {
        let cache = (spec.build)(Capacity { entries, single_shard: false })
            .expect("contender should build");
        (spec, cache)
    };
    all().into_iter().map(build).collect()
}

#[test]
fn contenders_support_fill_overwrite_and_remove() {
    let (keys, values) = (workload::text_keys(1, 3), workload::blocks(3));
    for (spec, cache) in build_all(1_000) {
        if spec.kind == Kind::ReadOnly {
            continue;
        }
        let name = spec.name;
        assert_eq!(cache.borrow(&keys[0]), None, "{name}");
        cache.fill(&keys[0], &values[0]);
        cache.overwrite(&keys[1], &values[1]);
        assert_eq!(cache.borrow(&keys[0]), Some(0), "{name}");
        assert_eq!(cache.cloned(&keys[1]), Some(values[1].clone()), "{name}");
        cache.overwrite(&keys[1], &values[2]);
        assert_eq!(cache.borrow(&keys[1]), Some(2), "{name}");
        cache.run_pending_tasks();
        assert_eq!(cache.resident(&keys), 2, "{name}");
        cache.remove(&keys[0]);
        assert_eq!((cache.borrow(&keys[0]), cache.cloned(&keys[0])), (None, None), "{name}");
        cache.fill(&keys[0], &values[0]);
        assert_eq!(cache.borrow(&keys[0]), Some(0), "{name}: removed key should be refillable");
    }
}

#[test]
fn contenders_keep_preloaded_entries_and_respect_capacity() {
    let keys = workload::number_keys(1, 20_000);
    for (spec, mut cache) in build_all::<u64, u64>(2_000) {
        let name = spec.name;
        cache.preload(&keys[..1_000], &keys[..1_000]);
        let found = keys[..1_000].iter().filter(|key| cache.borrow(key).is_some()).count();
        assert!(found >= 900, "{name}: {found} of 1000");
        if matches!(spec.kind, Kind::Weft | Kind::Competitor) {
            keys.iter().for_each(|key| cache.fill(key, key));
            cache.run_pending_tasks();
            let resident = cache.resident(&keys);
            // scc rounds up to a power of two: 2,048.
            assert!((1_000..=2_048).contains(&resident), "{name}: {resident}");
        }
    }
}

#[test]
fn loading_contenders_load_a_key_once() {
    let (keys, values) = (workload::text_keys(1, 1), workload::blocks(2));
    for spec in loading() {
        let cache = (spec.build)(Capacity { entries: 1_000, single_shard: false });
        let cache = cache.expect("contender should build");
        let loaded: Vec<_> =
            values.iter().map(|value| cache.load(&keys[0], value.clone())).collect();
        assert_eq!(loaded, [values[0].clone(), values[0].clone()], "{}", spec.name);
    }
}

#[test]
fn legend_lists_every_contender() {
    let names: Vec<&str> = all().iter().chain(&weighted()).map(|spec| spec.name).collect();
    let described: Vec<&str> = legend().into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, described);
}

#[test]
fn entry_sizes_have_the_stated_mean() {
    let total: u64 = (0..100_000_u64).map(|key| u64::from(size_of_entry(&key.bytes()))).sum();
    assert!((total / 100_000).abs_diff(SIZE_MEAN_BYTES) < SIZE_MEAN_BYTES / 100, "{total}");
}
