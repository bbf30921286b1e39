//! JSON types of the `/v1/strong` routes. Every route needs authentication, except that
//! `GET /v1/strong/status` follows the rule of `GET /v1/status`.
//!
//! Errors have the common `ErrorBody`, whose `code` is the label of an [`ErrorCode`]. `timeout_ms`
//! bounds the wait for the group: 5 seconds by default, at most 60. `wait_ms` is additional, and is
//! shortened to 60 seconds.
//!
//! `GET /v1/strong/backup?timeout_ms=` has no JSON type: it returns the backup file as
//! `application/octet-stream`. Its timeout is 60 seconds by default, at most 600.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/strong/values?namespace=&key=` (or `key_hex`; optional `timeout_ms`).
/// The status is 200 even if the key has no value.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct GetResponse {
    pub(crate) schema: u32,
    pub(crate) found: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// The revision at which the key was last written, or 0 if it has no value.
    pub(crate) revision: u64,
}

/// The body of `POST /v1/strong/txn`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct TxnRequest {
    /// A name of 1 to 255 bytes.
    pub(crate) namespace: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) when: Vec<Comparison>,
    /// The operations to run if all comparisons hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) then: Vec<Operation>,
    /// The operations to run if not.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    pub(crate) otherwise: Vec<Operation>,
    /// The ID from `POST /v1/strong/sessions`. The group executes each `seq` of a session at most
    /// once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) session: Option<u64>,
    /// A number that rises with each transaction. A repetition gets the first result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seq: Option<u64>,
    /// The lowest `seq` whose result the caller still awaits, less than 1,024 below `seq`. The
    /// group forgets earlier results. Defaults to `seq`, which suits one transaction at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) floor: Option<u64>,
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// A condition: a key with `revision` (0 for no value), a key with a value, or a lock with `token`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Comparison {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) revision: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) lock: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<u64>,
}

/// An operation, such as `{"op": "put", "key": "a", "value": "1"}`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Operation {
    pub(crate) op: OperationKind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_hex: Option<String>,
    /// Only for `put`, like `value_hex` and `ttl_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// The time to live, at least 1. Without it, the value never expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
}

/// The kind of an [`Operation`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum OperationKind {
    Get,
    Put,
    Delete,
}

/// The response to a [`TxnRequest`]. If a comparison failed, the status is 409, and `error` and
/// `code` make the body an `ErrorBody` too.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct TxnResponse {
    pub(crate) schema: u32,
    pub(crate) succeeded: bool,
    /// The group's revision after the transaction, which is also that of the values it wrote.
    pub(crate) revision: u64,
    /// One result for each operation of the branch that ran.
    pub(crate) results: Vec<OperationResult>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<String>,
}

/// The result of an [`Operation`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct OperationResult {
    /// For `get` and `delete`, whether the key had a value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) found: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// The key's revision after the operation, or 0 if it has no value.
    pub(crate) revision: u64,
}

/// The body of `POST /v1/strong/sessions`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, schemars(rename = "StrongSessionRequest"))]
pub(crate) struct SessionRequest {
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// The response to `POST /v1/strong/sessions`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[cfg_attr(test, schemars(rename = "StrongSessionResponse"))]
pub(crate) struct SessionResponse {
    pub(crate) schema: u32,
    pub(crate) session: u64,
    /// The group closes the session after this long without a transaction.
    pub(crate) idle_ms: u64,
}

/// The body of `POST /v1/strong/locks/acquire`. Repeating it with the same owner renews the request
/// and keeps its place in the queue.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct AcquireRequest {
    /// Text of 1 to 1,024 bytes.
    pub(crate) name: String,
    /// 32 random hexadecimal digits or a UUID, new for each acquisition.
    pub(crate) owner: String,
    /// 2 to 300 seconds, 10 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ttl_ms: Option<u64>,
    /// A value that observers see while the request holds the lock. Empty by default. At most 1
    /// KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    /// If present, even as 0, the request joins the queue of a taken lock, and the response waits
    /// this long for the grant, but at most 60,000 or a third of the time to live, when a renewal
    /// is due. Without it, a taken lock gives the state `absent`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait_ms: Option<u64>,
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// The body of `POST /v1/strong/locks/renew`, `wait` and `release`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct OwnerRequest {
    pub(crate) owner: String,
    /// The longest wait for the grant, which is shortened to 60,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait_ms: Option<u64>,
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// The response to an [`AcquireRequest`] or [`OwnerRequest`]. The status is 200 in every state.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LockStateResponse {
    pub(crate) schema: u32,
    pub(crate) state: LockState,
    /// The fencing token, if the state is `held`. It rises with each grant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<u64>,
}

