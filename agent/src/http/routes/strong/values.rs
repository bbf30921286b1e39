//! Reads, transactions and sessions.

use axum::Json;
use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use serde::Deserialize;
use weft::strong::limits::{SESSION_IDLE_MAX, TXN_BYTES_MAX};
use weft::strong::raw::{
    Command, Compare, Expiry, Key, Op, OpResult, Position, Reply, Request, Txn, TxnResult,
};

use super::call::{Caller, Timeouts};
use super::error::StrongError;
use crate::http::body::{JsonBody, WriteBody};
use crate::http::error::ApiError;
use crate::http::limits::BODY_BYTES_MAX;
use crate::http::params;
use crate::http::types::SCHEMA;
use crate::http::types::strong::{
    Comparison, ErrorCode, GetResponse, Operation, OperationKind, OperationResult, SessionRequest,
    SessionResponse, TxnRequest, TxnResponse,
};

// The largest transaction fits even if every byte is escaped as `\u00XX`.
const _: () = assert!(BODY_BYTES_MAX > 7 * TXN_BYTES_MAX);

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct GetQuery {
    /// A name of 1 to 255 bytes.
    namespace: String,
    /// Up to 1 KiB. Either this or `key_hex` is required.
    key: Option<String>,
    key_hex: Option<String>,
    /// The longest wait for the group: 5,000 by default, at most 60,000.
    timeout_ms: Option<u64>,
}

