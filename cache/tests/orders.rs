//! Loom model checks of epoch reclamation under weak memory orderings.
//!
//! The production source, `cache/src/sync/epoch.rs`, is compiled here against loom's atomics, which
//! explore every ordering that the memory model allows. In contrast, `cache/interleaved/tests`
//! samples random, sequentially consistent schedules. Each model runs twice: with readers that
//! issue their own fences, and with a stand-in for `membarrier`.
//!
//! A cell stands in for a node. Freeing the node writes to the cell that readers read, and loom
//! reports any execution in which the two accesses race.

use loom::cell::UnsafeCell;
use loom::model::Builder;
use loom::sync::Arc;
use loom::sync::atomic::AtomicUsize;
use loom::sync::atomic::Ordering::{AcqRel, Acquire};
use loom::thread;

use epoch::{Collector, Guard};

/// Loom replacements for the primitives that `epoch` imports.
mod sync {
    pub(crate) use loom::sync::{Mutex, MutexGuard, atomic};
    pub(crate) use std::sync::PoisonError;

    use std::cell::Cell;

    use atomic::Ordering::{AcqRel, SeqCst};

    std::thread_local! {
        /// Loom runs all threads of a model on one thread of the operating system.
        pub(crate) static HAS_MEMBARRIER: Cell<bool> = const { Cell::new(false) };
        /// Number of calls to `fence_all`.
        pub(crate) static BARRIERS: Cell<u64> = const { Cell::new(0) };
    }

    loom::lazy_static! {
        /// Updates of one atomic are totally ordered, and each synchronises with the previous one.
        /// Like `membarrier`, this orders a reader with a barrier, but not with a plain fence.
        pub(crate) static ref BARRIER: atomic::AtomicU8 = atomic::AtomicU8::new(0);
    }

    pub(crate) fn fence_own() {
        if HAS_MEMBARRIER.get() {
            BARRIER.fetch_add(0, AcqRel);
        } else {
            atomic::fence(SeqCst);
        }
    }

    pub(crate) fn fence_all() -> bool {
        BARRIERS.set(BARRIERS.get() + 1);
        fence_own();
        true
    }
}

#[expect(dead_code, reason = "the cache uses more of this module")]
#[path = "../src/sync/epoch.rs"]
mod epoch;

/// A table with one slot, which points to one of two nodes.
struct Table {
    slot: AtomicUsize,
    nodes: [Node; 2],
}

struct Node(UnsafeCell<u32>);

// SAFETY: Loom checks that accesses to the cell do not race.
unsafe impl Sync for Node {}

impl Table {
    fn new() -> Arc<Self> {
        let nodes = [1, 2].map(|value| Node(UnsafeCell::new(value)));
        Arc::new(Self { slot: AtomicUsize::new(0), nodes })
    }

    /// Loads the slot, runs `between`, and then reads the node. The guard keeps the node alive.
    fn read(&self, _guard: &Guard, between: impl FnOnce()) -> u32 {
        let node = self.slot.load(Acquire);
        between();
        self.nodes[node].0.with(|node| {
            // SAFETY: Loom fails the test if a write races with this read.
            unsafe { *node }
        })
    }

    /// Replaces the first node with the second, and defers freeing the first.
    fn replace(table: &Arc<Self>, guard: &Guard) {
        let taken = table.slot.swap(1, AcqRel);
        let table = Arc::clone(table);
        guard.defer(move || {
            table.nodes[taken].0.with_mut(|node| {
                // SAFETY: See `read`.
                unsafe { *node = 0 }
            });
        });
    }
}

/// Runs `run` under every schedule with at most `preemptions` preemptions.
fn check_model(preemptions: usize, run: impl Fn() + Send + Sync + 'static) {
    let run = std::sync::Arc::new(run);
    for has_membarrier in [false, true] {
        sync::HAS_MEMBARRIER.set(has_membarrier);
        let mut model = Builder::new();
        model.preemption_bound = Some(preemptions);
        let run = std::sync::Arc::clone(&run);
        model.check(move || {
            // Initialise it before there are threads that this would synchronise.
            let _ = &*sync::BARRIER;
            run();
        });
    }
}

/// Asserts that two collections without readers free the replaced node.
fn assert_reclaimed(collector: &Collector, table: &Table) {
    collector.collect();
    collector.collect();
    table.nodes[0].0.with(|node| {
        // SAFETY: All other threads have been joined.
        assert_eq!(unsafe { *node }, 0, "node was not freed");
    });
}

