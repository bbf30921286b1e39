//! The `/v1/values` routes, which read and write the agent's replicated namespaces.
//!
//! Keys and values are raw bytes. Those that are not valid UTF-8 use the `*_hex` fields.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use serde::Deserialize;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};
use weft::replicated::{ReplicatedError, ReplicatedWrite};
use weft::text::excerpt;
use weft::{ConsistencyToken, PublishError, Replicated};

use crate::http::body::WriteBody;
use crate::http::causal::{Siblings, check_causal, parse_after};
use crate::http::confirmation::{Confirmed, Strictness};
use crate::http::error::ApiError;
use crate::http::guard::AuthenticatedRequest;
use crate::http::limits::{INVALIDATE_KEYS_MAX, PUBLISH_TIMEOUT, TOKEN_TIMEOUT, WATCH_CHUNK_BYTES};
use crate::http::params::{self, text_or_hex};
use crate::http::replicas::find_replica;
use crate::http::state::{Admin, Conflicts};
use crate::http::stream::{ChunkBody, ChunkSource};
use crate::http::types::{
    DeleteRequest, SCHEMA, SetRequest, SiblingsResponse, ValueLine, ValueResponse, WriteResponse,
};

/// The longest wait for acknowledgements from other replicas. Shorter than [`PUBLISH_TIMEOUT`], so
/// that the outcome is known before the request times out.
const ACKED_TIMEOUT: Duration = PUBLISH_TIMEOUT.checked_sub(Duration::from_secs(1)).unwrap();

fn to_api_error(error: &ReplicatedError) -> ApiError {
    match error {
        ReplicatedError::TooLong { .. }
        | ReplicatedError::KeyLength { .. }
        | ReplicatedError::Ttl { .. }
        | ReplicatedError::UnknownClock
        | ReplicatedError::Publish(
            PublishError::TagLength { .. } | PublishError::TooManyTags { .. },
        ) => ApiError::bad_request(error.to_string()),
        ReplicatedError::Full { .. } => {
            ApiError::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
        }
        ReplicatedError::TooManySiblings { .. } => {
            ApiError::new(StatusCode::CONFLICT, error.to_string())
        }
        // The agent stores raw bytes, so the key holds a Redis collection.
        ReplicatedError::Decode(cause) => ApiError::bad_request(cause.to_string()),
        _ => ApiError::unavailable(error.to_string()),
    }
}

