//! `POST /v1/invalidate` publishes invalidations; `GET /v1/acks` lists their acknowledgements.
//!
//! The whole request is validated before anything is published, so a 400 has no effect. If the
//! publish queue stays full, the response is a 503 with the number of records already published.
//! Retrying the whole request is safe: a repeated invalidation costs at most one more cache miss.

use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use weft::invalidation::{AckError, Acked};
use weft::region::OperationError;
use weft::{Invalidate, PublishError};
use weft_proto::id::Namespace;

use super::operations::{reserve_wait, run_wait, with_wait_options};
use super::regions::{check_targets, regions};
use crate::http::body::JsonBody;
use crate::http::confirmation::{Confirmed, Strictness};
use crate::http::error::ApiError;
use crate::http::guard::ExtraTime;
use crate::http::limits::{ACK_TIMEOUT_MAX, INVALIDATE_KEYS_MAX, PUBLISH_TIMEOUT};
use crate::http::replicas::find_replica;
use crate::http::state::Admin;
use crate::http::types::{AcksReport, AcksResponse, InvalidateRequest, InvalidateResponse, SCHEMA};

pub(super) async fn invalidate(
    State(admin): State<Admin>,
    Extension(extra_time): Extension<ExtraTime>,
    strictness: Strictness,
    JsonBody(request): JsonBody<InvalidateRequest>,
) -> Result<Confirmed<InvalidateResponse>, ApiError> {
    let Json(response) = run(admin, extra_time, request).await?;
    let is_confirmed = response.acks.as_ref().is_none_or(|acks| acks.enough)
        && response.operation.as_ref().is_none_or(|operation| operation.enough != Some(false));
    Ok(strictness.respond(is_confirmed, response))
}

async fn run(
    admin: Admin,
    extra_time: ExtraTime,
    request: InvalidateRequest,
) -> Result<Json<InvalidateResponse>, ApiError> {
    Namespace::new(&request.namespace).map_err(|error| ApiError::bad_request(error.to_string()))?;
    let (mesh, namespace) = (&admin.mesh, &request.namespace);
    if admin.namespaces.contains(namespace) {
        let message = format!(
            "cannot invalidate {namespace:?}: it is a replicated namespace; use `weft delete` or \
             /v1/values/delete"
        );
        return Err(ApiError::bad_request(message));
    }
    check_forwardable(&admin, &request).await?;
    let InvalidateRequest { keys, keys_hex, tags, prefixes, patterns, .. } = &request;
    let count = keys.len() + keys_hex.len() + tags.len() + prefixes.len() + patterns.len();
    if request.all {
        if count > 0 {
            return Err(ApiError::bad_request(
                "\"all\" cannot be combined with keys, tags, prefixes or patterns",
            ));
        }
        let invalidation = mesh.invalidate_all(namespace).cancel_on_drop();
        return publish_and_wait(&admin, &request, &extra_time, vec![invalidation]).await;
    }
    if count == 0 {
        return Err(ApiError::bad_request(
            "no keys given: pass keys, tags, prefixes, patterns or \"all\": true",
        ));
    }
    if count > INVALIDATE_KEYS_MAX {
        let message = format!("too many keys: {count}, at most {INVALIDATE_KEYS_MAX} per request");
        return Err(ApiError::bad_request(message));
    }
    let invalid_hex =
        |_| ApiError::bad_request("keys_hex must contain pairs of hexadecimal digits");
    let bytes: Vec<Vec<u8>> = keys_hex
        .iter()
        .map(|digits| hex::decode(digits).map_err(invalid_hex))
        .collect::<Result<_, _>>()?;
    let keys = keys.iter().map(String::as_bytes).chain(bytes.iter().map(Vec::as_slice));
    let keys = keys.map(|key| mesh.invalidate(namespace, key));
    let keys = keys.map(|key| if request.full_keys { key.full_keys() } else { key });
    let tags = tags.iter().map(|tag| mesh.invalidate_tag(namespace, tag.as_bytes()));
    let prefixes =
        prefixes.iter().map(|prefix| mesh.invalidate_prefix(namespace, prefix.as_bytes()));
    let patterns =
        patterns.iter().map(|pattern| mesh.invalidate_pattern(namespace, pattern.as_bytes()));
    // A rejected request must publish nothing, and a 503 must count exactly what was published.
    let invalidations =
        keys.chain(tags).chain(prefixes).chain(patterns).map(Invalidate::cancel_on_drop).collect();
    publish_and_wait(&admin, &request, &extra_time, invalidations).await
}

