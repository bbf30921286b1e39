//! `POST /v1/invalidate` publishes invalidations; `GET /v1/acks` lists their acknowledgements.
//!
//! The whole request is validated before anything is published, so an invalid one has no effect. If
//! the publish queue stays full, or a wait fails, the error has the number of records published.
//! Retrying the whole request is safe: a repeated invalidation costs at most one more cache miss.

use std::time::Duration;

use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::{Extension, Json};
use futures_util::future::OptionFuture;
use serde::Deserialize;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};
use weft::invalidation::AckError;
use weft::region::{OperationError, Wait};
use weft::{Invalidate, PublishError};
use weft_proto::id::Namespace;

use super::operations::{reserve_wait, run_wait, with_wait_options};
use super::regions::{check_targets, regions};
use crate::http::body::JsonBody;
use crate::http::client_caches::Intents;
use crate::http::confirmation::{Confirmed, Strictness};
use crate::http::error::ApiError;
use crate::http::guard::ExtraTime;
use crate::http::limits::{ACK_TIMEOUT_MAX, INVALIDATE_KEYS_MAX, PUBLISH_TIMEOUT};
use crate::http::replicas::find_replica;
use crate::http::state::Admin;
use crate::http::types::{
    AcksReport, AcksResponse, IntentRequest, InvalidateRequest, InvalidateResponse, SCHEMA,
    WaitRequest,
};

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
    let count = request.text_count();
    let total = count + request.begin.iter().flat_map(IntentRequest::texts).count();
    if total > INVALIDATE_KEYS_MAX {
        let message = format!("too many keys: {total}, at most {INVALIDATE_KEYS_MAX} per request");
        return Err(ApiError::bad_request(message));
    }
    if request.all {
        if count > 0 {
            return Err(ApiError::bad_request(
                "\"all\" cannot be combined with keys, tags, prefixes or patterns",
            ));
        }
        let invalidation = mesh.invalidate_all(namespace).cancel_on_drop();
        return publish_and_wait(&admin, &request, &extra_time, vec![invalidation]).await;
    }
    if count == 0 && request.begin.is_empty() && request.end.is_empty() {
        return Err(ApiError::bad_request(
            "no keys given: pass keys, tags, prefixes, patterns or \"all\": true",
        ));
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
async fn publish_and_wait<K: AsRef<[u8]> + Send + Sync>(
    admin: &Admin,
    request: &InvalidateRequest,
    extra_time: &ExtraTime,
    invalidations: Vec<Invalidate<'_, K>>,
) -> Result<Json<InvalidateResponse>, ApiError> {
    let invalidations: Vec<_> =
        invalidations.into_iter().map(|invalidate| with_options(request, invalidate)).collect();
    let checked = invalidations.iter().try_for_each(Invalidate::check);
    checked.map_err(|error| ApiError::bad_request(error.to_string()))?;
    check_ack_options(request)?;
    check_intents(admin, request)?;
    // A request that only resolves intents needs no other peer.
    if request.confirm && !(invalidations.is_empty() && request.begin.is_empty()) {
        admin.client_caches.check_connected().await?;
    }
    let warnings = warnings(admin, request);
    let Some(wait_request) = &request.wait else {
        let result = publish(admin, request, invalidations).await?;
        return Ok(Json(InvalidateResponse { warnings, ..result }));
    };
    let wait = match prepare_wait(admin, request, wait_request, extra_time, &invalidations).await {
        Err(WaitError::Invalid(error)) => return Err(error),
        Err(WaitError::Unavailable(error)) => Err(error),
        Ok(wait) => Ok(wait),
    };
    // The source has changed, so the invalidation is published even if its wait must fail.
    let result = publish(admin, request, invalidations).await?;
    let after_publishing = |error: ApiError| error.after_publishing(result.published);
    let (_slot, wait) = wait.map_err(after_publishing)?;
    let operation = Some(run_wait(wait).await.map_err(after_publishing)?);
    Ok(Json(InvalidateResponse { operation, warnings, ..result }))
}

/// Why a request cannot wait for other regions.
enum WaitError {
    Invalid(ApiError),
    /// The same request may succeed later.
    Unavailable(ApiError),
}

impl From<ApiError> for WaitError {
    fn from(error: ApiError) -> Self {
        if error.status().is_server_error() {
            Self::Unavailable(error)
        } else {
            Self::Invalid(error)
        }
    }
}

/// Returns the wait for the regions that receive `invalidations`, and its slot.
async fn prepare_wait<'a, K: Sync>(
    admin: &'a Admin,
    request: &InvalidateRequest,
    wait_request: &WaitRequest,
    extra_time: &ExtraTime,
    invalidations: &[Invalidate<'_, K>],
) -> Result<(SemaphorePermit<'a>, Wait<'a>), WaitError> {
    let slot = reserve_wait(admin, wait_request, extra_time).await?;
    let regions = regions(admin).await?;
    let wait = || {
        with_wait_options(regions.wait(wait_request.stage), wait_request)
            .namespace(&request.namespace)
    };
    // No gateway could raise the number of regions that the request itself allows.
    let named = Some(wait_request.regions.len()).filter(|&count| count > 0);
    let limits = named.into_iter().chain(request.only_regions.as_ref().map(Vec::len));
    let regions_max = limits.min().unwrap_or(usize::MAX);
    let is_possible = (1..=regions_max).contains(&wait_request.quorum.unwrap_or(1));
    let awaited = wait().covering(invalidations).check().map_err(|error| match error {
        OperationError::NoRegions | OperationError::TooFewRegions { .. } if is_possible => {
            WaitError::Unavailable(error.into())
        }
        _ => WaitError::Invalid(error.into()),
    })?;
    let awaited = Vec::from_iter(awaited);
    check_targets(admin, &awaited).await?;
    Ok((slot, wait().in_regions(awaited)))
}

/// Publishes validated invalidations in order, between the intents that begin and those that end.
/// Only the last one waits for acknowledgements, because a peer that has applied it has applied them
/// all.
async fn publish<K: AsRef<[u8]> + Send>(
    admin: &Admin,
    request: &InvalidateRequest,
    mut invalidations: Vec<Invalidate<'_, K>>,
) -> Result<InvalidateResponse, ApiError> {
    let intents = &admin.client_caches.intents;
    let intent_acknowledged = intents.begin(&request.client, &request.namespace, &request.begin);
    let published = invalidations.len();
    let last = request.acked.and_then(|peers| {
        let acked = invalidations.pop()?.acked(peers).zones(request.zones.unwrap_or_default());
        Some(acked.timeout(ack_timeout(request)))
    });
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
    if !request.end.is_empty() {
        intents.end(&request.client, &request.end);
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
    if request.confirm && published > 0 {
        // A silent peer is reported by the failure detector.
        admin.client_caches.confirm().await.map_err(|error| {
            ApiError::unavailable(error.to_string()).after_publishing(published).unreported()
        })?;
    }
    // As in the library, a write continues without an acknowledgement, which is counted and logged.
    OptionFuture::from(intent_acknowledged).await;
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

fn ack_timeout(request: &InvalidateRequest) -> Duration {
    request.timeout_ms.map_or(ACK_TIMEOUT_MAX, Duration::from_millis)
}

fn check_ack_options(request: &InvalidateRequest) -> Result<(), ApiError> {
    let timeout = ack_timeout(request);
    let problem = match request.acked {
        None if request.zones.is_some() || request.timeout_ms.is_some() => {
            "zones and timeout_ms require acked".to_owned()
        }
        Some(_) if request.in_doubt => {
            "in_doubt cannot be combined with acked; use confirm".to_owned()
        }
        _ if timeout.is_zero() => AckError::ZeroTimeout.to_string(),
        _ if timeout > ACK_TIMEOUT_MAX => format!(
            "timeout_ms is too large: {}, at most {}",
            timeout.as_millis(),
            ACK_TIMEOUT_MAX.as_millis()
        ),
        _ => return Ok(()),
    };
    Err(ApiError::bad_request(problem))
}

fn check_intents(admin: &Admin, request: &InvalidateRequest) -> Result<(), ApiError> {
    if request.begin.is_empty() && request.end.is_empty() {
        return Ok(());
    }
    if request.acked.is_some() || request.wait.is_some() {
        return Err(ApiError::bad_request("begin and end cannot be combined with acked or wait"));
    }
    Intents::check_client(&request.client)?;
    let intents = &admin.client_caches.intents;
    request.begin.iter().try_for_each(|intent| intents.check(&request.namespace, intent))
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
