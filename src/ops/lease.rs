//! Leases: named, renewable deadlines that expire the entries attached to them.
//!
//! A grant, renewal or revocation updates the local deadline and publishes a record that updates it
//! on the other peers. Each peer detects expiry with its own clock (see `lease` in `weft-cache`).

use std::fmt;
use std::time::Duration;

use weft_cache::{LEASES_MAX, LeaseRefused};
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::RecordKind;

use super::invalidate::Target;
use crate::publish::{Call, CapacityWait, Portion, Publishing, Slots};
use crate::registry::Invalidation;
use crate::types::{PublishError, check_tag};

/// The maximum lifetime. Data that lives longer has no use for renewals.
const LIFETIME_MAX: Duration = Duration::from_secs(30 * 24 * 60 * 60);
const _: () = assert!(LIFETIME_MAX.as_millis() <= u32::MAX as u128);

/// A handle to a named, renewable deadline that cache entries can be attached to.
///
/// When the lease expires or is revoked, all peers remove the attached entries. Use a lease for
/// data that must disappear with its owner, such as everything cached for a login session. A lease
/// has no exclusive holder and is not a lock: any peer can grant, renew or revoke it.
///
/// Returned by [`Cache::lease`](crate::Cache::lease) and [`Mesh::lease`](crate::Mesh::lease). Lease
/// names are scoped to a namespace.
///
/// An entry can have 64 leases, tags and dependencies in total, and is removed when its first
/// lease ends. Each lease adds one clock read to a hit. The cost of a renewal does not depend
/// on the number of entries.
///
/// # Examples
///
/// ```
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let sessions = mesh.cache::<u32>("sessions")?;
/// let login = sessions.lease("login:42");
/// login.grant(Duration::from_secs(30)).await?;
/// // Attach any number of entries, on any peer.
/// let options = weft::EntryOptions::new().lease("login:42");
/// assert!(sessions.reserve("42").fill_with_options(7, &options));
/// login.keep_alive().await?; // Repeat every ten seconds, from any peer.
/// login.revoke().await?; // Or stop renewing and let the lease expire.
/// assert_eq!(sessions.get("42"), None);
/// # Ok(()) }
/// ```
///
/// # Guarantees
///
/// A peer never returns an attached entry after it has received a [`revoke`](Self::revoke), or once
/// the lifetime has passed since it received the last grant or renewal. Delivery time therefore
/// adds to the lifetime. It is short on a healthy network, but includes repair after packet loss
/// and any time for which the receiving process was paused.
///
/// Expiry needs no coordinator or message, because each peer uses its own clock. Granting the same
/// name again does not bring back removed entries.
///
/// # Renewal
///
/// Weft never renews a lease automatically, because a renewal is the evidence that its owner is
/// alive. Call [`keep_alive`](Self::keep_alive) every third of the lifetime, so that one renewal
/// can be lost or late.
///
/// Lifetimes are in real time. Because a host's clock can be slewed by up to 10%, entries expire
/// one ninth of the lifetime early as a safety margin.
///
/// # Limitations
///
/// A peer knows only the leases whose grant or renewal it has received. After joining, or after
/// flushing the namespace, it learns of a lease at the next renewal. Until then `keep_alive` fails
/// on that peer, and values attached to the lease are returned to the caller but not stored.
///
/// A cache can have 65,536 active leases. Beyond that, a local [`grant`](Self::grant) fails, and a
/// grant from another peer is ignored and counted in `weft_cache_leases_refused_total`.
#[derive(Clone)]
pub struct Lease<'a> {
    target: Target<'a>,
    name: Box<[u8]>,
}

/// An operation on a lease.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Grant(Duration),
    KeepAlive,
    Revoke,
}

impl<'a> Lease<'a> {
    pub(crate) fn new(target: Target<'a>, name: &[u8]) -> Self {
        Self { target, name: name.into() }
    }

    /// Grants the lease for `lifetime`, which must be between 1 ms and 30 days.
    ///
    /// If the lease is already active, it stays active for at least `lifetime` from now.
    pub fn grant(&self, lifetime: Duration) -> LeaseCall<'a> {
        self.call(Operation::Grant(lifetime))
    }

    /// Renews the lease for its most recently granted lifetime, counted from now.
    ///
    /// # Errors
    ///
    /// The call fails with [`PublishError::NoLease`] if the lease has ended, is unknown to this
    /// peer, or this process has no cache for the namespace. Use [`grant`](Self::grant) instead.
    #[doc(alias = "renew")]
    pub fn keep_alive(&self) -> LeaseCall<'a> {
        self.call(Operation::KeepAlive)
    }

    /// Ends the lease and removes its entries on all peers.
    ///
    /// As with [`invalidate_tag`](crate::Cache::invalidate_tag), in-flight loads that use the lease
    /// are not stored. A concurrent renewal from another peer may restart the lease for one
    /// lifetime, but without the removed entries.
    ///
    /// Like an [invalidation](crate::Invalidate#dropping-and-cancellation), a revocation takes
    /// effect even if it is dropped unfinished.
    pub fn revoke(&self) -> LeaseCall<'a> {
        self.call(Operation::Revoke)
    }

    fn call(&self, operation: Operation) -> LeaseCall<'a> {
        LeaseCall { target: self.target, name: self.name.clone(), operation, is_finished: false }
    }
}

impl fmt::Debug for Lease<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = String::from_utf8_lossy(&self.name);
        f.debug_struct("Lease").field("name", &name).finish_non_exhaustive()
    }
}

