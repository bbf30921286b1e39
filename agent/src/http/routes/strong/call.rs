//! Calls to the group on behalf of a request: admission, timeouts and long polls.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use weft::strong::limits::CALL_TIMEOUT;
use weft::strong::raw::{Reply, Request};
use weft::strong::{BackupFile, Client, Error, Outage};

use super::error::StrongError;
use crate::http::guard::ExtraTime;
use crate::http::limits::{WAIT_TIMEOUT_MAX, WAITS_MAX};
use crate::http::state::Admin;

/// Request slots that strong requests leave free. Without a majority each of them lasts for its
/// whole timeout, and they must not lock out invalidations or an operator.
const RESERVED_SLOTS: usize = 8;

/// How long after its timeout a call is abandoned. Only a stuck thread takes that long.
const GRACE: Duration = Duration::from_secs(2);

/// The default and the longest timeout of a kind of request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    default: Duration,
    max: Duration,
}

impl Timeouts {
    /// For values, sessions and locks.
    pub(super) const SHORT: Self = Self { default: CALL_TIMEOUT, max: Duration::from_secs(60) };
    /// For requests that copy the whole state.
    pub(super) const LONG: Self =
        Self { default: Duration::from_secs(60), max: Duration::from_secs(600) };
}

/// The group, as one request uses it.
pub(in crate::http) struct Caller {
    client: Client,
    extra_time: ExtraTime,
    waits: Arc<Semaphore>,
    has_slot: bool,
    timeout: Duration,
}

impl FromRequestParts<Admin> for Caller {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, admin: &Admin) -> Result<Self, Self::Rejection> {
        Ok(Self {
            client: admin.mesh.strong_client(),
            extra_time: parts.extensions.remove().unwrap_or_default(),
            waits: Arc::clone(&admin.waits),
            has_slot: admin.guard.free_slots() >= RESERVED_SLOTS,
            timeout: CALL_TIMEOUT,
        })
    }
}

impl Caller {
    /// Admits the request and sets the timeout of its calls.
    pub(super) fn admit(
        mut self,
        timeout_ms: Option<u64>,
        timeouts: Timeouts,
    ) -> Result<Self, StrongError> {
        self.timeout = timeout_ms.map_or(timeouts.default, Duration::from_millis);
        if self.timeout.is_zero() || self.timeout > timeouts.max {
            let max_ms = timeouts.max.as_millis();
            return Err(StrongError::invalid(format!("timeout_ms must be 1 to {max_ms}")));
        }
        if !self.has_slot {
            return Err(StrongError::busy("too many requests in flight; retry later"));
        }
        // The server's own timeout cannot tell the outcome, so the calls must end before it.
        self.extra_time.extend(self.timeout + WAIT_TIMEOUT_MAX + 2 * GRACE);
        Ok(self)
    }

    pub(super) async fn call(&self, request: Request) -> Result<Reply, Error> {
        bounded(self.timeout, self.client.call(request, self.timeout)).await
    }

    pub(super) async fn backup(&self) -> Result<BackupFile, Error> {
        bounded(self.timeout, self.client.backup_in_parts(self.timeout)).await
    }

    /// Reserves a slot for a long poll.
    pub(super) fn reserve_wait(&self) -> Result<OwnedSemaphorePermit, StrongError> {
        Arc::clone(&self.waits).try_acquire_owned().map_err(|_| {
            StrongError::busy(format!(
                "too many requests are waiting for locks or other regions (limit {WAITS_MAX}); \
                 retry later"
            ))
        })
    }

    /// Runs a query that delays its reply. Returns `None` if `wait` passes first.
    pub(super) async fn long_poll(
        &self,
        request: Request,
        wait: Duration,
        _slot: OwnedSemaphorePermit,
    ) -> Result<Option<Reply>, Error> {
        let wait = wait.min(WAIT_TIMEOUT_MAX);
        match bounded(wait, self.client.call(request, wait)).await {
            Ok(reply) => Ok(Some(reply)),
            Err(Error::Unavailable(_) | Error::Indeterminate(_)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

async fn bounded<T>(
    timeout: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    tokio::time::timeout(timeout + GRACE, call).await.unwrap_or_else(|_| {
        let reason = "the agent's strong mode thread did not respond; check the host's load";
        Err(Error::Indeterminate(Outage::new(reason)))
    })
}