/// Rejects a request that targets other regions but could not be forwarded to them.
async fn check_forwardable(admin: &Admin, request: &InvalidateRequest) -> Result<(), ApiError> {
    let InvalidateRequest { namespace, only_regions, only_peers, only_zones, .. } = request;
    let Some(targets) = only_regions.as_ref().filter(|targets| !targets.is_empty()) else {
        return Ok(());
    };
    if !(only_peers.is_empty() && only_zones.is_empty()) {
        return Err(ApiError::bad_request(
            "an invalidation that targets peers or zones cannot be sent to other regions",
        ));
    }
    let forwarded = regions(admin).await?.carried();
    if !forwarded.is_empty() && !forwarded.contains(namespace) {
        return Err(OperationError::NotCarried(namespace.clone()).into());
    }
    check_targets(admin, targets).await
}

/// Returns warnings about a valid request that probably misses its intended entries.
fn warnings(admin: &Admin, request: &InvalidateRequest) -> Vec<String> {
    let namespace = &request.namespace;
    let replicated = find_replica(&admin.mesh, namespace).map(|peer| {
        format!(
            "peer {peer} replicates {namespace:?}, and an invalidation does not remove replicated \
             values; use `weft delete` at an agent that replicates the namespace"
        )
    });
    let list = namespace
        .contains(',')
        .then(|| format!("{namespace:?} was treated as one namespace whose name contains a comma"));
    // Some systems save "é" as "e" and a combining accent, which looks the same but is another key.
    let is_decomposed = |key: &String| key.contains(|c| matches!(c, '\u{300}'..='\u{36f}'));
    let decomposed = request.keys.iter().any(is_decomposed).then(|| {
        "a key contains a combining accent (Unicode NFD); keys are compared as bytes, so it does \
         not match the composed (NFC) spelling"
            .to_owned()
    });
    let alone = admin.mesh.silence().filter(|_| admin.mesh.status().members_alive == 1);
    let alone = alone.map(|cause| format!("no other peer has the invalidation: {cause}"));
    [alone, replicated, list, decomposed].into_iter().flatten().collect()
}

/// Publishes the invalidations of a request, and waits for other regions if requested.
async fn publish_and_wait<K: AsRef<[u8]> + Send>(
    admin: &Admin,
    request: &InvalidateRequest,
    extra_time: &ExtraTime,
    invalidations: Vec<Invalidate<'_, K>>,
) -> Result<Json<InvalidateResponse>, ApiError> {
    let invalidations: Vec<_> =
        invalidations.into_iter().map(|invalidate| with_options(request, invalidate)).collect();
    let checked = invalidations.iter().try_for_each(Invalidate::check);
    checked.map_err(|error| ApiError::bad_request(error.to_string()))?;
    if request.confirm {
        admin.client_caches.check_connected().await?;
    }
    let warnings = warnings(admin, request);
    let Some(wait_request) = &request.wait else {
        let result = publish(admin, request, invalidations).await?;
        return Ok(Json(InvalidateResponse { warnings, ..result }));
    };
    let (_slot, regions) =
        (reserve_wait(admin, wait_request, extra_time).await?, regions(admin).await?);
    let wait = || {
        with_wait_options(regions.wait(wait_request.stage), wait_request)
            .namespace(&request.namespace)
    };
    let awaited = Vec::from_iter(wait().covering(&invalidations).check()?);
    check_targets(admin, &awaited).await?;
    let result = publish(admin, request, invalidations).await?;
    let operation = run_wait(wait().in_regions(awaited)).await;
    let operation = Some(operation.map_err(|error| error.after_publishing(result.published))?);
    Ok(Json(InvalidateResponse { operation, warnings, ..result }))
}

