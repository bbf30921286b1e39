//! Stress test of hard and soft invalidations by tag, prefix and namespace, under packet loss.
//!
//! The source has one version counter. Each change increments it and each load returns it, so a
//! value reveals its age. Writers log which keys each record covers. Once a reader's peer has
//! applied a record, it must not return a covered value older than that record's change. The
//! exception is a value marked as stale, if only soft invalidations cover it.

use std::iter::repeat_n;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use pollster::block_on;
use weft::{Cache, EntryOptions, Invalidate, Mesh};
use weft_proto::rng::Rng;
use weft_test_support::wait_until;

use super::measurement::Meshes;
use crate::netns::Net;
use crate::support::{NAMESPACE, TIMEOUT};

/// The first peers write, and the others read.
const WRITERS: usize = 2;
const PEERS: usize = 4;
/// Two, so that one reader can find the other's load in flight.
const READERS_EACH: usize = 2;
/// Number of tags, and of prefixes. There is one key for each combination.
const GROUPS: usize = 8;
const KEYS: usize = GROUPS * GROUPS;
/// The reads between a writer's changes. A good share of the keys then stays cached, however slow
/// the readers are.
const READS_PER_CHANGE: usize = KEYS;
/// The least pause between a writer's changes.
const PAUSE: Duration = Duration::from_millis(2);
/// Latency of the source.
const LOAD_LATENCY: Duration = Duration::from_micros(200);
/// Total fresh and stale hits to check before the test ends, which takes a few seconds.
const CURRENT_MIN: usize = 20_000;
const STALE_MIN: usize = 300;

#[derive(Clone, Copy)]
enum Scope {
    Tag(usize),
    Prefix(usize),
    All,
}

impl Scope {
    fn covers(self, key: usize) -> bool {
        match self {
            Self::Tag(tag) => key % GROUPS == tag,
            Self::Prefix(prefix) => key / GROUPS == prefix,
            Self::All => true,
        }
    }
}

/// The invalidation in one record.
struct Change {
    scope: Scope,
    is_soft: bool,
    /// The source's version after this change.
    version: u64,
}

/// The source of truth.
#[derive(Default)]
struct Source {
    version: AtomicU64,
    /// The number of keys that all readers have visited.
    reads: AtomicUsize,
    /// Each writer's changes, in stream order.
    changes: [Mutex<Vec<Change>>; WRITERS],
}

impl Source {
    /// Repeatedly changes the source and invalidates the affected keys, until `stop` is set.
    fn run_writer(&self, writer: usize, mesh: &Mesh, stop: &AtomicBool) {
        let mut rng = Rng::new(writer as u64);
        let mut due = 0;
        while !stop.load(SeqCst) {
            if self.reads.load(SeqCst) < due {
                thread::sleep(PAUSE);
                continue;
            }
            due = self.reads.load(SeqCst) + READS_PER_CHANGE;
            let (group, is_soft) = (rng.below(GROUPS), rng.below(2) == 0);
            let scope = match rng.below(32) {
                0 => Scope::All,
                1..16 => Scope::Tag(group),
                _ => Scope::Prefix(group),
            };
            let version = self.version.fetch_add(1, SeqCst) + 1;
            let mut changes = self.changes[writer].lock().expect("lock is not poisoned");
            changes.push(Change { scope, is_soft, version });
            drop(changes);
            match scope {
                Scope::Tag(tag) => {
                    publish(mesh.invalidate_tag(NAMESPACE, tag.to_string()), is_soft);
                }
                Scope::Prefix(prefix) => {
                    publish(mesh.invalidate_prefix(NAMESPACE, format!("{prefix}/")), is_soft);
                }
                Scope::All => publish(mesh.invalidate_all(NAMESPACE), is_soft),
            }
            thread::sleep(PAUSE);
        }
    }
}

fn publish<K: AsRef<[u8]>>(invalidate: Invalidate<'_, K>, is_soft: bool) {
    let invalidate = if is_soft { invalidate.soft() } else { invalidate };
    invalidate.blocking().expect("the queue is not full");
}

/// The lowest versions of a key that a cache may return.
#[derive(Clone, Copy, Default)]
struct MinVersions {
    current: u64,
    /// Applies to values marked as stale.
    stale: u64,
}

/// Hit counts shared by all readers. They stop together, because a lone reader never finds a load
/// in flight and so never gets a stale value.
#[derive(Debug, Default)]
struct Hits {
    current: AtomicUsize,
    /// Hits marked as stale.
    stale: AtomicUsize,
}

impl Hits {
    fn is_enough(&self) -> bool {
        self.current.load(SeqCst) >= CURRENT_MIN && self.stale.load(SeqCst) >= STALE_MIN
    }
}

struct Reader<'a> {
    mesh: &'a Mesh,
    hits: &'a Hits,
    cache: Cache<u64>,
    source: Arc<Source>,
    /// Number of records from each writer that this peer has applied.
    applied: [usize; WRITERS],
    min_versions: [MinVersions; KEYS],
}

