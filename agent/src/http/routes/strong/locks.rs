//! Locks and elections. The agent renews nothing: a request lasts only while its caller does so.

use std::time::Duration;

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use serde::Deserialize;
use weft::strong::limits::{KEY_BYTES_MAX, LOCK_TTL_DEFAULT};
use weft::strong::raw::{self, Command, LockSpec, Owner, Reply, Request};

use super::call::{Caller, Timeouts};
use super::error::StrongError;
use crate::http::body::{JsonBody, WriteBody};
use crate::http::error::ApiError;
use crate::http::params;
use crate::http::types::SCHEMA;
use crate::http::types::strong::{
    AcquireRequest, LockResponse, LockState, LockStateResponse, OwnerRequest,
};

/// How long an observer waits for a change by default. Proxies commonly allow twice as long.
const OBSERVE_WAIT_DEFAULT: Duration = Duration::from_secs(30);

type StateResult = Result<Json<LockStateResponse>, StrongError>;

/// Handles `POST /v1/strong/locks/acquire`.
pub(in crate::http) async fn acquire(
    caller: Caller,
    body: Result<WriteBody<AcquireRequest>, ApiError>,
) -> StateResult {
    let WriteBody(AcquireRequest { name, owner, ttl_ms, value, value_hex, wait_ms, timeout_ms }) =
        body?;
    let owner = parse_owner(&owner)?;
    let value = match (value, value_hex) {
        (None, None) => Vec::new(),
        (value, value_hex) => params::bytes("value", value, value_hex)?,
    };
    let ttl = ttl_ms.map_or(LOCK_TTL_DEFAULT, Duration::from_millis);
    let spec = LockSpec { name: name.into(), ttl, value: value.into(), waits: wait_ms.is_some() };
    // A longer wait could return a grant that is about to expire.
    let wait = to_wait(wait_ms).min(ttl / 3);
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    run_and_wait(&caller, Command::Acquire(owner, spec), owner, wait).await
}

/// Handles `POST /v1/strong/locks/renew`.
pub(in crate::http) async fn renew(
    caller: Caller,
    body: Result<JsonBody<OwnerRequest>, ApiError>,
) -> StateResult {
    let JsonBody(OwnerRequest { owner, wait_ms, timeout_ms }) = body?;
    let owner = parse_owner(&owner)?;
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    run_and_wait(&caller, Command::Renew(owner), owner, to_wait(wait_ms)).await
}

/// Handles `POST /v1/strong/locks/release`.
pub(in crate::http) async fn release(
    caller: Caller,
    body: Result<JsonBody<OwnerRequest>, ApiError>,
) -> StateResult {
    let JsonBody(OwnerRequest { owner, wait_ms, timeout_ms }) = body?;
    if wait_ms.is_some() {
        return Err(StrongError::invalid("a release does not wait; omit wait_ms"));
    }
    let command = Command::Release(parse_owner(&owner)?);
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    to_response(&caller.call(Request::Command(command)).await?)
}

/// Handles `POST /v1/strong/locks/wait`.
pub(in crate::http) async fn wait(
    caller: Caller,
    body: Result<JsonBody<OwnerRequest>, ApiError>,
) -> StateResult {
    let JsonBody(OwnerRequest { owner, wait_ms, timeout_ms }) = body?;
    let (query, wait) = (raw::Query::Grant(parse_owner(&owner)?), to_wait(wait_ms));
    if wait.is_zero() {
        return Err(StrongError::invalid("wait_ms is required, and must be at least 1"));
    }
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    let reply = caller.long_poll(Request::Query(query), wait, caller.reserve_wait()?).await?;
    to_response(&reply.unwrap_or(Reply::LockState(raw::LockState::Waiting)))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct ObserveQuery {
    name: String,
    /// The last fencing token seen. The response waits until the token differs.
    after: Option<u64>,
    /// The longest wait for a change: 30,000 by default, shortened to 60,000. Requires `after`.
    wait_ms: Option<u64>,
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    timeout_ms: Option<u64>,
}

/// Handles `GET /v1/strong/locks`.
pub(in crate::http) async fn observe(
    caller: Caller,
    query: Result<Query<ObserveQuery>, QueryRejection>,
) -> Result<Json<LockResponse>, StrongError> {
    let Query(ObserveQuery { name, after, wait_ms, timeout_ms }) = query?;
    if !(1..=KEY_BYTES_MAX).contains(&name.len()) {
        return Err(StrongError::invalid(format!("name must have 1 to {KEY_BYTES_MAX} bytes")));
    }
    if wait_ms.is_some() && after.is_none() {
        return Err(StrongError::invalid("wait_ms requires after, the last token that was seen"));
    }
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    let read = |after| Request::Query(raw::Query::Lock { name: name.clone().into(), after });
    let wait = wait_ms.map_or(OBSERVE_WAIT_DEFAULT, Duration::from_millis);
    let mut changed = None;
    if after.is_some() && !wait.is_zero() {
        // A short wait can end before the voters are known. The read below reports real errors.
        changed = caller.long_poll(read(after), wait, caller.reserve_wait()?).await.ok().flatten();
    }
    let reply = match changed {
        Some(reply) => reply,
        // This read also tells an outage from a lock that has not changed.
        None => caller.call(read(None)).await?,
    };
    let Reply::Lock(holder, waiters) = reply else { return Err(StrongError::unexpected_reply()) };
    let (held, token) = (holder.is_some(), holder.as_ref().map_or(0, |holder| holder.token));
    let (value, value_hex) =
        holder.map_or((None, None), |holder| params::text_or_hex(holder.value.into()));
    Ok(Json(LockResponse { schema: SCHEMA, held, token, value, value_hex, waiters }))
}

/// Runs `command`, and waits for the grant if the request is then in the queue.
async fn run_and_wait(
    caller: &Caller,
    command: Command,
    owner: Owner,
    wait: Duration,
) -> StateResult {
    let reply = caller.call(Request::Command(command)).await?;
    // The command has taken effect, so a wait that is refused or fails must not become an error.
    if reply == Reply::LockState(raw::LockState::Waiting)
        && !wait.is_zero()
        && let Ok(slot) = caller.reserve_wait()
        && let Ok(Some(later)) =
            caller.long_poll(Request::Query(raw::Query::Grant(owner)), wait, slot).await
    {
        return to_response(&later);
    }
    to_response(&reply)
}

fn to_wait(wait_ms: Option<u64>) -> Duration {
    Duration::from_millis(wait_ms.unwrap_or_default())
}

fn parse_owner(text: &str) -> Result<Owner, StrongError> {
    let mut bytes = [0; 16];
    hex::decode_to_slice(text.replace('-', ""), &mut bytes).map_err(|_| {
        StrongError::invalid(
            "owner must be 32 random hexadecimal digits or a UUID; generate one for each attempt, \
             for example with `uuidgen`",
        )
    })?;
    Ok(Owner::from_be_bytes(bytes))
}

fn to_response(reply: &Reply) -> StateResult {
    let (state, token) = match *reply {
        Reply::LockState(raw::LockState::Held(token)) => (LockState::Held, Some(token)),
        Reply::LockState(raw::LockState::Waiting) => (LockState::Waiting, None),
        Reply::LockState(raw::LockState::Absent) => (LockState::Absent, None),
        _ => return Err(StrongError::unexpected_reply()),
    };
    Ok(Json(LockStateResponse { schema: SCHEMA, state, token }))
}
