//! The tests that locks pass on every server. `common!(deployment)` runs them.

use std::cell::Cell;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::time::timeout;
use weft::strong::{Error, LockGuard};
use weft_broker::{BrokerError, Locks};
use weft_test_support::wait_until_async;

use crate::deployment::{Deployment, PASSWORD, retry};
use crate::suite::TIMEOUT;

/// For tests that wait for an expiry. It leaves room for a slow machine.
pub(super) const SHORT: Duration = Duration::from_secs(4);
/// Longer than [`TIMEOUT`], so that an expiry cannot pass for a release.
pub(super) const LONG: Duration = Duration::from_secs(300);
/// Makes the test binary hold a lock until it is killed. The value is a file name and a URL.
const HOLDER_VARIABLE: &str = "WEFT_TEST_LOCK_HOLDER";

macro_rules! common {
    ($start:expr) => {
        $crate::locks::common::common!($start;
            contenders_exclude_each_other_with_increasing_tokens,
            any_name_is_its_own_lock,
            dropping_a_guard_or_a_request_releases,
            renewal_continues_while_the_runtime_is_blocked,
            paused_server_makes_the_holder_lose,
            wrong_password_is_named_and_hidden
        );

        #[tokio::test]
        async fn crash_of_the_holder_frees_the_lock() {
            $crate::locks::common::crash_of_the_holder_frees_the_lock(module_path!(), $start).await;
        }
    };
    ($start:expr; $($test:ident),+) => {$(
        #[tokio::test]
        async fn $test() {
            $crate::locks::common::$test($start()).await;
        }
    )+};
}
pub(super) use common;

pub(crate) async fn connect(url: &str, ttl: Duration) -> Locks {
    let connect = async || Locks::connect_with_ttl(url, "shop", ttl).await;
    retry(connect, BrokerError::is_transient).await
}

pub(crate) async fn acquire(locks: &Locks, name: impl AsRef<[u8]>) -> LockGuard {
    let acquired = timeout(TIMEOUT, locks.lock(name).timeout(TIMEOUT).acquire()).await;
    acquired.expect("the lock becomes free").expect("the server answers")
}

pub(crate) async fn try_acquire(locks: &Locks, name: impl AsRef<[u8]>) -> Option<LockGuard> {
    locks.lock(name).timeout(TIMEOUT).try_acquire().await.expect("the server answers")
}

pub(crate) async fn lose(guard: &LockGuard) {
    timeout(TIMEOUT, guard.lost()).await.expect("the lock is lost");
    assert!(!guard.is_held());
}

pub(super) async fn contenders_exclude_each_other_with_increasing_tokens(deployment: Deployment) {
    let (is_taken, last_token) = (Cell::new(false), Cell::new(0));
    // The clients also race to create the bucket.
    let contenders = (0..6).map(async |_| {
        let locks = connect(&deployment.url, LONG).await;
        for _ in 0..20 {
            let guard = acquire(&locks, "backup").await;
            assert!(!is_taken.replace(true) && guard.is_held());
            assert!(guard.token() > last_token.replace(guard.token()));
            assert!(try_acquire(&locks, "backup").await.is_none());
            is_taken.set(false);
            guard.release().await.expect("the server answers");
        }
    });
    join_all(contenders).await;
}

pub(super) async fn any_name_is_its_own_lock(deployment: Deployment) {
    let locks = connect(&deployment.url, LONG).await;
    let other = Locks::connect_with_ttl(&deployment.url, &"n".repeat(64), LONG).await;
    let other = other.expect("the longest namespace is valid");
    let texts = ["a", "A", "a.b", "a=2Eb", "a%2Eb", "*", ">", ".", "{}", "a}:token", "a\r\nPING b"];
    let mut guards = Vec::new();
    for name in texts.map(str::as_bytes).into_iter().chain([&b"\0"[..], &[0xff; 1024]]) {
        for locks in [&locks, &other] {
            let guard = try_acquire(locks, name).await.expect("no other name has taken the lock");
            assert_eq!(guard.name(), name);
            assert!(try_acquire(locks, name).await.is_none());
            guards.push(guard);
        }
    }
    for name in [&[][..], &[b'a'; 1025]] {
        assert!(matches!(locks.lock(name).acquire().await, Err(Error::Invalid(_))));
    }
}

