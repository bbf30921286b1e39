//! Locks on Redis and NATS, behind the guard of strong mode.

#[cfg(feature = "nats")]
mod nats;
mod protocol;
#[cfg(feature = "redis")]
mod redis;
mod thread;

use std::fmt;
use std::time::Duration;

use tokio::sync::oneshot;
use weft::strong::limits::{
    CALL_TIMEOUT, KEY_BYTES_MAX, LOCK_TTL_DEFAULT, LOCK_TTL_MAX, LOCK_TTL_MIN,
};
use weft::strong::{Error, LockGuard, Outage};

use self::protocol::{Claim, Request};
use self::thread::{Handle, has_ended};
use crate::{BrokerError, ServerUrl};

/// Keeps a NATS subject with the longest lock name within the server's default of 4 KiB a line.
const NAMESPACE_BYTES_MAX: usize = 64;

/// A client for the locks of one namespace on a Redis or NATS server.
///
/// The locks return the same [`LockGuard`] as [`Mesh::lock`](weft::Mesh::lock), and need no mesh.
/// Clones share one connection, and a thread that renews the locks and reconnects. No future of
/// this type needs a particular runtime.
///
/// Each lock is renewed four times per time to live. There are no elections or lock values. A
/// dropped guard is released in the background, so call `release` before the process exits.
///
/// The connection is replaced every five seconds, so that locks follow the URL to a new server.
/// With Sentinel, each grant, renewal and release also asks a Sentinel whether the server is still
/// the primary, and all locks are renewed as soon as the client has moved to another one.
///
/// Redis must be version 5 or newer, and allow `EVAL`, `GET`, `SET`, `DEL`, `PEXPIRE` and `TIME` on
/// `weft:lock:*`. A Cluster must also allow `CLUSTER SLOTS` and `PING`. A lock uses the keys
/// `weft:lock:v1:{NAMESPACE:NAME}:owner` and `...:token`, and the second expires a day after the
/// last grant. The token is the server's time in microseconds, or the previous token plus one if
/// that is higher.
///
/// NATS must allow publishing to the `$KV.weft-locks-*` subjects and the JetStream API. A lock is
/// the key `v1.NAME`, with `=XX` for bytes other than letters, digits, `-` and `_`, and its token
/// is the key's revision. The first client creates the bucket on disk with one replica. For more,
/// create it beforehand with the same time to live, and do not change that while clients run.
///
/// # Guarantees
///
/// A lock has one holder at a time, and its tokens increase, only while the server keeps its data
/// and its wall clock does not jump. After a Redis failover or a restart without persistence, a
/// second holder can get the lock before the first finds out. Waiters poll, and are not served in
/// order. Use strong mode if correctness depends on the lock.
///
/// # Examples
///
/// ```no_run
/// # async fn run_backup(token: u64) {}
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let locks = weft_broker::Locks::connect("redis://cache.internal", "shop").await?;
/// let guard = locks.lock("backup").acquire().await?;
/// tokio::select! {
///     () = run_backup(guard.token()) => {}
///     () = guard.lost() => eprintln!("the lock was lost, so the backup was abandoned"),
/// }
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Locks {
    thread: Handle,
}

/// A request for a lock, created by [`Locks::lock`].
///
/// Locks are not reentrant: a second request from the same process waits like any other.
#[derive(Clone, Debug)]
#[must_use = "call `acquire` or `try_acquire` to request the lock"]
pub struct Lock {
    locks: Locks,
    name: Vec<u8>,
    timeout: Duration,
}

impl Locks {
    /// Connects to the server at a [URL](ServerUrl), for locks with a time to live of 10 seconds.
    ///
    /// The `namespace` separates applications on one server. It has 1 to 64 ASCII letters, digits,
    /// `-` and `_`. On NATS, this creates the bucket `weft-locks-NAMESPACE` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns an error if an argument is invalid, the server is unreachable or refuses the
    /// credentials, JetStream is off, or the bucket exists with another time to live.
    pub async fn connect(url: &str, namespace: &str) -> Result<Self, BrokerError> {
        Self::connect_with_ttl(url, namespace, LOCK_TTL_DEFAULT).await
    }