/// Publishes validated invalidations in order. Only the last one waits for acknowledgements,
/// because a peer that has applied it has applied them all.
async fn publish<K: AsRef<[u8]> + Send>(
    admin: &Admin,
    request: &InvalidateRequest,
    mut invalidations: Vec<Invalidate<'_, K>>,
) -> Result<InvalidateResponse, ApiError> {
    let published = invalidations.len();
    let last = match (request.acked, invalidations.pop()) {
        (Some(_), _) if request.in_doubt => {
            return Err(ApiError::bad_request(
                "in_doubt cannot be combined with acked; use confirm",
            ));
        }
        (Some(peers), Some(last)) => Some(with_ack_options(request, last.acked(peers))?),
        (None, Some(_)) if request.zones.is_some() || request.timeout_ms.is_some() => {
            return Err(ApiError::bad_request("zones and timeout_ms require acked"));
        }
        (_, last) => {
            invalidations.extend(last);
            None
        }
    };
    let deadline = Instant::now() + PUBLISH_TIMEOUT;
    for (published, invalidate) in invalidations.into_iter().enumerate() {
        if request.in_doubt {
            // Dropping the guard publishes it now, and schedules the repeats.
            drop(invalidate.repeat_on_drop());
            continue;
        }
        let result = timeout_at(deadline, invalidate.into_future()).await;
        result.unwrap_or(Err(PublishError::Backpressure)).map_err(|error| {
            ApiError::unavailable(error.to_string()).after_publishing(published)
        })?;
    }
    let acks = match last {
        None => None,
        Some(acked) => Some(match acked.await {
            Ok(acks) => AcksReport::new(true, acks, Vec::new()),
            Err(AckError::Unconfirmed { acks, missing }) => AcksReport::new(false, acks, missing),
            Err(error) => {
                let result = published - usize::from(matches!(error, AckError::Publish(_)));
                return Err(ApiError::unavailable(error.to_string()).after_publishing(result));
            }
        }),
    };
    if request.confirm {
        // A silent peer is reported by the failure detector.
        admin.client_caches.confirm().await.map_err(|error| {
            ApiError::unavailable(error.to_string()).after_publishing(published).unreported()
        })?;
    }
    Ok(InvalidateResponse { acks, ..InvalidateResponse::new(published) })
}

/// Applies the request's options, such as its reason, priority and targets, to one invalidation.
fn with_options<'a, K: AsRef<[u8]>>(
    request: &InvalidateRequest,
    mut invalidate: Invalidate<'a, K>,
) -> Invalidate<'a, K> {
    let InvalidateRequest { reason, soft, cascade, priority, only_peers, only_zones, .. } = request;
    if let Some(regions) = &request.only_regions {
        invalidate = invalidate.only_regions(regions);
    }
    invalidate = invalidate.reason(reason.as_deref().unwrap_or_default());
    if *soft {
        invalidate = invalidate.soft();
    }
    if *cascade {
        invalidate = invalidate.cascade();
    }
    invalidate.priority((*priority).into()).only_peers(only_peers).only_zones(only_zones)
}

/// Applies the request's acknowledgement options. Fails before anything is published if they cannot
/// be satisfied.
fn with_ack_options<'a>(
    request: &InvalidateRequest,
    acked: Acked<'a>,
) -> Result<Acked<'a>, ApiError> {
    let timeout = request.timeout_ms.map_or(ACK_TIMEOUT_MAX, Duration::from_millis);
    if timeout > ACK_TIMEOUT_MAX {
        let message = format!(
            "timeout_ms is too large: {}, at most {}",
            timeout.as_millis(),
            ACK_TIMEOUT_MAX.as_millis()
        );
        return Err(ApiError::bad_request(message));
    }
    let acked = acked.zones(request.zones.unwrap_or_default()).timeout(timeout);
    match acked.check() {
        Ok(()) => Ok(acked),
        Err(error @ AckError::ZeroTimeout) => Err(ApiError::bad_request(error.to_string())),
        Err(error) => Err(ApiError::unavailable(error.to_string())),
    }
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct AcksQuery {
    /// The generation from the `acks` of an invalidation.
    boot: u64,
    /// The sequence number from the same `acks`.
    seq: u64,
}

/// Handles `GET /v1/acks`: lists the peers that have applied one of this agent's records, and the
/// live peers that have not.
pub(super) async fn acks(
    State(admin): State<Admin>,
    query: Result<Query<AcksQuery>, QueryRejection>,
) -> Result<Json<AcksResponse>, ApiError> {
    let Query(AcksQuery { boot, seq }) =
        query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let result = admin.mesh.acks(boot, seq).await;
    let (acks, missing) = result.map_err(|error| ApiError::unavailable(error.to_string()))?;
    Ok(Json(AcksResponse {
        schema: SCHEMA,
        acks: AcksReport::new(missing.is_empty(), acks, missing),
    }))
}