pub(super) async fn dropping_a_guard_or_a_request_releases(deployment: Deployment) {
    let locks = connect(&deployment.url, LONG).await;
    // The guard is the last handle of its client.
    let first = acquire(&connect(&deployment.url, LONG).await, "backup").await;
    assert!(locks.lock("backup").acquire().now_or_never().is_none());
    drop(first);
    acquire(&locks, "backup").await.release().await.expect("the server answers");

    // The server answers this request after its caller has gone.
    deployment.server.pause();
    let cancelled = timeout(Duration::from_millis(200), locks.lock("backup").acquire()).await;
    deployment.server.resume();
    assert!(cancelled.is_err());
    acquire(&locks, "backup").await.release().await.expect("the server answers");

    deployment.server.pause();
    let unanswered = locks.lock("backup").timeout(Duration::from_millis(200)).acquire().await;
    let error = unanswered.expect_err("the server is paused");
    assert!(matches!(error, Error::Indeterminate(_)), "{error}");
    assert!(error.to_string().contains("no answer") && !error.to_string().contains(PASSWORD));
}

pub(super) async fn renewal_continues_while_the_runtime_is_blocked(deployment: Deployment) {
    let locks = connect(&deployment.url, SHORT).await;
    let guard = acquire(&locks, "backup").await;
    std::thread::sleep(2 * SHORT);
    assert!(guard.is_held());
    assert!(try_acquire(&locks, "backup").await.is_none());
}

pub(super) async fn paused_server_makes_the_holder_lose(deployment: Deployment) {
    let locks = connect(&deployment.url, SHORT).await;
    let first = acquire(&locks, "backup").await;
    deployment.server.pause();
    lose(&first).await;
    deployment.server.resume();
    let second = acquire(&locks, "backup").await;
    assert!(second.token() > first.token() && !first.is_held());
    first.release().await.expect("releasing a lost lock succeeds");
    assert!(try_acquire(&locks, "backup").await.is_none());
}

pub(super) async fn wrong_password_is_named_and_hidden(deployment: Deployment) {
    let url = deployment.url.replace(PASSWORD, "swordfish");
    let error = Locks::connect(&url, "shop").await.expect_err("the password is wrong");
    let text = format!("{error} {error:?}");
    assert!(text.contains("password") && !text.contains("swordfish"), "{text}");
    assert!(!error.is_transient());
    let locks = connect(&deployment.url, LONG).await;
    let text = format!("{:?} {:?}", locks.lock("backup"), acquire(&locks, "backup").await);
    assert!(!text.contains(PASSWORD), "{text}");
}

/// Runs the calling test again in a child process, as the holder.
pub(super) async fn crash_of_the_holder_frees_the_lock(module: &str, start: fn() -> Deployment) {
    if let Ok(value) = std::env::var(HOLDER_VARIABLE) {
        let (file, url) = value.split_once('\n').expect("a file name and a URL");
        let guard = acquire(&connect(url, SHORT).await, "backup").await;
        std::fs::write(file, format!("{}\n", guard.token())).expect("a writable directory");
        return lose(&guard).await;
    }
    let deployment = start();
    let file = deployment.server.directory().join("token");
    let module = module.split_once("::").expect("a module of this binary").1;
    let mut holder = Command::new(std::env::current_exe().expect("the test binary"))
        .args(["--exact", &format!("{module}::crash_of_the_holder_frees_the_lock")])
        .env(HOLDER_VARIABLE, format!("{}\n{}", file.display(), deployment.url))
        .stdout(Stdio::null())
        .spawn()
        .expect("the test binary runs");
    wait_until_async("the child has the lock", TIMEOUT, async || read_token(&file).is_some()).await;
    let locks = connect(&deployment.url, SHORT).await;
    let was_taken = try_acquire(&locks, "backup").await.is_none();
    holder.kill().and_then(|()| holder.wait()).expect("the child can be killed");
    assert!(was_taken);
    assert!(Some(acquire(&locks, "backup").await.token()) > read_token(&file));
}

fn read_token(file: &Path) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.strip_suffix('\n')?.parse().ok()
}
