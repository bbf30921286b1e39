//! Schedule exploration with shuttle, and the fixtures that all scenarios share.

use shuttle::scheduler::{PctScheduler, RandomScheduler, Scheduler};
use shuttle::{Config, MaxSteps, Runner};
use weft_proto::id::KeyHash;
use weft_test_support::seeds::sweep;

use crate::canary::{self, Canary};
use weft_cache_interleaved::sync;
use weft_cache_interleaved::sync::atomic::AtomicU64;
use weft_cache_interleaved::sync::atomic::Ordering::SeqCst;
use weft_cache_interleaved::{EntryMeta, Settings, Store, Ticket, TimeSource};

/// Runs per scenario with a random choice at every step.
const RANDOM_ROUNDS: usize = 1_000;
/// Runs per scenario with probabilistic concurrency testing (PCT), in which a thread runs until one
/// of a few random preemption points. This finds bugs that need a few well-placed context switches
/// sooner.
const PCT_ROUNDS: usize = 1_000;
const PCT_DEPTH: usize = 3;
/// Multiplier of the PCT runs for short scenarios that fail only with rare preemption points.
const LONG_MULTIPLIER: usize = 20;
/// Scheduling points within a load, which make it likely to be overtaken.
const LOAD_STEPS: usize = 8;
/// A fixed seed, so that failures are reproducible.
const SEED: u64 = 0x77ef_7001;
/// Step limit per run. It is far above what any scenario needs, so reaching it indicates a
/// livelock.
const STEPS_MAX: usize = 100_000;
/// Stack size of each coroutine. Unoptimised builds need large stacks.
const STACK_BYTES: usize = 1 << 18;

/// Runs a scenario under many schedules. The scenario must drop its store before it returns.
pub(crate) fn explore(scenario: impl Fn() + Send + Sync + Clone + 'static) {
    for seed in sweep(SEED..SEED + 1) {
        run(RandomScheduler::new_from_seed(seed, RANDOM_ROUNDS), scenario.clone());
        run(PctScheduler::new_from_seed(seed, PCT_DEPTH, PCT_ROUNDS), scenario.clone());
    }
}

/// Like [`explore`], but with many more PCT schedules and no random ones.
pub(crate) fn explore_long(scenario: impl Fn() + Send + Sync + Clone + 'static) {
    for seed in sweep(SEED..SEED + 1) {
        run(
            PctScheduler::new_from_seed(seed, PCT_DEPTH, LONG_MULTIPLIER * PCT_ROUNDS),
            scenario.clone(),
        );
    }
}

fn run(scheduler: impl Scheduler + 'static, scenario: impl Fn() + Send + Sync + 'static) {
    let mut config = Config::new();
    config.stack_size = STACK_BYTES;
    config.max_steps = MaxSteps::FailAfter(STEPS_MAX);
    config.silence_warnings = true;
    Runner::new(scheduler, config).run(move || {
        sync::reset();
        canary::reset();
        scenario();
        while sync::drop_left() {}
        assert!(sync::is_quiet(), "a guard or deferred work remains after the run");
        canary::assert_all_dropped_once();
    });
}

/// Creates a store, by default with two shards of two entries each.
pub(crate) fn store(configure: impl FnOnce(&mut Settings<Canary>)) -> Store<Canary> {
    let mut settings = Settings::new(TimeSource::new(|| 1));
    settings.capacity = 4;
    settings.is_foreign = false; // writers free nodes inline, so frees interleave with other steps
    configure(&mut settings);
    Store::new(settings).expect("allocation succeeds")
}

/// A key with its hash.
#[derive(Clone, Copy)]
pub(crate) struct Key {
    pub(crate) hash: KeyHash,
    pub(crate) name: &'static [u8],
}

/// Builds a key whose hash has the given fingerprint, hash shard, fence bucket and table position.
/// Odd fence buckets belong to the second table shard.
const fn key(
    name: &'static [u8],
    fingerprint: u64,
    hash_shard: u64,
    bucket: u64,
    position: u64,
) -> Key {
    Key { hash: KeyHash(fingerprint << 48 | hash_shard << 40 | bucket << 32 | position), name }
}

/// The key that most scenarios use.
pub(crate) const ANN: Key = key(b"user/ann", 3, 1, 2, 7);
/// A key that shares only its table shard with [`ANN`].
pub(crate) const BOB: Key = key(b"user/bob", 5, 2, 4, 8);
/// Another key like [`BOB`].
pub(crate) const CAT: Key = key(b"user/cat", 7, 3, 6, 9);
/// A key in the other table shard.
pub(crate) const DAN: Key = key(b"user/dan", 9, 4, 1, 7);
/// The tag of every entry that [`write`] and loads store.
pub(crate) const TAG: u32 = 7;

/// The metadata of most entries.
pub(crate) const META: EntryMeta<'static> = EntryMeta { ttl: None, tags: &[TAG], refused: None };

/// Looks up `key` and returns its version.
pub(crate) fn get(store: &Store<Canary>, key: Key) -> Option<u64> {
    store.with(key.hash, key.name, |entry| entry.value().read())
}

/// Performs a write with an instantaneous source change.
pub(crate) fn write(store: &Store<Canary>, key: Key, version: u64) {
    finish_write(store, key, store.begin_fill(), version);
}

/// Completes the write that began with `ticket`. Returns `true` if the value was stored.
pub(crate) fn finish_write(store: &Store<Canary>, key: Key, ticket: Ticket, version: u64) -> bool {
    store.write(ticket, key.hash, key.name, Canary::new(version), META).is_ok()
}

/// The source of truth, modelled as an increasing version number.
pub(crate) struct Source {
    version: AtomicU64,
    /// The latest version whose invalidation has returned.
    announced: AtomicU64,
}

impl Source {
    pub(crate) fn new() -> Self {
        Self { version: AtomicU64::new(0), announced: AtomicU64::new(0) }
    }

    /// Returns the current version.
    pub(crate) fn read(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// Changes the source and then invalidates, as an application would.
    pub(crate) fn change(&self, invalidate: impl FnOnce(u64)) {
        let version = self.version.fetch_add(1, SeqCst) + 1;
        invalidate(version);
        self.announced.fetch_max(version, SeqCst);
    }

    /// Runs `read`, and asserts that its result is no older than the version announced beforehand.
    pub(crate) fn check_fresh(&self, read: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let floor = self.announced.load(SeqCst);
        let found = read();
        if let Some(found) = found {
            assert!(found >= floor, "version {found} found after {floor} was announced");
        }
        found
    }

    /// Looks up `key`, and asserts that the result is not stale.
    pub(crate) fn get(&self, store: &Store<Canary>, key: Key) -> Option<u64> {
        self.check_fresh(|| get(store, key))
    }

    /// Looks up `key`, and loads it on a miss.
    pub(crate) fn get_or_load(&self, store: &Store<Canary>, key: Key) {
        if self.get(store, key).is_none() {
            let ticket = store.begin_fill();
            let loaded = Canary::new(self.read());
            (0..LOAD_STEPS).for_each(|_| canary::step());
            let _ = store.fill(ticket, key.hash, key.name, loaded, META);
        }
    }
}
