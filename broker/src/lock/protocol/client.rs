//! The life of one lock request: acquiring, renewing and releasing.
//!
//! The server restarts the time to live at some moment after a request was sent. A deadline that
//! counts from before the sending is therefore safe, however late the request or its reply arrives.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use weft::broker::BrokerError;
use weft::strong::{Error, LockGuard, LockKeeper, Outage};

use super::clock::Clock;
use super::link::{Link, no_answer};
use super::server::{Claim, Server};

/// Longer silence from a server more probably means a dead connection than a slow one. This is half
/// of a request's default timeout, which leaves time to try a new connection.
const ANSWER_TIMEOUT_MAX: Duration = Duration::from_millis(2500);
/// Pauses between attempts are random, in this range of milliseconds, so that waiters do not poll
/// in step. A waiter makes about 20 requests a second.
const PAUSE_MS: std::ops::Range<u64> = 10..90;

/// The periods that follow from a time to live.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// How long the guard trusts a grant or renewal. The rest of the time to live is a margin for
    /// clock drift, and for the holder to stop its work.
    pub(super) validity: Duration,
    renewal_interval: Duration,
    answer_timeout: Duration,
}

/// A call of `acquire` or `try_acquire`. Dropping the receiver of `reply` cancels it.
pub(crate) struct Request {
    pub(crate) claim: Claim,
    pub(crate) waits: bool,
    /// How long the server may fail to answer an acquisition or a release.
    pub(crate) timeout: Duration,
    pub(crate) reply: oneshot::Sender<Result<Option<LockGuard>, Error>>,
}

pub(crate) struct Client<S> {
    /// The server's address, for errors.
    address: String,
    link: Link<S>,
    timing: Timing,
    clock: Clock,
    rng: RefCell<fastrand::Rng>,
}

impl Timing {
    pub(crate) fn new(ttl: Duration) -> Self {
        // A renewal that gets no answer leaves time for two more attempts to start.
        let quarter = ttl / 4;
        Self {
            validity: ttl * 4 / 5,
            renewal_interval: quarter,
            answer_timeout: quarter.min(ANSWER_TIMEOUT_MAX),
        }
    }
}