/// Handles `GET /v1/strong/values`.
pub(in crate::http) async fn get(
    caller: Caller,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Result<Json<GetResponse>, StrongError> {
    let Query(GetQuery { namespace, key, key_hex, timeout_ms }) = query?;
    let txn = Txn { then: vec![Op::Get(to_key(&namespace, key, key_hex)?)], ..Txn::default() };
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    let mut results = run(&caller, None, txn).await?.results;
    let OperationResult { found, value, value_hex, revision } =
        to_result(results.pop().ok_or_else(StrongError::unexpected_reply)?, 0)?;
    Ok(Json(GetResponse { schema: SCHEMA, found: found == Some(true), value, value_hex, revision }))
}

/// Handles `POST /v1/strong/txn`.
pub(in crate::http) async fn txn(
    caller: Caller,
    body: Result<WriteBody<TxnRequest>, ApiError>,
) -> Result<(StatusCode, Json<TxnResponse>), StrongError> {
    let WriteBody(request) = body?;
    let position = to_position(&request)?;
    let TxnRequest { namespace, when, then, otherwise, timeout_ms, .. } = request;
    let to_ops = |operations: Vec<Operation>| {
        operations.into_iter().map(|op| to_op(&namespace, op)).collect::<Result<_, _>>()
    };
    let when = when.into_iter().map(|comparison| to_compare(&namespace, comparison));
    let when = when.collect::<Result<_, _>>()?;
    let txn = Txn { when, then: to_ops(then)?, otherwise: to_ops(otherwise)? };

    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    let TxnResult { succeeded, revision, results } = run(&caller, position, txn).await?;
    let results = results.into_iter().map(|result| to_result(result, revision));
    let failure = |text: &str| (!succeeded).then(|| text.to_owned());
    let response = TxnResponse {
        schema: SCHEMA,
        succeeded,
        revision,
        results: results.collect::<Result<_, _>>()?,
        error: failure("a comparison failed; read the current state and retry"),
        code: failure(ErrorCode::Conflict.label()),
    };
    Ok((if succeeded { StatusCode::OK } else { StatusCode::CONFLICT }, Json(response)))
}

/// Handles `POST /v1/strong/sessions`.
pub(in crate::http) async fn open_session(
    caller: Caller,
    body: Result<JsonBody<SessionRequest>, ApiError>,
) -> Result<Json<SessionResponse>, StrongError> {
    let JsonBody(SessionRequest { timeout_ms }) = body?;
    let caller = caller.admit(timeout_ms, Timeouts::SHORT)?;
    let Reply::Session(session) = caller.call(Request::OpenSession).await? else {
        return Err(StrongError::unexpected_reply());
    };
    let idle_ms = SESSION_IDLE_MAX.as_secs() * 1_000;
    Ok(Json(SessionResponse { schema: SCHEMA, session, idle_ms }))
}

async fn run(
    caller: &Caller,
    position: Option<Position>,
    txn: Txn,
) -> Result<TxnResult, StrongError> {
    let request = match position {
        Some(position) => Request::CommandAt(position, Command::Txn(txn)),
        None => Request::Command(Command::Txn(txn)),
    };
    match caller.call(request).await? {
        Reply::Txn(result) => Ok(result),
        _ => Err(StrongError::unexpected_reply()),
    }
}

fn to_key(namespace: &str, text: Option<String>, hex: Option<String>) -> Result<Key, StrongError> {
    Ok(Key::new(namespace, &params::bytes("key", text, hex)?)?)
}

fn to_position(request: &TxnRequest) -> Result<Option<Position>, StrongError> {
    match (request.session, request.seq, request.floor) {
        (None, None, None) => Ok(None),
        (Some(session), Some(seq), floor) => {
            Ok(Some(Position { session, seq, floor: floor.unwrap_or(seq) }))
        }
        _ => Err(StrongError::invalid(
            "session and seq must be given together, and floor requires both; open a session with \
             POST /v1/strong/sessions",
        )),
    }
}

fn to_compare(namespace: &str, comparison: Comparison) -> Result<Compare, StrongError> {
    let Comparison { key, key_hex, revision, value, value_hex, lock, token } = comparison;
    let has_key = key.is_some() || key_hex.is_some();
    let has_value = value.is_some() || value_hex.is_some();
    match (revision, has_value, lock, token) {
        (Some(revision), false, None, None) => {
            Ok(Compare::Revision(to_key(namespace, key, key_hex)?, revision))
        }
        (None, true, None, None) => {
            let value = params::bytes("value", value, value_hex)?;
            Ok(Compare::Value(to_key(namespace, key, key_hex)?, value.into()))
        }
        (None, false, Some(lock), Some(token)) if !has_key => {
            Ok(Compare::Holds(lock.into(), token))
        }
        _ => Err(StrongError::invalid(
            "a comparison must have key and revision, key and value, or lock and token",
        )),
    }
}

fn to_op(namespace: &str, operation: Operation) -> Result<Op, StrongError> {
    let Operation { op, key, key_hex, value, value_hex, ttl_ms } = operation;
    let key = to_key(namespace, key, key_hex)?;
    match op {
        OperationKind::Put if ttl_ms == Some(0) => {
            Err(StrongError::invalid("ttl_ms must be at least 1"))
        }
        OperationKind::Put => {
            let value = params::bytes("value", value, value_hex)?;
            Ok(Op::Put(key, value.into(), ttl_ms.map_or(Expiry::Never, Expiry::AfterMs)))
        }
        _ if value.is_some() || value_hex.is_some() || ttl_ms.is_some() => {
            Err(StrongError::invalid("only a put takes value, value_hex and ttl_ms"))
        }
        OperationKind::Get => Ok(Op::Get(key)),
        OperationKind::Delete => Ok(Op::Delete(key)),
    }
}

/// Converts a result of the transaction with the revision `written_at`.
fn to_result(result: OpResult, written_at: u64) -> Result<OperationResult, StrongError> {
    let empty = OperationResult::default();
    Ok(match result {
        OpResult::Value(Some(stored)) => {
            let (value, value_hex) = params::text_or_hex(stored.bytes.into());
            OperationResult { found: Some(true), value, value_hex, revision: stored.revision }
        }
        OpResult::Value(None) => OperationResult { found: Some(false), ..empty },
        OpResult::Written => OperationResult { revision: written_at, ..empty },
        OpResult::Deleted(count) => OperationResult { found: Some(count > 0), ..empty },
        _ => return Err(StrongError::unexpected_reply()),
    })
}
