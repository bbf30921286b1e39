//! A process that the system gives no more threads: its caches do without, say so, and recover, and its
//! watchers do without.

use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use pollster::block_on;
use weft::{Cache, Mesh, WatchBatch, Written};
use weft_test_support::wait_until;

use super::freshness::SEED;
use super::{peer, start};
use crate::support::SOON;

/// Nobody else here has it: the limit counts all threads of a user.
const USER: libc::uid_t = 54_871;
const TTL: Duration = Duration::from_millis(200);
/// How much earlier than that a value may go.
const EARLY: Duration = Duration::from_millis(27);

/// Its `Drop` is the application's.
#[derive(Clone)]
struct Value;

impl Drop for Value {
    fn drop(&mut self) {}
}

/// Has the system refuse new threads to this process, or no longer.
fn refuse_threads(refuse: bool) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the limit lives. Root is bound by none, so the process becomes another user for good.
    unsafe {
        if libc::getuid() == 0 {
            assert_eq!(libc::setresuid(USER, USER, USER), 0, "root may");
        }
        assert_eq!(libc::getrlimit(libc::RLIMIT_NPROC, &raw mut limit), 0);
        limit.rlim_cur = if refuse { 1 } else { limit.rlim_max };
        assert_eq!(libc::setrlimit(libc::RLIMIT_NPROC, &raw const limit), 0);
    }
    assert_eq!(std::thread::Builder::new().spawn(|| {}).is_err(), refuse);
}

fn write(cache: &Cache<Value>, key: &str) -> Written {
    cache.begin_write(key).blocking().expect("nothing refuses it").insert(Value)
}

/// The process that the next test starts; by itself it does nothing.
#[test]
#[ignore = "run by another test, as a process of its own"]
fn caches_without_threads() {
    if std::env::var(SEED).is_err() {
        return;
    }
    let mesh = block_on(Mesh::standalone("threads").start()).expect("it needs no thread");
    refuse_threads(true);
    let builder = mesh.cache_builder("users").time_to_live(TTL).max_weight(10, |_, _| 1);
    let cache = builder.build().expect("nor does a cache");
    for _ in 0..5 {
        let begun = Instant::now();
        assert_eq!(write(&cache, "ann"), Written::Stored);
        let written = Instant::now();
        loop {
            let age = written.elapsed();
            if cache.with("ann", |_| ()).is_none() {
                break;
            }
            assert!(age <= TTL, "{age:?}: returned after its time");
        }
        assert!(begun.elapsed() >= TTL - EARLY, "gone before its time");
    }
    // What was replaced waits for a thread to drop it, until there is no more room.
    while write(&cache, "ann") != Written::Clogged {}
    let warnings = || mesh.status().warnings.join("\n");
    let said = warnings();
    assert!(said.contains("housekeeping") && said.contains("could not be started"), "{said}");
    assert!(said.contains("no thread to drop removed values"), "{said}");
    let metrics = mesh.metrics();
    assert!(metrics.housekeeping_late > 4 * TTL, "{metrics:?}");
    assert!(metrics.caches[0].1.leaving > 0, "{metrics:?}");

    refuse_threads(false);
    // Nobody looks at the status; giving values is enough.
    wait_until("values are stored again", SOON, || cache.reserve("ann").fill(Value));
    wait_until("nothing is left to warn of", SOON, || warnings().is_empty());
    wait_until("what expired is swept", SOON, || cache.is_empty());
}

/// Notes that it was called.
#[derive(Default)]
struct Notes(AtomicBool);

impl Wake for Notes {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// As above.
#[test]
#[ignore = "run by another test, as a process of its own"]
fn a_watcher_without_threads() {
    if std::env::var(SEED).is_err() {
        return;
    }
    let mesh = block_on(start(peer("threads", "only")));
    refuse_threads(true);
    let mut watch = mesh.watch_batches();
    for _ in 0..3 {
        let notes = Arc::new(Notes::default());
        let waker = Waker::from(Arc::clone(&notes));
        let mut next = pin!(watch.next());
        assert!(next.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        mesh.invalidate("users", "ann").blocking().expect("there is room");
        wait_until("the watcher is woken", SOON, || notes.0.load(Relaxed));
        assert!(matches!(block_on(next), Some(WatchBatch::Applied(_))));
    }
}

/// Runs one of the tests above that do nothing by themselves.
fn run(test: &str) {
    let mut child = Command::new(std::env::current_exe().expect("this test has a path"));
    child.args(["--exact", "--ignored", &format!("loopback::thread_limit::{test}")]);
    let output = child.env(SEED, "none").output().expect("this test can be started");
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains("1 passed"), "{output:?}");
}

#[test]
fn caches_do_without_the_threads_that_the_system_refuses_and_recover() {
    run("caches_without_threads");
}

#[test]
fn watchers_are_woken_without_the_thread_that_the_system_refuses() {
    run("a_watcher_without_threads");
}