fn collector() -> &'static Collector {
    Box::leak(Box::new(Collector::new()))
}

#[test]
fn node_is_not_freed_while_a_reader_is_pinned() {
    check_model(3, || {
        let (collector, table) = (collector(), Table::new());
        let reader = {
            let table = Arc::clone(&table);
            thread::spawn(move || {
                let slot = collector.register();
                assert_ne!(table.read(&slot.pin(), || {}), 0, "use after free");
                collector.release(slot);
            })
        };
        let slot = collector.register();
        Table::replace(&table, &slot.pin());
        collector.collect();
        collector.collect();
        reader.join().expect("reader does not panic");
        assert_reclaimed(collector, &table);
    });
}

#[test]
fn nested_guard_keeps_the_outer_epoch() {
    check_model(3, || {
        let (collector, table) = (collector(), Table::new());
        let reader = {
            let table = Arc::clone(&table);
            thread::spawn(move || {
                let slot = collector.register();
                let found = table.read(&slot.pin(), || drop(slot.pin()));
                assert_ne!(found, 0, "use after free");
            })
        };
        let slot = collector.register();
        Table::replace(&table, &slot.pin());
        collector.collect();
        collector.collect();
        reader.join().expect("reader does not panic");
        assert_reclaimed(collector, &table);
    });
}

#[test]
fn repinned_reader_is_protected_in_the_next_epoch() {
    check_model(2, || {
        let (collector, table) = (collector(), Table::new());
        let reader = {
            let table = Arc::clone(&table);
            thread::spawn(move || {
                let slot = collector.register();
                for _ in 0..2 {
                    let found = table.read(&slot.pin(), || {});
                    assert_ne!(found, 0, "use after free");
                }
            })
        };
        collector.collect();
        let slot = collector.register();
        Table::replace(&table, &slot.pin());
        collector.collect();
        collector.collect();
        reader.join().expect("reader does not panic");
        assert_reclaimed(collector, &table);
    });
}

#[test]
fn two_collections_without_readers_free_everything() {
    check_model(3, || {
        let (collector, table) = (collector(), Table::new());
        let other = thread::spawn(move || collector.collect());
        let slot = collector.register();
        Table::replace(&table, &slot.pin());
        other.join().expect("collector does not panic");
        assert_reclaimed(collector, &table);
    });
}

/// Races the replacement of a node with a reader that pinned earlier and then stayed idle for
/// `idle_collections`.
fn check_returning_reader(idle_collections: usize) {
    check_model(2, move || {
        let (collector, table) = (collector(), Table::new());
        let (reader_slot, writer_slot) = (collector.register(), collector.register());
        drop(reader_slot.pin());
        (0..idle_collections).for_each(|_| collector.collect());
        let reader = {
            let table = Arc::clone(&table);
            thread::spawn(move || {
                for _ in 0..2 {
                    assert_ne!(table.read(&reader_slot.pin(), || {}), 0, "use after free");
                }
            })
        };
        Table::replace(&table, &writer_slot.pin());
        collector.collect();
        // The writer stays current, so only the reader can make a barrier necessary.
        drop(writer_slot.pin());
        collector.collect();
        reader.join().expect("reader does not panic");
        assert_reclaimed(collector, &table);
    });
}

#[test]
fn lagging_reader_is_protected_by_the_barrier() {
    check_returning_reader(0);
}

#[test]
fn dormant_reader_is_protected_without_a_barrier() {
    check_returning_reader(2);
}

#[test]
fn barrier_is_issued_only_after_a_thread_stops_reading() {
    check_model(0, || {
        let collector = collector();
        let (busy, stopping) = (collector.register(), collector.register());
        let barriers_in_three_epochs = |readers: &[&'static epoch::Slot]| {
            let before = sync::BARRIERS.get();
            for _ in 0..3 {
                readers.iter().for_each(|reader| drop(reader.pin()));
                collector.collect();
            }
            sync::BARRIERS.get() - before
        };
        assert_eq!(barriers_in_three_epochs(&[busy, stopping]), 0);
        assert_eq!(barriers_in_three_epochs(&[busy]), 1);
        assert_eq!(barriers_in_three_epochs(&[busy]), 0);
    });
}
