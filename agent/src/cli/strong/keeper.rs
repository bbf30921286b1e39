//! The thread that acquires a lock through the agent and keeps renewing it.
//!
//! The group times a request from when it applies a renewal, which is after this process sent it.
//! Every deadline therefore counts from the sending of the request that was acknowledged. A retry
//! is a separate renewal, whose response cannot stem from an earlier attempt.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;
use weft::strong::limits::trusted_part;
use weft::text::duration;

use super::clock;
use super::group::{ATTEMPT_MIN, Group, RETRY_INTERVAL, cause, millis, retry};
use crate::cli::client::Client;
use crate::cli::exit::{AGENT, Failure, NEGATIVE, OUTCOME_UNKNOWN};
use crate::cli::output;
use crate::cli::query::Target;
use crate::http::types::strong::{
    AcquireRequest, LockResponse, LockState, LockStateResponse, OwnerRequest,
};

/// Unread events. At the limit the thread stops renewing until the holder reads them.
const EVENTS_MAX: usize = 16;
/// The timeout of a long poll, besides its wait. The next renewal is due when the wait ends.
const POLL_TIMEOUT: Duration = Duration::from_millis(250);
const BLOCKED: &str =
    "the group was recovered or replaced, and grants no locks yet; see `weft strong status`";

/// The terms on which a lock is requested.
pub(super) struct Terms {
    pub(super) name: String,
    pub(super) value: Option<String>,
    pub(super) ttl: Duration,
    /// How long the holder needs to stop. Deadlines are that much earlier.
    pub(super) grace: Duration,
    /// The longest wait in the queue. Unlimited if `None`.
    pub(super) wait: Option<Duration>,
    /// How long the group may be unavailable before the request is queued.
    pub(super) timeout: Duration,
}

/// The progress of a request for a lock.
pub(super) enum Event {
    /// The lock is held until the deadline.
    Granted { token: u64, deadline: Duration },
    /// The lock is held until this later deadline.
    Renewed(Duration),
    /// A renewal failed for this reason, and is repeated.
    RenewalFailed(String),
    /// The group has ended the request.
    Expired,
    /// The lock was not acquired.
    Failed(Failure),
}

/// A request for a lock, shared by the thread and the holder.
pub(super) struct Keeper {
    client: Client,
    pub(super) terms: Terms,
    /// The owner of the request, or `None` after the release.
    owner: Mutex<Option<String>>,
}

impl Keeper {
    /// Starts the thread. It blocks in requests, so it is not joined and ends with the process.
    pub(super) fn start(
        client: Client,
        terms: Terms,
    ) -> io::Result<(Arc<Self>, mpsc::Receiver<Event>)> {
        let keeper = Arc::new(Self { client, terms, owner: Mutex::new(Some(new_owner())) });
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let shared = Arc::clone(&keeper);
        thread::Builder::new().name("weft-lock".to_owned()).spawn(move || {
            // An error means that the holder is exiting.
            let emit = |event| drop(sender.blocking_send(event));
            match shared.acquire() {
                Ok((token, sent)) => shared.keep(token, sent, emit),
                Err(failure) => emit(Event::Failed(failure)),
            }
        })?;
        Ok((keeper, events))
    }

    /// Releases the lock or leaves its queue, trying for `timeout`. Only the first call does so.
    pub(super) fn release(&self, timeout: Duration) -> Result<(), Failure> {
        let Some(owner) = self.lock_owner().take() else { return Ok(()) };
        retry(timeout, |timeout| self.call("release", owner.clone(), timeout, None)).map(drop)
    }

    /// Waits for the grant. Returns the fencing token, and when the last renewal was sent.
    fn acquire(&self) -> Result<(u64, Duration), Failure> {
        let Terms { name, ttl, wait, timeout, .. } = &self.terms;
        let give_up_at = wait.map_or(Duration::MAX, |wait| clock::now() + wait);
        // The agent retries through elections, so a first request that fails is not repeated.
        let (mut sent, mut response) =
            (clock::now(), self.enqueue(*timeout).map_err(|error| self.not_acquired(error))?);
        if response.state == LockState::Waiting {
            // A slow answer must not delay the first renewal.
            let is_blocked = self.is_blocked((*timeout).min(*ttl / 6));
            let cause = if is_blocked { format!(": {BLOCKED}") } else { String::new() };
            output::diagnostic(&format!("weft: waiting for {name:?}{cause}"));
        }
        loop {
            let renew_at = sent + *ttl / 3;
            while response.state == LockState::Waiting && clock::now() < renew_at.min(give_up_at) {
                let wait = Some(clock::until(renew_at.min(give_up_at)));
                let Ok(polled) = self.call("wait", self.owner()?, POLL_TIMEOUT, wait) else {
                    // A renewal reports the state too, for example if the agent has no free slot.
                    thread::sleep(RETRY_INTERVAL);
                    break;
                };
                response = polled;
            }
            let (is_absent, token) = (response.state == LockState::Absent, response.token);
            match token {
                // An older grant is renewed first, so that the command is not killed as it starts.
                Some(token) if clock::now() < sent + *ttl * 2 / 5 => return Ok((token, sent)),
                None if clock::now() >= give_up_at => return Err(self.taken()),
                None if is_absent => {
                    // A release after a signal also ends the request.
                    self.owner()?;
                    output::warn("the request has expired in the queue; queueing again");
                    self.lock_owner().iter_mut().for_each(|owner| *owner = new_owner());
                }
                _ => {}
            }
            (sent, response) = self.stay_queued(is_absent, give_up_at)?;
        }
    }

