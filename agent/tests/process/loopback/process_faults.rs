//! Behaviour under SIGSTOP, `fork` and a seccomp filter that is installed at run time.

use std::io::BufRead;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pollster::block_on;
use weft::{Cache, Mesh, PublishError, Raw, ReplicatedError, Written};
use weft_test_support::wait_until;

use super::freshness::{MARK, Reader, SEED, has_stopped};
use super::{peer, start};
use crate::agents::signal;
use crate::support::SOON;

const TTL: Duration = Duration::from_millis(200);

fn mortal(mesh: &Mesh) -> Cache<u32> {
    mesh.cache_builder("mortal").time_to_live(TTL).build().expect("a valid cache")
}

/// Begins and immediately completes a write.
fn write<V>(cache: &Cache<V>, key: &[u8], value: V) -> Result<Written, PublishError>
where
    V: Clone + Send + Sync + 'static,
{
    Ok(cache.begin_write(key).blocking()?.insert(value))
}

/// Entry point of the process that the next test pauses. Does nothing when run directly.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run as a child process by another test"]
async fn a_reader_of_values_that_expire() {
    if std::env::var(SEED).is_err() {
        return;
    }
    let mesh = Mesh::standalone("held-up").start().await.unwrap();
    let (late, rounds) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    for key in 0..2_u32 {
        let (cache, late, rounds) = (mortal(&mesh), Arc::clone(&late), Arc::clone(&rounds));
        std::thread::spawn(move || {
            loop {
                write(&cache, &key.to_le_bytes(), key).unwrap();
                let written = Instant::now();
                loop {
                    let age = written.elapsed();
                    if cache.get(key.to_le_bytes()).is_none() {
                        break;
                    }
                    late.fetch_add(usize::from(age > TTL), Relaxed);
                }
                rounds.fetch_add(1, Relaxed);
            }
        });
    }
    for line in std::io::stdin().lock().lines() {
        line.unwrap();
        println!("{MARK}{} {}", late.load(Relaxed), rounds.load(Relaxed));
    }
}

#[test]
fn a_process_that_was_stopped_returns_nothing_that_expired_meanwhile() {
    let mut reader = Reader::spawn("loopback::process_faults::expiring_reader_process", "none");
    for _ in 0..10 {
        let rounds =
            |answer: String| answer.split(' ').next_back().unwrap().parse::<u32>().unwrap();
        let before = rounds(reader.read());
        wait_until("the reader makes progress", SOON, || rounds(reader.read()) > before + 1);
        signal(&reader.child, libc::SIGSTOP);
        wait_until("the reader stops", SOON, || has_stopped(reader.child.id()));
        let stopped = Instant::now();
        wait_until("the TTL elapses", SOON, || stopped.elapsed() > TTL);
        signal(&reader.child, libc::SIGCONT);
    }
    let answer = reader.read();
    assert!(answer.starts_with("0 "), "expired values were returned (count, rounds): {answer}");
}

/// Runs `body` in a forked child and returns its result as the exit code. Kills the child on
/// timeout.
fn in_a_fork(answer: impl FnOnce() -> i32) -> i32 {
    struct Running(libc::pid_t);
    impl Drop for Running {
        fn drop(&mut self) {
            // SAFETY: the child has not been reaped, so its ID was not reused. The status may be
            // null.
            unsafe {
                libc::kill(self.0, libc::SIGKILL);
                libc::waitpid(self.0, std::ptr::null_mut(), 0);
            }
        }
    }
    // SAFETY: the child has only this thread, and exits without running cleanup. The tests check
    // precisely that `body` works regardless of what the other threads were doing.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "fork failed");
    if child == 0 {
        // SAFETY: `_exit` takes no pointers and does not return.
        unsafe { libc::_exit(answer()) };
    }
    let (running, mut status) = (Running(child), 0);
    wait_until("the child exits", SOON, || {
        // SAFETY: `child` is a child of this process, and `status` outlives the call.
        unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) == child }
    });
    std::mem::forget(running);
    assert!(libc::WIFEXITED(status), "the child was killed by a signal: {status}");
    libc::WEXITSTATUS(status)
}

/// Returns the 1-based index of the first failed check, or 0 if all passed.
fn wrong<const N: usize>(answers: [bool; N]) -> i32 {
    answers.iter().position(|&is_right| !is_right).map_or(0, |number| 1 + number as i32)
}