/// A pending grant, renewal or revocation of a [`Lease`].
///
/// Completing the call applies it locally and queues it for the other peers. Choose what happens if
/// the publish queue is full:
///
/// | Call | If the queue is full |
/// | --- | --- |
/// | `.await` | Waits asynchronously, on any executor. |
/// | [`.try_now()`](Self::try_now) | Fails with [`PublishError::Backpressure`]. |
/// | [`.blocking()`](Self::blocking) | Blocks the thread. For synchronous code. |
///
/// A grant or renewal that is dropped unfinished has no effect. A revocation still takes effect, so
/// that a cancelled request cannot leave the lease's entries cached.
///
/// # Errors
///
/// All three fail with [`PublishError::TagLength`] if the name is not 1 to 256 bytes long. They can
/// also fail with [`PublishError::Lifetime`], [`PublishError::NoLease`],
/// [`PublishError::TooManyLeases`], [`PublishError::Namespace`] or [`PublishError::Closed`]. A
/// failed call has no effect.
#[must_use = "await it, or call `try_now` or `blocking`; a dropped grant or renewal does nothing"]
pub struct LeaseCall<'a> {
    target: Target<'a>,
    name: Box<[u8]>,
    operation: Operation,
    /// Whether the caller has the result.
    is_finished: bool,
}

impl<'a> LeaseCall<'a> {
    /// Applies and publishes the change without waiting.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::Backpressure`] if the publish queue is full. See [`LeaseCall`] for
    /// the other errors.
    pub fn try_now(mut self) -> Result<(), PublishError> {
        self.is_finished = true;
        self.attempt(Portion::Whole)
    }

    /// Applies and publishes the change, blocking the thread while the publish queue is full.
    ///
    /// Do not call this from async code: it stalls every task on the thread.
    ///
    /// # Errors
    ///
    /// See [`LeaseCall`].
    pub fn blocking(self) -> Result<(), PublishError> {
        self.block()
    }

    /// Applies and publishes the change, using the queue slot that `reserve` returns.
    fn publish(
        &self,
        reserve: impl FnOnce() -> Result<Option<Slots<'a>>, PublishError>,
    ) -> Result<(), PublishError> {
        let Self { target, name, operation, .. } = self;
        check_tag(name)?;
        let granted = match *operation {
            Operation::Grant(lifetime) => Some(validate_lifetime(lifetime)?),
            Operation::KeepAlive | Operation::Revoke => None,
        };
        target.with_namespace(|namespace, cache| {
            let slots = reserve()?;
            let lifetime = match (operation, cache) {
                (Operation::Revoke, cache) => {
                    if let Some(cache) = cache {
                        cache.apply(Invalidation::Lease(name));
                    }
                    Duration::ZERO
                }
                (_, Some(cache)) => cache.keep_lease(name, granted)?,
                (_, None) => granted.ok_or(PublishError::NoLease)?,
            };
            if let Some(mut slots) = slots {
                let lifetime_ms = u32::try_from(lifetime.as_millis()).unwrap_or(u32::MAX);
                let text = LeaseRecord { lifetime_ms, name }.text();
                slots.push(namespace.broad_record(RecordKind::Lease, Some(&text)));
            }
            Ok(())
        })
    }

    /// Completes a dropped revocation without waiting, using the same fallbacks as a dropped
    /// invalidation.
    #[cold]
    fn revoke_dropped(&self) -> Result<(), PublishError> {
        let publisher = self.target.publisher;
        match self.publish(|| publisher.try_reserve_for_dropped(1)) {
            Err(PublishError::Backpressure) => {
                // End the lease here. On other peers, the flush removes its entries.
                self.publish(|| Ok(None))?;
                self.target.flush_for_dropped()
            }
            result => result,
        }
    }
}

impl Call for LeaseCall<'_> {
    type Done = ();

    fn attempt(&mut self, _portion: Portion) -> Result<(), PublishError> {
        let publisher = self.target.publisher;
        let result = self.publish(|| publisher.try_reserve(1, Priority::Normal));
        self.is_finished |= result != Err(PublishError::Backpressure);
        if let Err(error @ PublishError::TooManyLeases { .. }) = &result {
            let error = format!("{error}; revoke leases, or shorten their lifetimes");
            self.target.registry.note_refusal("lease grants", &error);
        }
        result
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.target.publisher.wait_for_capacity()
    }
}

impl Drop for LeaseCall<'_> {
    fn drop(&mut self) {
        if !self.is_finished
            && matches!(self.operation, Operation::Revoke)
            && let Err(error) = self.revoke_dropped()
        {
            let namespace = self.target.namespace().to_owned();
            crate::log::warn!(
                namespace,
                %error,
                "a dropped lease revocation was not published; await it to handle this error"
            );
        }
    }
}

/// Validates a lifetime and truncates it to whole milliseconds, as on the wire.
fn validate_lifetime(lifetime: Duration) -> Result<Duration, PublishError> {
    if (Duration::from_millis(1)..=LIFETIME_MAX).contains(&lifetime) {
        return Ok(lifetime - Duration::from_nanos(u64::from(lifetime.subsec_nanos()) % 1_000_000));
    }
    Err(PublishError::Lifetime { lifetime, max: LIFETIME_MAX })
}

impl From<LeaseRefused> for PublishError {
    fn from(refused: LeaseRefused) -> Self {
        match refused {
            LeaseRefused::Unknown => Self::NoLease,
            LeaseRefused::Full => Self::TooManyLeases { max: LEASES_MAX },
        }
    }
}

impl<'a> IntoFuture for LeaseCall<'a> {
    type Output = Result<(), PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl fmt::Debug for LeaseCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseCall").field("change", &self.operation).finish_non_exhaustive()
    }
}