/// Fails with 404, and suggests where to send the request instead, unless `namespace` is served
/// here.
fn check_served(admin: &Admin, namespace: &str) -> Result<(), ApiError> {
    if admin.namespaces.contains(namespace) {
        return Ok(());
    }
    let name = excerpt(namespace);
    let message = if admin.is_embedded {
        format!(
            "cannot access {name}: this admin interface is embedded in a service, and does not \
             serve replicated values even if the service replicates them; use the service's own \
             API, or an agent that replicates the namespace"
        )
    } else {
        let other = find_replica(&admin.mesh, namespace)
            .map_or_else(String::new, |peer| format!(", or ask peer {peer}, which replicates it"));
        format!(
            "this agent does not replicate {name}: start it with --replicated {namespace}{other}"
        )
    };
    Err(ApiError::new(StatusCode::NOT_FOUND, message))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct GetQuery {
    namespace: String,
    /// Up to 32,000 bytes. Either this or `key_hex` is required.
    key: Option<String>,
    key_hex: Option<String>,
    /// A consistency token, such as the `id` that `POST /v1/operations` returns after a write. The
    /// read waits up to 2 s for the token's writes, and returns 503 if they do not arrive.
    at_least: Option<String>,
}

/// Returns the replica and the key that a read names, once this peer has reached its token.
async fn locate(
    admin: &Admin,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Result<(&Replicated<Vec<u8>>, Vec<u8>), ApiError> {
    let Query(GetQuery { namespace, key, key_hex, at_least }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    check_served(admin, &namespace)?;
    let located = (admin.namespaces.get(&namespace)?, params::key("key", key, key_hex)?);
    if let Some(token) = at_least {
        reach(admin, &token).await?;
    }
    Ok(located)
}

async fn reach(admin: &Admin, token: &str) -> Result<(), ApiError> {
    let token = token.parse::<ConsistencyToken>();
    let token = token.map_err(|error| ApiError::bad_request(error.to_string()))?;
    if admin.mesh.reached(&token, Duration::ZERO).await.is_ok() {
        return Ok(());
    }
    // Tokens come from browsers, and forged ones must not occupy every request slot.
    let _permit = admin.waits.try_acquire().map_err(|_| {
        ApiError::unavailable("too many requests are waiting; retry, or ask another agent")
    })?;
    admin.mesh.reached(&token, TOKEN_TIMEOUT).await.map_err(|_| {
        ApiError::unavailable(
            "this agent has not applied the writes in at_least yet; retry, or ask another agent",
        )
        .unreported()
    })
}

pub(super) async fn get(
    State(admin): State<Admin>,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Result<Json<ValueResponse>, ApiError> {
    let (replica, key) = locate(&admin, query).await?;
    let (found, clock, siblings) = if replica.is_causal() {
        let siblings = read_siblings(replica, &key)?;
        let (clock, count) = (siblings.clock(), siblings.len());
        let found = siblings.resolve(admin.namespaces.conflicts(replica.namespace()));
        (found?, Some(clock), Some(count))
    } else {
        (replica.get(key).map_err(|error| to_api_error(&error))?, None, None)
    };
    let is_found = found.is_some();
    let (value, value_hex) = found.map_or((None, None), text_or_hex);
    Ok(Json(ValueResponse { schema: SCHEMA, found: is_found, value, value_hex, clock, siblings }))
}

fn read_siblings(replica: &Replicated<Vec<u8>>, key: &[u8]) -> Result<Siblings, ApiError> {
    replica.siblings(key).map(Siblings).map_err(|error| to_api_error(&error))
}

pub(super) async fn siblings(
    State(admin): State<Admin>,
    query: Result<Query<GetQuery>, QueryRejection>,
) -> Result<Json<SiblingsResponse>, ApiError> {
    let (replica, key) = locate(&admin, query).await?;
    check_causal(replica)?;
    let siblings = read_siblings(replica, &key)?;
    let (clock, siblings) = (siblings.clock(), siblings.into_rows());
    Ok(Json(SiblingsResponse { schema: SCHEMA, found: !siblings.is_empty(), clock, siblings }))
}

pub(super) async fn set(
    State(admin): State<Admin>,
    strictness: Strictness,
    WriteBody(request): WriteBody<SetRequest>,
) -> Result<Confirmed<WriteResponse>, ApiError> {
    let SetRequest { namespace, key, key_hex, value, value_hex, after, .. } = request;
    let SetRequest { ttl_ms, tags, acked, timeout_ms, .. } = request;
    check_served(&admin, &namespace)?;
    let (replica, _permit) = admin.namespaces.for_write(&namespace)?;
    let (key, value) =
        (params::key("key", key, key_hex)?, params::bytes("value", value, value_hex)?);
    let after = parse_after(replica, after.as_deref())?;
    let mut write = after.iter().fold(replica.set(key, &value), ReplicatedWrite::after);
    match ttl_ms {
        Some(0) => return Err(ApiError::bad_request("ttl_ms must be at least 1")),
        Some(millis) => write = write.ttl(Duration::from_millis(millis)),
        None => {}
    }
    write = tags.iter().fold(write, ReplicatedWrite::tag);
    let timeout = timeout_ms.map_or(ACKED_TIMEOUT, Duration::from_millis).min(ACKED_TIMEOUT);
    write = write.acked(acked.unwrap_or_default()).timeout(timeout);
    let result = timeout_at(Instant::now() + PUBLISH_TIMEOUT, write.into_future()).await;
    let acked_only = match result {
        Ok(Err(ReplicatedError::Uncopied { holders, .. })) => Some(holders),
        result => check_write(result).map(|()| None)?,
    };
    Ok(strictness
        .respond(acked_only.is_none(), WriteResponse { schema: SCHEMA, written: 1, acked_only }))
}

pub(super) async fn delete(
    State(admin): State<Admin>,
    WriteBody(request): WriteBody<DeleteRequest>,
) -> Result<Json<WriteResponse>, ApiError> {
    let DeleteRequest { namespace, keys, keys_hex, all, tag, after } = request;
    check_served(&admin, &namespace)?;
    let (replica, _permit) = admin.namespaces.for_write(&namespace)?;
    let count = keys.len() + keys_hex.len();
    if usize::from(all) + usize::from(count > 0) + usize::from(tag.is_some()) != 1 {
        return Err(ApiError::bad_request(
            "exactly one of keys, tag and \"all\": true is required",
        ));
    }
    let after = parse_after(replica, after.as_deref())?;
    if after.is_some() && count != 1 {
        return Err(ApiError::bad_request(
            "a clock belongs to one key: give exactly one with after",
        ));
    }
    if count > INVALIDATE_KEYS_MAX {
        let message = format!("too many keys: {count}, at most {INVALIDATE_KEYS_MAX} per request");
        return Err(ApiError::bad_request(message));
    }
    let keys = keys.into_iter().map(|key| params::key("key", Some(key), None));
    let keys = keys.chain(keys_hex.into_iter().map(|key| params::key("key", None, Some(key))));
    let keys: Vec<Vec<u8>> = keys.collect::<Result<_, _>>()?;
    let deadline = Instant::now() + PUBLISH_TIMEOUT;
    if let Some(tag) = tag {
        let deletes = timeout_at(deadline, replica.delete_tag(tag)).await;
        let mut count = 0;
        check_write(deletes.map(|deleted| deleted.map(|deleted| count = deleted)))?;
        return Ok(Json(WriteResponse { schema: SCHEMA, written: count, acked_only: None }));
    }
    if all {
        check_write(timeout_at(deadline, replica.clear().into_future()).await)?;
    }
    for (index, key) in keys.iter().enumerate() {
        let delete = after.iter().fold(replica.delete(key), ReplicatedWrite::after);
        let deleted = check_write(timeout_at(deadline, delete.into_future()).await);
        deleted.map_err(|error| error.after_publishing(index))?;
    }
    let written = count.max(usize::from(all));
    Ok(Json(WriteResponse { schema: SCHEMA, written, acked_only: None }))
}

fn check_write(result: Result<Result<(), ReplicatedError>, Elapsed>) -> Result<(), ApiError> {
    let message = "timed out, because the publish queue is full or the replica is copying the \
                   values of the others; the write may have begun, but will not begin later";
    let result = result.map_err(|_| ApiError::unavailable(message))?;
    result.map_err(|error| to_api_error(&error))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct DumpQuery {
    namespace: String,
    /// Selects the keys with this prefix, of up to 32,000 bytes.
    prefix: Option<String>,
    prefix_hex: Option<String>,
}

pub(super) async fn dump(
    State(admin): State<Admin>,
    Extension(authenticated): Extension<Arc<AuthenticatedRequest>>,
    query: Result<Query<DumpQuery>, QueryRejection>,
) -> Result<Response, ApiError> {
    let Query(DumpQuery { namespace, prefix, prefix_hex }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    check_served(&admin, &namespace)?;
    let replica = admin.namespaces.get(&namespace)?.clone();
    let prefix = params::optional_key("prefix", prefix, prefix_hex)?.unwrap_or_default();
    let body = Body::new(ChunkBody::new(Dump {
        pages: replica.pages(prefix),
        conflicts: admin.namespaces.conflicts(&namespace).clone(),
        replica,
        _authenticated: authenticated,
    }));
    Ok(([(CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// The body of a dump, which streams the values page by page.
struct Dump {
    /// Protects the connection from eviction until the dump ends.
    _authenticated: Arc<AuthenticatedRequest>,
    pages: weft::replicated::Pages<Vec<u8>>,
    replica: Replicated<Vec<u8>>,
    conflicts: Conflicts,
}

impl Dump {
    /// Returns the line for an entry of a page, or `None` if the key has been deleted since.
    fn line(&self, key: Vec<u8>, value: Result<Vec<u8>, ReplicatedError>) -> Option<ValueLine> {
        let value = match self.conflicts {
            // The page holds the newest sibling, which is the value only if there is no other.
            Conflicts::Resolver(_) => read_siblings(&self.replica, &key)
                .and_then(|siblings| siblings.resolve(&self.conflicts))
                .transpose()?,
            _ => value.map_err(|error| to_api_error(&error)),
        };
        let ((value, value_hex), error) = match value {
            Ok(value) => (text_or_hex(value), None),
            Err(error) => ((None, None), Some(error.into_parts().1.error)),
        };
        let (key, key_hex) = text_or_hex(key);
        Some(ValueLine { key, key_hex, value, value_hex, error })
    }
}

impl ChunkSource for Dump {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        let mut chunk = Vec::new();
        while chunk.len() < WATCH_CHUNK_BYTES {
            let Some(page) = self.pages.next() else { break };
            for (key, value) in page {
                let Some(line) = self.line(key, value) else { continue };
                serde_json::to_writer(&mut chunk, &line).ok()?;
                chunk.push(b'\n');
            }
        }
        (!chunk.is_empty()).then_some(chunk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::state::Namespaces;

    #[tokio::test]
    async fn only_a_token_that_is_not_reached_needs_a_slot_for_waiting() {
        let any_port = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let mesh = weft::Mesh::builder("test").bind(any_port).start().await.unwrap();
        let reached = mesh.invalidate("users", "1").token().await.unwrap().to_string();
        let admin = Admin::new(mesh.clone(), Namespaces::open(&mesh, &[], 1 << 20, None), None);
        admin.waits.forget_permits(usize::MAX);

        reach(&admin, &reached).await.unwrap();
        let forged = format!("w1-{}", "1".repeat(48));
        let (_, body) = reach(&admin, &forged).await.unwrap_err().into_parts();
        assert!(body.error.contains("too many requests are waiting"), "{}", body.error);
    }
}
