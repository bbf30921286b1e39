//! Loom model checks of epoch reclamation under weak memory orderings.
//!
//! The production source, `cache/src/sync/epoch.rs`, is compiled here against loom's atomics, which
//! explore every ordering that the memory model allows. In contrast, `cache/interleaved/tests`
//! samples random, sequentially consistent schedules. Readers issue their own fences here, as they
//! do without `membarrier`. The collector's process-wide barrier is at least as strong.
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

    use atomic::Ordering::SeqCst;

    pub(crate) fn fence_own() {
        atomic::fence(SeqCst);
    }

    pub(crate) fn fence_all() -> bool {
        atomic::fence(SeqCst);
        true
    }
}

#[expect(dead_code, unreachable_pub, reason = "the cache uses and exports more of this module")]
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
    let mut model = Builder::new();
    model.preemption_bound = Some(preemptions);
    model.check(run);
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