/// The state of a request for a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub(crate) enum LockState {
    /// The request holds the lock.
    Held,
    /// The request is in the queue. After a wait, this means only that no grant or expiry was seen.
    /// The next renewal reports an outage.
    Waiting,
    /// The request has expired, was released, or did not queue for a taken lock.
    Absent,
}

/// The response to `GET /v1/strong/locks?name=` (optional `after`, `wait_ms`, `timeout_ms`).
///
/// With `after`, the response waits while `token` equals it, for `wait_ms` (30 seconds by default),
/// and then has the current state.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct LockResponse {
    pub(crate) schema: u32,
    pub(crate) held: bool,
    /// The holder's fencing token, or 0 if the lock is free.
    pub(crate) token: u64,
    /// The holder's value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) value_hex: Option<String>,
    pub(crate) waiters: u64,
}

/// The response to `GET /v1/strong/status`. The status is 200 even if the group is unavailable or
/// no voter is known.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct GroupStatus {
    pub(crate) schema: u32,
    /// The group's ID in hexadecimal, once it has formed.
    pub(crate) group: Option<String>,
    pub(crate) term: u64,
    pub(crate) leader: Option<String>,
    /// Whether there is a leader, and a majority of the voters works.
    pub(crate) available: bool,
    /// Whether, in addition, every kind of call works and any one voter can stop. Only then should
    /// a voter be restarted.
    pub(crate) healthy: bool,
    pub(crate) voters: Vec<VoterRow>,
    pub(crate) revision: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    pub(crate) sessions: u64,
    /// The number of holders and waiters of all locks.
    pub(crate) lock_requests: u64,
    /// Each fault with its remedy.
    pub(crate) problems: Vec<String>,
}

/// A member of the group, or another peer with a voter directory.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct VoterRow {
    pub(crate) name: String,
    /// The ID of its directory in hexadecimal, if known.
    pub(crate) id: Option<String>,
    /// `forming`, `follower`, `candidate`, `leader`, `learner` (copying the log), `standby` (not a
    /// member), `stopped` or `unreachable`.
    pub(crate) role: String,
    /// Whether its vote counts.
    pub(crate) voter: bool,
    /// The index of the last log entry that it has applied, if it answered.
    pub(crate) applied: Option<u64>,
}

/// The body of `POST /v1/strong/voters`. With both names, one voter replaces the other in one step.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct VotersRequest {
    /// The name of a running peer that has a voter directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) add: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) remove: Option<String>,
    /// 60 seconds by default, at most 600.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<u64>,
}

/// The response to a [`VotersRequest`], sent once the change is complete.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct VotersResponse {
    pub(crate) schema: u32,
    pub(crate) added: Option<String>,
    pub(crate) removed: Option<String>,
}

/// The machine-readable cause of an error. Only after `Indeterminate` can the request have had an
/// effect, apart from the `else` branch of a `Conflict`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrorCode {
    /// 400, or 413, 415 or 422 for a body that is too large or malformed.
    Invalid,
    /// 409: a comparison failed.
    Conflict,
    /// 409: the voters cannot be changed in this way.
    Refused,
    /// 410: the caller's session is closed.
    SessionExpired,
    /// 503: the agent has never heard from a voter.
    NotConfigured,
    /// 503: no majority, too many waiting requests, or the agent is stopping.
    Unavailable,
    /// 504: the request may have taken effect, or may still.
    Indeterminate,
    /// 507: the group or the agent has reached a capacity limit.
    Full,
}

impl ErrorCode {
    /// Returns the value of `code` in an `ErrorBody`.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Conflict => "conflict",
            Self::Refused => "refused",
            Self::SessionExpired => "session_expired",
            Self::NotConfigured => "not_configured",
            Self::Unavailable => "unavailable",
            Self::Indeterminate => "indeterminate",
            Self::Full => "full",
        }
    }
}
