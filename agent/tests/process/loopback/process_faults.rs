//! Behaviour under SIGSTOP, `fork` and a seccomp filter that is installed at run time.

use std::io::BufRead;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use pollster::block_on;
use weft::cache::Written;
use weft::replicated::ReplicatedError;
use weft::{Cache, Mesh, PublishError, Raw};
use weft_test_support::wait_until;

use super::freshness::{RESPONSE_PREFIX, Reader, SEED_VAR, has_stopped};
use super::{peer, start};
use crate::agents::signal;
use crate::support::TIMEOUT;

const TTL: Duration = Duration::from_millis(200);

fn expiring_cache(mesh: &Mesh) -> Cache<u32> {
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
async fn expiring_reader_process() {
    if std::env::var(SEED_VAR).is_err() {
        return;
    }
    let mesh = Mesh::standalone("held-up").start().await.unwrap();
    let (expired_hits, rounds) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    for key in 0..2_u32 {
        let (cache, expired_hits, rounds) =
            (expiring_cache(&mesh), Arc::clone(&expired_hits), Arc::clone(&rounds));
        std::thread::spawn(move || {
            loop {
                write(&cache, &key.to_le_bytes(), key).unwrap();
                let written = Instant::now();
                loop {
                    let age = written.elapsed();
                    if cache.get(key.to_le_bytes()).is_none() {
                        break;
                    }
                    expired_hits.fetch_add(usize::from(age > TTL), Relaxed);
                }
                rounds.fetch_add(1, Relaxed);
            }
        });
    }
    for line in std::io::stdin().lock().lines() {
        line.unwrap();
        println!("{RESPONSE_PREFIX}{} {}", expired_hits.load(Relaxed), rounds.load(Relaxed));
    }
}

#[test]
#[ignore = "needs an idle machine"]
fn paused_process_returns_no_value_that_expired_during_the_pause() {
    let mut reader = Reader::spawn("loopback::process_faults::expiring_reader_process", "none");
    for _ in 0..10 {
        let rounds =
            |response: String| response.split(' ').next_back().unwrap().parse::<u32>().unwrap();
        let before = rounds(reader.read());
        wait_until("the reader makes progress", TIMEOUT, || rounds(reader.read()) > before + 1);
        signal(&reader.child, libc::SIGSTOP);
        wait_until("the reader stops", TIMEOUT, || has_stopped(reader.child.id()));
        let stopped = Instant::now();
        wait_until("the TTL elapses", TIMEOUT, || stopped.elapsed() > TTL);
        signal(&reader.child, libc::SIGCONT);
    }
    let response = reader.read();
    assert!(response.starts_with("0 "), "expired values were returned (count, rounds): {response}");
}

/// Runs `body` in a forked child and returns its result as the exit code. Kills the child on
/// timeout.
fn run_in_fork(body: impl FnOnce() -> i32) -> i32 {
    struct ChildGuard(libc::pid_t);
    impl Drop for ChildGuard {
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
        unsafe { libc::_exit(body()) };
    }
    let (guard, mut status) = (ChildGuard(child), 0);
    wait_until("the child exits", TIMEOUT, || {
        // SAFETY: `child` is a child of this process, and `status` outlives the call.
        unsafe { libc::waitpid(child, &raw mut status, libc::WNOHANG) == child }
    });
    std::mem::forget(guard);
    assert!(libc::WIFEXITED(status), "the child was killed by a signal: {status}");
    libc::WEXITSTATUS(status)
}

/// Returns the 1-based index of the first failed check, or 0 if all passed.
fn first_failure<const N: usize>(checks: [bool; N]) -> i32 {
    checks.iter().position(|&passed| !passed).map_or(0, |index| 1 + index as i32)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a process of its own"]
async fn forked_child_misses_inherited_entries_and_rejects_writes() {
    let mesh = start(peer("fork", "parent")).await;
    let standalone = start(Mesh::standalone("fork")).await;
    let (expiring, kept) = (expiring_cache(&standalone), mesh.cache::<u32>("kept").unwrap());
    let local = mesh.cache_builder::<u32>("local").local().build().unwrap();
    let unshared = [local, standalone.cache("kept").unwrap()];
    assert!(unshared.iter().all(|cache| cache.reserve("key").fill(1)));
    let visits = mesh.replicated("visits", Raw).fold("sum", |old: u64, new| old + new);
    let visits = visits.open().await.expect("open the replica");
    visits.set("key", &1).await.expect("write");
    assert_eq!(visits.get("key").unwrap(), Some(1));
    write(&kept, b"key", 1).expect("write");
    write(&expiring, b"key", 1).expect("write");
    let written = Instant::now();
    let code = run_in_fork(|| {
        while written.elapsed() < TTL {}
        first_failure([
            expiring.get("key").is_none(),
            kept.get("key").is_none() && kept.get_many(["key"]) == [None],
            write(&kept, b"key", 2) == Err(PublishError::Closed),
            kept.invalidate("key").blocking() == Err(PublishError::Closed),
            unshared.iter().all(|cache| cache.get("key") == Some(1)),
            matches!(block_on(visits.set("key", &1).into_future()), Err(ReplicatedError::Over)),
            matches!(visits.get("key"), Err(ReplicatedError::Over)),
        ])
    });
    assert_eq!(code, 0, "number of the failed check in the child");
    assert_eq!(kept.get("key"), Some(1));
    write(&kept, b"key", 3).expect("write");
}

/// Returns the number of this process's descriptors that are bound to `addr`.
fn sockets_at(addr: SocketAddr) -> usize {
    let is_bound = |&fd: &i32| {
        // SAFETY: all zeroes are a valid address, and the call writes at most `len` bytes to it.
        unsafe {
            let mut bound: libc::sockaddr_in = std::mem::zeroed();
            let mut len = size_of_val(&bound) as libc::socklen_t;
            libc::getsockname(fd, (&raw mut bound).cast(), &raw mut len) == 0
                && u16::from_be(bound.sin_port) == addr.port()
        }
    };
    (0..1_024).filter(is_bound).count()
}

#[test]
#[ignore = "needs a process of its own"]
fn forked_child_releases_the_parents_socket_and_joins_as_a_peer_of_its_own() {
    let mesh = block_on(start(peer("fork", "parent")));
    let (users, addr) = (mesh.cache::<u32>("users").unwrap(), mesh.status().addr);
    block_on(mesh.ready());
    assert!(users.reserve("ann").fill(1));
    assert_eq!(sockets_at(addr), 1);
    let code = run_in_fork(|| {
        let inherited = sockets_at(addr);
        let own = block_on(start(peer("fork", "child").seed(addr.to_string())));
        block_on(own.ready());
        let users = own.cache::<u32>("users").unwrap();
        first_failure([
            inherited == 0,
            users.reserve("bob").fill(2) && users.get("bob") == Some(2),
            run_in_fork(|| i32::from(users.get("bob").is_some())) == 0,
            users.invalidate("ann").blocking().is_ok() && block_on(own.leave()).confirmed,
        ])
    });
    assert_eq!(code, 0, "number of the failed check in the child");
    wait_until("the parent drops the key", TIMEOUT, || users.get("ann").is_none());
}

const KEYS: u32 = 50;

/// Exercises every operation allowed after a fork, on a cache whose values are all 1. Returns 0 on
/// success.
fn read_in_fork(cache: &Cache<u32>) -> i32 {
    let keys = || (0..KEYS).map(u32::to_le_bytes);
    let load = |key| block_on(cache.get_or_load(key, async || Ok::<_, PublishError>(7)));
    let code = first_failure([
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
    if code == 0 && !is_gone { 9 } else { code }
}

/// Runs [`read_in_fork`] on a raw pthread. A Rust thread takes a lock at startup, which a thread of
/// the parent may have held during the fork.
fn read_in_raw_thread(cache: &Cache<u32>) -> i32 {
    extern "C" fn thread_main(args: *mut libc::c_void) -> *mut libc::c_void {
        // SAFETY: `args` is the pointer passed to `pthread_create`, and is valid until the join.
        let (cache, code) = unsafe { &mut *args.cast::<(&Cache<u32>, i32)>() };
        *code = read_in_fork(cache);
        std::ptr::null_mut()
    }
    let (mut thread, mut args) = (0, (cache, 10));
    // SAFETY: the thread is joined before `args` goes out of scope.
    unsafe {
        let result = libc::pthread_create(
            &raw mut thread,
            std::ptr::null(),
            thread_main,
            (&raw mut args).cast(),
        );
        if result == 0 {
            libc::pthread_join(thread, std::ptr::null_mut());
        }
    }
    args.1
}

#[test]
#[ignore = "needs a process of its own"]
fn forked_child_reads_while_parent_threads_hold_cache_locks() {
    let mesh = block_on(Mesh::standalone("hammered").start()).expect("start the mesh");
    let cache = mesh.cache_builder::<u32>("kept").capacity(100).build().expect("build the cache");
    for key in 0..KEYS {
        write(&cache, &key.to_le_bytes(), 1).expect("write");
    }
    // Each workload takes different locks.
    let workloads: [fn(&Mesh, &Cache<u32>, u32); 5] = [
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
    for workload in workloads {
        let (mesh, cache, running) = (mesh.clone(), cache.clone(), Arc::downgrade(&running));
        std::thread::spawn(move || {
            let rounds = (0..).take_while(|_| running.strong_count() > 0);
            rounds.for_each(|round| workload(&mesh, &cache, round));
        });
    }
    for _ in 0..150 {
        // Use fresh threads, so that neither the forking thread nor the child's has read before.
        let child_cache = cache.clone();
        let code = std::thread::spawn(move || {
            run_in_fork(|| {
                let code = read_in_fork(&child_cache);
                if code == 0 { read_in_raw_thread(&child_cache) } else { code }
            })
        });
        assert_eq!(
            code.join().expect("the child exits"),
            0,
            "number of the failed check in the child"
        );
    }
}

/// The test holds this lock to block the `Drop` of values with `blocks` set. Other values count
/// their drops.
static DROP_GATE: Mutex<()> = Mutex::new(());
static BLOCKED_DROPS: AtomicUsize = AtomicUsize::new(0);
static DROPPED: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone)]
struct DropProbe {
    blocks: bool,
}

impl Drop for DropProbe {
    fn drop(&mut self) {
        if self.blocks {
            BLOCKED_DROPS.fetch_add(1, Relaxed);
            drop(DROP_GATE.lock());
        } else {
            DROPPED.fetch_add(1, Relaxed);
        }
    }
}

/// Creates and drops ten caches with one value each.
fn drop_caches(mesh: &Mesh, blocks: bool) {
    for name in 0..10 {
        let cache = mesh.cache::<DropProbe>(&name.to_string()).expect("open the cache");
        assert!(cache.reserve("key").fill(DropProbe { blocks }));
    }
}

#[test]
#[ignore = "needs a process of its own"]
fn forked_child_with_its_own_mesh_drops_only_its_own_values() {
    let parent = block_on(Mesh::standalone("parent").start()).expect("start the mesh");
    let gate = DROP_GATE.lock().expect("lock is not poisoned");
    drop_caches(&parent, true);
    // The remaining values queue up behind the first.
    wait_until("the first drop blocks", TIMEOUT, || BLOCKED_DROPS.load(Relaxed) > 0);
    let code = run_in_fork(|| {
        let Ok(own) = block_on(Mesh::standalone("child").start()) else { return 1 };
        drop_caches(&own, false);
        let started = Instant::now();
        while DROPPED.load(Relaxed) < 10 {
            if started.elapsed() > TIMEOUT {
                return 2;
            }
            std::thread::yield_now();
        }
        0
    });
    drop(gate);
    assert_eq!(code, 0, "2 means that the child's values queued behind the parent's");
}

/// Installs a seccomp filter that makes `calls` fail with `error` on all threads of this process.
#[cfg(target_os = "linux")]
fn deny_syscalls(calls: &[libc::c_long], error: i32) {
    let instruction = |code: u32, jt, jf, k| libc::sock_filter { code: code as u16, jt, jf, k };
    // The first word of `seccomp_data` is the system call number.
    let mut instructions = vec![instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, 0)];
    for &call in calls {
        instructions.extend([
            instruction(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1, call as u32),
            instruction(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ERRNO | error as u32),
        ]);
    }
    instructions.push(instruction(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW));
    let filter =
        libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_TSYNC;
    // SAFETY: `filter` and `instructions` outlive the calls, and `len` is the number of
    // instructions.
    let failed = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
            || libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const filter,
            ) != 0
    };
    assert!(!failed, "failed to install the filter: {}", std::io::Error::last_os_error());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a process of its own"]
#[cfg(target_os = "linux")]
async fn memory_is_reclaimed_after_membarrier_starts_failing() {
    let mesh = Mesh::standalone("filter").start().await.unwrap();
    let cache = mesh.cache_builder::<Arc<()>>("pages").capacity(500).build().unwrap();
    let tracker = Arc::new(());
    let replace = |times: u32| {
        for index in 0..times {
            write(&cache, &index.to_le_bytes(), Arc::clone(&tracker)).unwrap();
        }
    };
    replace(10_000);
    deny_syscalls(&[libc::SYS_membarrier], libc::EPERM);
    replace(10_000);
    wait_until("evicted values are freed", TIMEOUT, || {
        replace(10);
        Arc::strong_count(&tracker) < 5_000
    });
    replace(100_000);
    wait_until("reclamation keeps up", TIMEOUT, || Arc::strong_count(&tracker) < 5_000);
}