    /// Renews a request, or repeats it if it `is_absent`. Keeps trying through an outage for as long
    /// as the caller may wait, so that a standby outlasts whatever ends the holder.
    fn stay_queued(
        &self,
        is_absent: bool,
        give_up_at: Duration,
    ) -> Result<(Duration, LockStateResponse), Failure> {
        let (mut sent, mut has_warned) = (clock::now(), false);
        loop {
            let result = retry(self.terms.timeout, |timeout| {
                sent = clock::now();
                if is_absent { self.enqueue(timeout) } else { self.renew(timeout) }
            });
            match result {
                Ok(response) => return Ok((sent, response)),
                Err(failure) if clock::now() >= give_up_at || self.owner().is_err() => {
                    return Err(self.not_acquired(failure));
                }
                Err(failure) if !std::mem::replace(&mut has_warned, true) => {
                    output::warn(&format!("still waiting, although {}", cause(&failure)));
                }
                Err(_) => thread::sleep(RETRY_INTERVAL),
            }
        }
    }

    /// Renews a granted lock until it is released or lost.
    fn keep(&self, token: u64, mut acknowledged: Duration, emit: impl Fn(Event)) {
        let Terms { ttl, grace, timeout, .. } = self.terms;
        let trusted = trusted_part(ttl) - grace;
        emit(Event::Granted { token, deadline: acknowledged + trusted });
        loop {
            thread::sleep(clock::until(acknowledged + ttl / 3 - grace));
            let (sent, deadline) = (clock::now(), acknowledged + trusted);
            if sent >= deadline {
                return;
            }
            match self.renew(timeout.min(deadline - sent).max(ATTEMPT_MIN)) {
                Ok(response) if response.token == Some(token) => {
                    acknowledged = sent;
                    emit(Event::Renewed(sent + trusted));
                }
                Ok(_) => return emit(Event::Expired),
                Err(failure) => {
                    emit(Event::RenewalFailed(cause(&failure).to_owned()));
                    thread::sleep(RETRY_INTERVAL);
                }
            }
        }
    }

    fn enqueue(&self, timeout: Duration) -> Result<LockStateResponse, Failure> {
        let group = Group::new(&self.client, timeout, Duration::ZERO);
        let request = AcquireRequest {
            name: self.terms.name.clone(),
            owner: self.owner()?,
            ttl_ms: Some(millis(self.terms.ttl)),
            value: self.terms.value.clone(),
            value_hex: None,
            wait_ms: (self.terms.wait != Some(Duration::ZERO)).then_some(0),
            timeout_ms: Some(group.timeout_ms()),
        };
        group.write("/v1/strong/locks/acquire", &request)?.read()
    }

    fn renew(&self, timeout: Duration) -> Result<LockStateResponse, Failure> {
        self.call("renew", self.owner()?, timeout, None)
    }

    fn call(
        &self,
        action: &str,
        owner: String,
        timeout: Duration,
        wait: Option<Duration>,
    ) -> Result<LockStateResponse, Failure> {
        let group = Group::new(&self.client, timeout, wait.unwrap_or_default());
        // Rounded up, so that a long poll does not end just before its time.
        let wait_ms = wait.map(|wait| millis(wait) + 1);
        let request = OwnerRequest { owner, wait_ms, timeout_ms: Some(group.timeout_ms()) };
        group.write(&format!("/v1/strong/locks/{action}"), &request)?.read()
    }

    fn lock_owner(&self) -> MutexGuard<'_, Option<String>> {
        self.owner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn owner(&self) -> Result<String, Failure> {
        self.lock_owner().clone().ok_or_else(|| Failure::new(AGENT, "the lock was released"))
    }

    /// A request waits for a lock that has no holder only while the group grants none.
    fn is_blocked(&self, timeout: Duration) -> bool {
        self.read(timeout).is_ok_and(|lock| !lock.held && lock.waiters > 0)
    }

    fn read(&self, timeout: Duration) -> Result<LockResponse, Failure> {
        let target = Target::new("/v1/strong/locks").param("name", &*self.terms.name);
        Group::new(&self.client, timeout, Duration::ZERO).read(target)?.read()
    }

    fn taken(&self) -> Failure {
        let name = &self.terms.name;
        let message = match self.terms.wait.filter(|wait| !wait.is_zero()) {
            Some(_) if self.is_blocked(self.terms.timeout) => {
                return Failure::new(AGENT, format!("cannot acquire {name:?}: {BLOCKED}"));
            }
            Some(wait) => format!("{name:?} is still taken after {}", duration::format(wait)),
            None => format!("{name:?} is taken"),
        };
        Failure::new(NEGATIVE, message)
    }

    /// Explains a failed request. Its outcome does not matter, because an unused grant expires.
    fn not_acquired(&self, failure: Failure) -> Failure {
        // A release would fail in the same way, and would double the time until the error.
        self.lock_owner().take();
        let code = if failure.code == OUTCOME_UNKNOWN { AGENT } else { failure.code };
        Failure::new(code, format!("cannot acquire {:?}: {}", self.terms.name, cause(&failure)))
    }
}

fn new_owner() -> String {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system provides random numbers");
    hex::encode(bytes)
}