#[tokio::test(flavor = "multi_thread")]
async fn in_a_fork_values_expire_and_writes_are_refused() {
    let mesh = start(peer("fork", "parent")).await;
    let (mortal, kept) = (mortal(&mesh), mesh.cache::<u32>("kept").unwrap());
    let visits = mesh.replicated("visits", Raw).fold("sum", |old: u64, new| old + new);
    let visits = visits.open().await.expect("open the replica");
    write(&kept, b"key", 1).expect("write");
    write(&mortal, b"key", 1).expect("write");
    let written = Instant::now();
    let answer = in_a_fork(|| {
        while written.elapsed() < TTL {}
        wrong([
            mortal.get("key").is_none(),
            kept.get("key") == Some(1),
            write(&kept, b"key", 2) == Err(PublishError::Closed),
            kept.invalidate("key").blocking() == Err(PublishError::Closed),
            kept.get("key") == Some(1),
            matches!(block_on(visits.set("key", &1).into_future()), Err(ReplicatedError::Over)),
            matches!(visits.get("key"), Err(ReplicatedError::Over)),
        ])
    });
    assert_eq!(answer, 0, "number of the failed check in the child");
    write(&kept, b"key", 3).expect("write");
}

const KEYS: u32 = 50;

/// Exercises every operation allowed after a fork, on a cache whose values are all 1. Returns 0 on
/// success.
fn read_in_a_fork(cache: &Cache<u32>) -> i32 {
    let keys = || (0..KEYS).map(u32::to_le_bytes);
    let load = |key| block_on(cache.get_or_load(key, async || Ok::<_, PublishError>(7)));
    let answers = wrong([
        // A lookup that cannot proceed counts as a miss.
        keys().all(|key| cache.get(key).is_none_or(|value| value == 1)),
        keys().all(|key| load(key).is_ok_and(|value| value == 1 || value == 7)),
        load([9; 4]) == Ok(7) && cache.get([9; 4]).is_none(),
        !cache.reserve("new").fill(1),
        cache.stats().capacity > 0,
    ]);
    cache.invalidate(1_u32.to_le_bytes()).local().expect("within the length limit");
    let is_gone = cache.get(1_u32.to_le_bytes()).is_none();
    cache.invalidate_tag("tag").local().expect("within the length limit");
    if answers == 0 && !is_gone { 9 } else { answers }
}

/// Runs [`read_in_fork`] on a raw pthread. A Rust thread takes a lock at startup, which a thread of
/// the parent may have held during the fork.
fn in_a_bare_thread(cache: &Cache<u32>) -> i32 {
    extern "C" fn begin(of: *mut libc::c_void) -> *mut libc::c_void {
        // SAFETY: `args` is the pointer passed to `pthread_create`, and is valid until the join.
        let (cache, answer) = unsafe { &mut *of.cast::<(&Cache<u32>, i32)>() };
        *answer = read_in_a_fork(cache);
        std::ptr::null_mut()
    }
    let (mut thread, mut of) = (0, (cache, 10));
    // SAFETY: the thread is joined before `args` goes out of scope.
    unsafe {
        let begun =
            libc::pthread_create(&raw mut thread, std::ptr::null(), begin, (&raw mut of).cast());
        if begun == 0 {
            libc::pthread_join(thread, std::ptr::null_mut());
        }
    }
    of.1
}

#[test]
fn a_fork_reads_whatever_other_threads_were_doing_to_the_cache() {
    let mesh = block_on(Mesh::standalone("hammered").start()).expect("start the mesh");
    let cache = mesh.cache_builder::<u32>("kept").capacity(100).build().expect("build the cache");
    for key in 0..KEYS {
        write(&cache, &key.to_le_bytes(), 1).expect("write");
    }
    // Each workload takes different locks.
    let hammers: [fn(&Mesh, &Cache<u32>, u32); 5] = [
        |_, cache, round| {
            cache
                .invalidate_prefix([&b"nobody/"[..], &round.to_le_bytes()].concat())
                .local()
                .expect("within the length limit");
        },
        |_, cache, round| _ = cache.reserve("new").fill(round),
        |_, cache, _| {
            let load = cache.get_or_load("none", async || Err::<u32, _>(PublishError::Closed));
            _ = block_on(load);
        },
        |_, cache, _| {
            let cache = cache.clone();
            std::thread::spawn(move || cache.get("none")).join().expect("reader does not panic");
        },
        // Triggers immediate maintenance, which takes the locks that all caches share.
        |mesh, _, _| _ = mesh.cache_builder::<u32>("brief").capacity(1).build(),
    ];
    let running = Arc::new(());
    for hammer in hammers {
        let (mesh, cache, running) = (mesh.clone(), cache.clone(), Arc::downgrade(&running));
        std::thread::spawn(move || {
            let rounds = (0..).take_while(|_| running.strong_count() > 0);
            rounds.for_each(|round| hammer(&mesh, &cache, round));
        });
    }
    for _ in 0..150 {
        // Use fresh threads, so that neither the forking thread nor the child's has read before.
        let forker = cache.clone();
        let answer = std::thread::spawn(move || {
            in_a_fork(|| {
                let answer = read_in_a_fork(&forker);
                if answer == 0 { in_a_bare_thread(&forker) } else { answer }
            })
        });
        assert_eq!(
            answer.join().expect("the child exits"),
            0,
            "number of the failed check in the child"
        );
    }
}