impl<'a> Reader<'a> {
    fn new(mesh: &'a Mesh, source: &Arc<Source>, hits: &'a Hits) -> Self {
        let cache = mesh.cache_builder(NAMESPACE).stale_while_revalidate(true).build();
        Self {
            mesh,
            hits,
            cache: cache.expect("a valid name"),
            source: Arc::clone(source),
            applied: [0; WRITERS],
            min_versions: [MinVersions::default(); KEYS],
        }
    }

    /// Raises `min_versions` according to the records that this peer has applied so far.
    fn update_min_versions(&mut self) {
        block_on(self.mesh.refresh());
        let streams = self.mesh.status().streams;
        for (writer, changes) in self.source.changes.iter().enumerate() {
            let name = format!("host-{writer}");
            let Some(stream) = streams.iter().find(|stream| stream.peer == name) else { continue };
            let applied = usize::try_from(stream.applied).expect("fits in usize");
            let changes = changes.lock().expect("lock is not poisoned");
            for change in &changes[self.applied[writer]..applied] {
                for key in (0..KEYS).filter(|&key| change.scope.covers(key)) {
                    let min = &mut self.min_versions[key];
                    min.current = min.current.max(change.version);
                    if !change.is_soft {
                        min.stale = min.stale.max(change.version);
                    }
                }
            }
            self.applied[writer] = applied;
        }
    }

    /// Reads each key with and without allowing stale values, and loads it on a miss.
    fn read_all(&mut self) {
        for key in 0..KEYS {
            if key % GROUPS == 0 {
                self.update_min_versions();
            }
            self.source.reads.fetch_add(1, SeqCst);
            let text = format!("{}/{}", key / GROUPS, key % GROUPS);
            if let Some(value) = self.cache.get(&text) {
                self.check(&text, value, self.min_versions[key].current);
                self.hits.current.fetch_add(1, SeqCst);
            }
            let (cache, source, name) =
                (self.cache.clone(), Arc::clone(&self.source), text.clone());
            // A loader's result is stored without tags, so this loader fills the entry itself and
            // returns an error.
            let load = async move || {
                let reservation = cache.reserve(&name);
                let version = source.version.load(SeqCst);
                thread::sleep(LOAD_LATENCY);
                let tag = EntryOptions::new().tag((key % GROUPS).to_string());
                reservation.fill_with_options(version, &tag);
                Err::<u64, ()>(())
            };
            match block_on(self.cache.get_or_load_stale(&text, load)) {
                Ok(found) if found.stale.is_some() => {
                    self.check(&text, found.value, self.min_versions[key].stale);
                    self.hits.stale.fetch_add(1, SeqCst);
                }
                Ok(found) => self.check(&text, found.value, self.min_versions[key].current),
                Err(_) => {}
            }
        }
    }

    fn check(&self, key: &str, version: u64, min_version: u64) {
        let name = self.mesh.name();
        assert!(
            version >= min_version,
            "{name} returned version {version} of {key}, and has applied {min_version}"
        );
    }
}

#[test]
#[ignore = "needs root"]
fn bulk_invalidations_hide_old_values_or_mark_them_stale() {
    let meshes = Meshes::start(Net::new(PEERS), PEERS, None);
    meshes.net.drop_random(20);
    let (writers, readers) = meshes.meshes.split_at(WRITERS);
    let (source, hits) = (Arc::new(Source::default()), Hits::default());
    let stop = AtomicBool::new(false);
    let read = |mesh| {
        let mut reader = Reader::new(mesh, &source, &hits);
        // This waits for an amount of work, which takes much longer on a busy machine.
        wait_until("enough hits are checked", 5 * TIMEOUT, || {
            (0..10).for_each(|_| reader.read_all());
            hits.is_enough()
        });
    };
    thread::scope(|scope| {
        for (writer, mesh) in writers.iter().enumerate() {
            let (source, stop) = (&source, &stop);
            scope.spawn(move || source.run_writer(writer, mesh, stop));
        }
        let handles = readers.iter().flat_map(|mesh| repeat_n(mesh, READERS_EACH));
        let handles: Vec<_> = handles.map(|mesh| scope.spawn(|| read(mesh))).collect();
        let results: Vec<_> = handles.into_iter().map(ScopedJoinHandle::join).collect();
        stop.store(true, SeqCst);
        assert!(results.iter().all(Result::is_ok), "a reader panicked after {hits:?}");
    });
    let published =
        source.changes.each_ref().map(|changes| changes.lock().expect("not poisoned").len());
    for mesh in readers {
        let mut reader = Reader::new(mesh, &source, &hits);
        wait_until("all records are applied", TIMEOUT, || {
            reader.update_min_versions();
            reader.applied == published
        });
        reader.read_all();
    }
}
