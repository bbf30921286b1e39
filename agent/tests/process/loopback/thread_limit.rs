//! Behaviour when the OS refuses to create threads. Caches keep working, warn and recover, and
//! watchers are still woken.

use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use pollster::block_on;
use weft::cache::Written;
use weft::watch::WatchBatch;
use weft::{Cache, Mesh};
use weft_test_support::wait_until;

use super::freshness::SEED_VAR;
use super::{peer, start};
use crate::support::TIMEOUT;

/// A user ID that nothing else uses, because `RLIMIT_NPROC` counts all threads of a user.
const USER: libc::uid_t = 54_871;
const TTL: Duration = Duration::from_millis(200);
/// How long before its TTL a value may expire.
const EXPIRY_SLACK: Duration = Duration::from_millis(27);

/// A value with a custom `Drop`, so that it has to be dropped on a background thread.
#[derive(Clone)]
struct Value;

impl Drop for Value {
    fn drop(&mut self) {}
}

/// Makes thread creation fail in this process, or lifts that limit.
fn refuse_threads(refuse: bool) {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `limit` outlives the calls. Root is exempt from the limit, so the process switches to
    // another user permanently.
    unsafe {
        if libc::getuid() == 0 {
            assert_eq!(libc::setresuid(USER, USER, USER), 0, "setresuid failed");
        }
        assert_eq!(libc::getrlimit(libc::RLIMIT_NPROC, &raw mut limit), 0);
        limit.rlim_cur = if refuse { 1 } else { limit.rlim_max };
        assert_eq!(libc::setrlimit(libc::RLIMIT_NPROC, &raw const limit), 0);
    }
    assert_eq!(std::thread::Builder::new().spawn(|| {}).is_err(), refuse);
}

fn write(cache: &Cache<Value>, key: &str) -> Written {
    cache.begin_write(key).blocking().expect("begin the write").insert(Value)
}

/// Entry point of a child process started by [`run`]. Does nothing when run directly.
#[test]
#[ignore = "run as a child process by another test"]
fn cache_process() {
    if std::env::var(SEED_VAR).is_err() {
        return;
    }
    let mesh = block_on(Mesh::standalone("threads").start()).expect("start the mesh");
    refuse_threads(true);
    let builder = mesh.cache_builder("users").time_to_live(TTL).max_weight(10, |_, _| 1);
    let cache = builder.build().expect("build the cache");
    for _ in 0..5 {
        let started = Instant::now();
        assert_eq!(write(&cache, "ann"), Written::Stored);
        let written = Instant::now();
        loop {
            let age = written.elapsed();
            if cache.with("ann", |_| ()).is_none() {
                break;
            }
            assert!(age <= TTL, "{age:?}: returned after expiry");
        }
        assert!(started.elapsed() >= TTL - EXPIRY_SLACK, "expired too early");
    }
    // Replaced values queue up for the drop thread until the queue is full.
    while write(&cache, "ann") != Written::Clogged {}
    let warnings = || mesh.status().warnings.join("\n");
    let text = warnings();
    assert!(text.contains("housekeeping") && text.contains("could not be started"), "{text}");
    assert!(text.contains("no thread to drop removed values"), "{text}");
    let metrics = mesh.metrics();
    assert!(metrics.housekeeping_late > 4 * TTL, "{metrics:?}");
    assert!(metrics.caches[0].1.leaving > 0, "{metrics:?}");

    refuse_threads(false);
    // Storing values must trigger recovery on its own, without a status call.
    wait_until("values are stored again", TIMEOUT, || cache.reserve("ann").fill(Value));
    wait_until("the warnings clear", TIMEOUT, || warnings().is_empty());
    wait_until("expired entries are swept", TIMEOUT, || cache.is_empty());
}

/// A waker that records whether it was woken.
#[derive(Default)]
struct FlagWaker(AtomicBool);

impl Wake for FlagWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// Entry point of a child process started by [`run`]. Does nothing when run directly.
#[test]
#[ignore = "run as a child process by another test"]
fn watcher_process() {
    if std::env::var(SEED_VAR).is_err() {
        return;
    }
    let mesh = block_on(start(peer("threads", "only")));
    refuse_threads(true);
    let mut watch = mesh.watch_batches();
    for _ in 0..3 {
        let flag = Arc::new(FlagWaker::default());
        let waker = Waker::from(Arc::clone(&flag));
        let mut next = pin!(watch.next());
        assert!(next.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
        mesh.invalidate("users", "ann").blocking().expect("queue has capacity");
        wait_until("the watcher is woken", TIMEOUT, || flag.0.load(Relaxed));
        assert!(matches!(block_on(next), Some(WatchBatch::Applied(_))));
    }
}

/// Runs one of the ignored tests above in a child process.
fn run(test: &str) {
    let mut child = Command::new(std::env::current_exe().expect("path of the test binary"));
    child.args(["--exact", "--ignored", &format!("loopback::thread_limit::{test}")]);
    let output = child.env(SEED_VAR, "none").output().expect("run the child");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{output:?}");
}

#[test]
#[ignore = "needs an idle machine"]
fn cache_works_without_threads_and_recovers() {
    run("cache_process");
}

#[test]
#[ignore = "needs an idle machine"]
fn watcher_is_woken_without_threads() {
    run("watcher_process");
}