/// The test holds this lock to block the `Drop` of values with `blocks` set. Other values count
/// their drops.
static HELD: Mutex<()> = Mutex::new(());
static BEGUN: AtomicUsize = AtomicUsize::new(0);
static DROPPED: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone)]
struct Dropped {
    waits: bool,
}

impl Drop for Dropped {
    fn drop(&mut self) {
        if self.waits {
            BEGUN.fetch_add(1, Relaxed);
            drop(HELD.lock());
        } else {
            DROPPED.fetch_add(1, Relaxed);
        }
    }
}

/// Creates and drops ten caches with one value each.
fn drop_caches(mesh: &Mesh, waits: bool) {
    for name in 0..10 {
        let cache = mesh.cache::<Dropped>(&name.to_string()).expect("open the cache");
        assert!(cache.reserve("key").fill(Dropped { waits }));
    }
}

#[test]
fn a_fork_with_a_mesh_of_its_own_drops_its_own_values_and_none_of_its_parents() {
    let parent = block_on(Mesh::standalone("parent").start()).expect("start the mesh");
    let held = HELD.lock().expect("lock is not poisoned");
    drop_caches(&parent, true);
    // The remaining values queue up behind the first.
    wait_until("the first drop blocks", SOON, || BEGUN.load(Relaxed) > 0);
    let answer = in_a_fork(|| {
        let Ok(own) = block_on(Mesh::standalone("child").start()) else { return 1 };
        drop_caches(&own, false);
        let begin = Instant::now();
        while DROPPED.load(Relaxed) < 10 {
            if begin.elapsed() > SOON {
                return 2;
            }
            std::thread::yield_now();
        }
        0
    });
    drop(held);
    assert_eq!(answer, 0, "2 means that the child's values queued behind the parent's");
}

/// Installs a seccomp filter that makes `calls` fail with `error` on all threads of this process.
fn forbid(calls: &[libc::c_long], error: i32) {
    let step = |code: u32, jt, jf, k| libc::sock_filter { code: code as u16, jt, jf, k };
    // The first word of `seccomp_data` is the system call number.
    let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0)];
    for &call in calls {
        steps.extend([
            step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, call as u32),
            step(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | error as u32),
        ]);
    }
    steps.push(step(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW));
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_TSYNC;
    // SAFETY: `filter` and `instructions` outlive the calls, and `len` is the number of
    // instructions.
    let refused = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
            || libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const filter,
            ) != 0
    };
    assert!(!refused, "failed to install the filter: {}", std::io::Error::last_os_error());
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_comes_back_though_the_system_stops_fencing_for_its_readers() {
    let mesh = Mesh::standalone("filter").start().await.unwrap();
    let cache = mesh.cache_builder::<Arc<()>>("pages").capacity(500).build().unwrap();
    let mark = Arc::new(());
    let replace = |times: u32| {
        for number in 0..times {
            write(&cache, &number.to_le_bytes(), Arc::clone(&mark)).unwrap();
        }
    };
    replace(10_000);
    forbid(&[libc::SYS_membarrier], libc::EPERM);
    replace(10_000);
    wait_until("evicted values are freed", SOON, || {
        replace(10);
        Arc::strong_count(&mark) < 5_000
    });
    replace(100_000);
    wait_until("reclamation keeps up", SOON, || Arc::strong_count(&mark) < 5_000);
}
