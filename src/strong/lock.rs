//! Distributed locks with fencing tokens.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_strong::limits::{CALL_TIMEOUT, LOCK_TTL_DEFAULT};
use weft_strong::{Bytes, CallId, Error, LockEvent, LockSpec};

use super::client::{Client, unexpected_reply};
use super::inbox::Input;
use super::keeper::{External, LockKeeper};
use super::progress::{Progress, Reporter, State};

/// A request for a distributed lock, created by [`Mesh::lock`](crate::Mesh::lock).
///
/// Waiters get the lock in the order in which the group received their requests. Locks are not
/// reentrant: a second request from the same process waits like any other.
///
/// # Examples
///
/// ```
/// # async fn run_backup(token: u64) {}
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let guard = mesh.lock("backup").acquire().await?;
/// assert!(mesh.lock("backup").try_acquire().await?.is_none());
/// tokio::select! {
///     () = run_backup(guard.token()) => {}
///     () = guard.lost() => eprintln!("the lock was lost, so the backup was abandoned"),
/// }
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[doc(alias = "mutex")]
#[must_use = "call `acquire` or `try_acquire` to request the lock"]
pub struct Lock {
    pub(super) client: Client,
    pub(super) spec: LockSpec,
    pub(super) timeout: Duration,
}

/// A held lock, which is renewed in the background. Dropping the guard releases it.
///
/// If renewals fail, the guard gives the lock up after 80% of its time to live, before the group
/// can grant it again. A process can still be paused between [`is_held`](Self::is_held) and its
/// next action, so a protected resource must check the [`token`](Self::token).
///
/// [`Mesh::leave`](crate::Mesh::leave) does not release a lock whose guard still exists. The guard
/// loses it, and the next waiter gets it when the time to live ends.
///
/// The locks of the `weft-broker` crate, on Redis and NATS, return the same guard.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct LockGuard {
    backend: Backend,
    name: Bytes,
    token: u64,
}

#[derive(Debug)]
enum Backend {
    Group {
        request: Request,
        /// Whether the service has been told that the deadline has passed.
        is_abandoned: AtomicBool,
    },
    External(External),
}

/// A submitted request. Dropping it releases the lock or leaves the queue.
#[derive(Debug)]
struct Request {
    client: Client,
    id: CallId,
    progress: Arc<Progress>,
    is_released: bool,
}

impl Client {
    /// Returns a request for the lock `name`, like [`Mesh::lock`](crate::Mesh::lock).
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        let name = Bytes::copy_from_slice(name.as_ref());
        let spec = LockSpec { name, ttl: LOCK_TTL_DEFAULT, value: Bytes::new(), waits: true };
        Lock { client: self.clone(), spec, timeout: CALL_TIMEOUT }
    }
}

impl Lock {
    /// Sets how long the lock stays taken after its holder's last renewal.
    ///
    /// Defaults to 10 seconds. Must be between 2 and 300 seconds. A shorter time frees the lock of
    /// a crashed holder sooner, and a longer one keeps it through longer outages.
    pub const fn ttl(mut self, ttl: Duration) -> Self {
        self.spec.ttl = ttl;
        self
    }

    /// Sets a value of up to 1 KiB that [observers](super::Election::observe) see while the lock is
    /// held. Empty by default.
    pub fn value(mut self, value: impl AsRef<[u8]>) -> Self {
        self.spec.value = Bytes::copy_from_slice(value.as_ref());
        self
    }

    /// Sets how long joining the queue may take. Defaults to 5 seconds. The wait in the queue has
    /// no limit, and continues through outages; drop the future to end it.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Waits for the lock. Dropping the future leaves the queue.
    ///
    /// # Errors
    ///
    /// Returns [`Error::Invalid`] if a setting is out of range, or another [`Error`] if the group
    /// cannot be reached.
    pub async fn acquire(self) -> Result<LockGuard, Error> {
        self.request().await?.ok_or_else(unexpected_reply)
    }

    /// Acquires the lock if it is free, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// Fails like [`acquire`](Self::acquire), and with [`Error::Unavailable`] while a recovered
    /// or replaced group grants no locks.
    pub async fn try_acquire(mut self) -> Result<Option<LockGuard>, Error> {
        self.spec.waits = false;
        self.request().await
    }