impl<S: Server + 'static> Client<S> {
    pub(crate) fn new<F>(
        address: String,
        connect: impl Fn() -> F + 'static,
        timing: Timing,
        clock: Clock,
        rng: fastrand::Rng,
    ) -> Self
    where
        F: Future<Output = Result<S, BrokerError>> + 'static,
    {
        Self { address, link: Link::new(connect), timing, clock, rng: RefCell::new(rng) }
    }

    /// Makes one attempt to connect.
    pub(crate) async fn connect(&self) -> Result<(), BrokerError> {
        self.link.call(self.timing.answer_timeout, async |_| Ok(())).await
    }

    /// Runs `work` while reconnecting regularly, in case the URL leads to a new server.
    pub(crate) async fn following<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            biased;
            output = work => output,
            never = self.link.follow_url() => match never {},
        }
    }

    /// Serves a request until it has failed, or its lock is released or lost.
    pub(crate) async fn serve(&self, request: Request) {
        let (is_in_doubt, failovers) = (Cell::new(false), self.link.failovers());
        let outcome = self.acquire(&request, &is_in_doubt).await;
        let Request { claim, timeout, reply, .. } = request;
        let Ok(Some((token, sent))) = outcome else {
            let _ = reply.send(outcome.map(|_| None));
            if is_in_doubt.get() {
                // The limit outlasts a dead connection. If this fails too, the lock expires.
                let _ = self.release(&claim, 2 * self.timing.answer_timeout).await;
            }
            return;
        };
        let (deadline, clock) = (sent + self.timing.validity, self.clock.clone());
        let (guard, keeper) =
            LockGuard::external(&claim.name, token, deadline, move || clock.now());
        // If the caller has cancelled, this drops the guard, which requests the release.
        drop(reply.send(Ok(Some(guard))));
        let result = tokio::select! {
            biased;
            () = keeper.release_requested() => self.release(&claim, timeout).await,
            // A lost lock is left to expire, which gives its holder the margin to stop.
            () = self.keep(&claim, &keeper, sent, failovers) => Ok(()),
        };
        keeper.end(result);
    }

    /// Returns the token and the time before its request was sent, or `None` if the lock is taken
    /// and the caller does not wait any longer.
    async fn acquire(
        &self,
        request: &Request,
        is_in_doubt: &Cell<bool>,
    ) -> Result<Option<(u64, Duration)>, Error> {
        let attempt = async |server: &S| {
            // An attempt in flight is not cancelled, so that the release cannot overtake it.
            if request.reply.is_closed() {
                return Ok(None);
            }
            let (sent, was_in_doubt) = (self.clock.now(), is_in_doubt.replace(true));
            let token = server.acquire(&request.claim).await?;
            is_in_doubt.set(was_in_doubt || token.is_some());
            Ok(token.map(|token| (token, sent)))
        };
        while !request.reply.is_closed() {
            match self.retry(request.timeout, &attempt).await {
                // The grant lapsed while this process was paused.
                Ok(Some((_, sent))) if self.clock.now() >= sent + self.timing.validity => {}
                Ok(None) if request.waits => self.pause().await,
                Ok(grant) => return Ok(grant),
                Err(error) if error.is_transient() && is_in_doubt.get() => {
                    return Err(Error::Indeterminate(self.outage(&error)));
                }
                Err(error) => return Err(Error::Unavailable(self.outage(&error))),
            }
        }
        Ok(None)
    }

    /// Renews the lock until it is lost.
    async fn keep(
        &self,
        claim: &Claim,
        keeper: &LockKeeper,
        mut confirmed: Duration,
        mut failovers: watch::Receiver<()>,
    ) {
        loop {
            let renewal = async {
                tokio::select! {
                    biased;
                    // The new primary may not have received the lock.
                    Ok(()) = failovers.changed() => {}
                    () = self.clock.sleep_until(confirmed + self.timing.renewal_interval) => {}
                }
                self.renew(claim).await
            };
            let renewed = tokio::select! {
                biased;
                () = self.clock.sleep_until(confirmed + self.timing.validity) => None,
                renewed = renewal => renewed,
            };
            match renewed {
                Some(sent) if keeper.extend(sent + self.timing.validity) => confirmed = sent,
                _ => return,
            }
        }
    }

    /// Retries a renewal until the server answers. Returns the time before the
    /// successful request was sent, or `None` if the server refused.
    async fn renew(&self, claim: &Claim) -> Option<Duration> {
        let attempt = async |server: &S| {
            let sent = self.clock.now();
            Ok(server.renew(claim).await?.then_some(sent))
        };
        loop {
            match self.link.call(self.timing.answer_timeout, &attempt).await {
                Ok(renewed) => return renewed,
                Err(_) => self.pause().await,
            }
        }
    }

    async fn release(&self, claim: &Claim, limit: Duration) -> Result<(), Error> {
        let released = self.retry(limit, async |server: &S| server.release(claim).await).await;
        released.map_err(|error| Error::Indeterminate(self.outage(&error)))
    }

    /// Repeats `attempt` after transient errors, for at most `limit`.
    async fn retry<T>(
        &self,
        limit: Duration,
        attempt: impl AsyncFn(&S) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let mut last_error = None;
        let attempts = async {
            loop {
                match self.link.call(self.timing.answer_timeout, &attempt).await {
                    Err(error) if error.is_transient() => last_error = Some(error),
                    result => return result,
                }
                self.pause().await;
            }
        };
        let result = timeout(limit, attempts).await;
        result.unwrap_or_else(|_| Err(last_error.unwrap_or_else(|| no_answer(limit))))
    }

    async fn pause(&self) {
        let millis = self.rng.borrow_mut().u64(PAUSE_MS);
        sleep(Duration::from_millis(millis)).await;
    }

    fn outage(&self, error: &BrokerError) -> Outage {
        Outage::new(format!("lock server {}: {error}", self.address))
    }
}