    /// Like [`connect`](Self::connect), but sets how long a lock stays taken after its holder's
    /// last renewal.
    ///
    /// The time must be between 2 and 300 seconds. A shorter time frees the lock of a crashed
    /// holder sooner, and a longer one keeps it through longer outages. On NATS, all clients of a
    /// namespace must use the same time.
    ///
    /// # Errors
    ///
    /// Fails like [`connect`](Self::connect).
    pub async fn connect_with_ttl(
        url: &str,
        namespace: &str,
        ttl: Duration,
    ) -> Result<Self, BrokerError> {
        let url: ServerUrl = url.parse()?;
        check_settings(namespace, ttl)?;
        let (address, namespace) = (url.to_string(), namespace.to_owned());
        let thread = match url.product() {
            #[cfg(feature = "redis")]
            "redis" => {
                let connect = move || redis::connect(url.clone(), namespace.clone(), ttl);
                Handle::start(address, ttl, connect).await?
            }
            #[cfg(feature = "nats")]
            "nats" => {
                let connect = move || nats::connect(url.clone(), namespace.clone(), ttl);
                Handle::start(address, ttl, connect).await?
            }
            _ => {
                return Err(BrokerError::misconfigured(format_args!(
                    "cannot keep locks on {address}; use redis:// or nats://, with the feature of \
                     weft-broker that has the same name"
                )));
            }
        };
        Ok(Self { thread })
    }

    /// Returns a request for the lock `name`, which is any 1 to 1,024 bytes.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock { locks: self.clone(), name: name.as_ref().to_vec(), timeout: CALL_TIMEOUT }
    }
}

impl fmt::Debug for Locks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locks").finish_non_exhaustive()
    }
}

impl Lock {
    /// Sets how long the server may fail to answer before acquiring or releasing fails. Defaults to
    /// 5 seconds. The wait for another holder has no limit; drop the future to end it.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Waits for the lock. Dropping the future cancels the request, and releases the lock if the
    /// server has granted it.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] for a name of the wrong length, [`Error::Full`] if this client
    /// has 1,024 held locks and waiting requests, and [`Error::Unavailable`] if the server is
    /// unreachable or refuses the request. After [`Error::Indeterminate`], the lock may stay taken
    /// for its time to live.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        self.request(true).await?.ok_or_else(has_ended)
    }

    /// Acquires the lock if it is free, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Fails like [`acquire`](Self::acquire).
    pub async fn try_acquire(self) -> Result<Option<LockGuard>, Error> {
        self.request(false).await
    }

    async fn request(self, waits: bool) -> Result<Option<LockGuard>, Error> {
        let Self { locks, name, timeout } = self;
        if !(1..=KEY_BYTES_MAX).contains(&name.len()) {
            let length = name.len();
            let problem = format!("the lock's name has {length} bytes; use 1 to {KEY_BYTES_MAX}");
            return Err(Error::Invalid(problem));
        }
        loop {
            let claim = Claim { name: name.clone(), owner: new_owner()? };
            let (reply, outcome) = oneshot::channel();
            locks.thread.submit(Request { claim, waits, timeout, reply })?;
            match outcome.await.map_err(|_| has_ended())?? {
                // The lock was lost before this task ran again.
                Some(guard) if !guard.is_held() => {}
                guard => return Ok(guard),
            }
        }
    }
}

fn check_settings(namespace: &str, ttl: Duration) -> Result<(), BrokerError> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if !(1..=NAMESPACE_BYTES_MAX).contains(&namespace.len()) || !namespace.bytes().all(is_valid) {
        // The text is not quoted, because it is the URL if the arguments were swapped.
        return Err(BrokerError::misconfigured(format_args!(
            "the namespace of the locks is invalid; use 1 to {NAMESPACE_BYTES_MAX} ASCII letters, \
             digits, `-` and `_`"
        )));
    }
    if !(LOCK_TTL_MIN..=LOCK_TTL_MAX).contains(&ttl) {
        return Err(BrokerError::misconfigured(format_args!(
            "the time to live of the locks is {ttl:?}; use {LOCK_TTL_MIN:?} to {LOCK_TTL_MAX:?}"
        )));
    }
    Ok(())
}

fn new_owner() -> Result<String, Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| {
        Error::Unavailable(Outage::new(format!("cannot draw a random owner ID: {error}")))
    })?;
    Ok(hex::encode(bytes))
}