    async fn request(self) -> Result<Option<LockGuard>, Error> {
        self.spec.validate()?;
        let outcome = |state: &State| {
            state
                .end
                .clone()
                .or_else(|| state.grant.map(|(token, until)| LockEvent::Held(token, until)))
        };
        loop {
            let request = self.submit()?;
            match request.progress.wait(outcome).await {
                LockEvent::Held(token, _) if request.is_held() => {
                    let backend = Backend::Group { request, is_abandoned: AtomicBool::new(false) };
                    return Ok(Some(LockGuard { backend, name: self.spec.name, token }));
                }
                LockEvent::Busy => return Ok(None),
                LockEvent::Failed(error) => return Err(error),
                // The grant lapsed before this task saw it. The release must be complete, or the
                // next request could find the lock taken by this one.
                LockEvent::Held(..) | LockEvent::Lost | LockEvent::Released(_) => {
                    let _ = request.release().await;
                }
            }
        }
    }

    fn submit(&self) -> Result<Request, Error> {
        let (client, progress) = (self.client.clone(), Arc::<Progress>::default());
        let reporter =
            Reporter { progress: Arc::clone(&progress), _membership: client.membership.clone() };
        let id = client.inbox.start(Input::Acquire(self.spec.clone(), self.timeout, reporter))?;
        Ok(Request { client, id, progress, is_released: false })
    }
}

impl LockGuard {
    /// Creates a guard for a lock that another service has granted, and the [`LockKeeper`] through
    /// which that service's client reports renewals. This is for implementers of lock backends.
    ///
    /// The guard holds the lock while `clock` returns less than `deadline`. The clock must be
    /// monotonic and count the time in suspend, as [`LockKeeper::now`] does.
    pub fn external(
        name: impl AsRef<[u8]>,
        token: u64,
        deadline: Duration,
        clock: impl Fn() -> Duration + Send + Sync + 'static,
    ) -> (Self, LockKeeper) {
        let (external, keeper) = External::new(token, deadline, Box::new(clock));
        let name = Bytes::copy_from_slice(name.as_ref());
        (Self { backend: Backend::External(external), name, token }, keeper)
    }

    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the fencing token, which is higher than that of every earlier holder.
    ///
    /// Send it with each request to the protected resource, which should reject a token below the
    /// highest that it has seen.
    #[doc(alias = "fencing")]
    #[must_use]
    pub const fn token(&self) -> u64 {
        self.token
    }

    /// Returns whether the lock is still held, according to the local clock. Once it has returned
    /// `false`, it never returns `true` again.
    #[must_use]
    pub fn is_held(&self) -> bool {
        let (request, is_abandoned) = match &self.backend {
            Backend::Group { request, is_abandoned } => (request, is_abandoned),
            Backend::External(external) => return external.is_held(),
        };
        let is_held = request.is_held();
        // A renewal that arrives late must not keep a lock that its holder has given up. Relaxed:
        // the flag only keeps duplicates out of the queue.
        if !is_held && !is_abandoned.swap(true, Relaxed) {
            let _ = request.client.inbox.end(request.id, Input::Abandon);
        }
        is_held
    }

    /// Waits until the lock is lost, because it could not be renewed in time or the peer has left.
    pub async fn lost(&self) {
        if self.is_held() {
            let is_lost = |state: &State| (state.has_lapsed || state.end.is_some()).then_some(());
            let progress = match &self.backend {
                Backend::Group { request, .. } => &*request.progress,
                Backend::External(external) => external.progress(),
            };
            progress.wait(is_lost).await;
        }
    }

    /// Releases the lock, and waits until the group has recorded that. Succeeds if the lock was
    /// already lost.
    ///
    /// # Errors
    ///
    /// Returns an [`Error`] if the group cannot be reached or the peer has left. The lock is then
    /// freed when its time to live ends.
    pub async fn release(self) -> Result<(), Error> {
        match self.backend {
            Backend::Group { request, .. } => request.release().await,
            Backend::External(external) => external.release().await,
        }
    }

    pub(super) const fn is_external(&self) -> bool {
        matches!(self.backend, Backend::External(_))
    }
}

impl Request {
    fn is_held(&self) -> bool {
        let inbox = &self.client.inbox;
        inbox.home.is_here() && self.progress.is_held(inbox.now())
    }

    async fn release(mut self) -> Result<(), Error> {
        self.is_released = true;
        self.client.inbox.end(self.id, Input::Release)?;
        match self.progress.wait(|state| state.end.clone()).await {
            LockEvent::Released(Err(error)) | LockEvent::Failed(error) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        if !self.is_released {
            // If the service has stopped, the request ends with its time to live.
            let _ = self.client.inbox.end(self.id, Input::Release);
        }
    }
}
