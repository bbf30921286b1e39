//! The route table: the path, access rule and handlers of every route.

mod forget;
mod invalidate;
mod keys;
mod metrics;
pub(super) mod operations;
pub(super) mod records;
mod regions;
mod status;
mod values;
mod watch;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::routing::{get, post};

use super::body::discard;
use super::error::ApiError;
use super::guard::not_found;
use super::state::Admin;

/// The whole interface.
pub(crate) fn router(admin: Admin) -> Router {
    let guard = Arc::clone(&admin.guard);
    Router::new()
        .route("/v1/status", get(status::status))
        .route("/v1/members", get(status::members))
        .route("/v1/invalidate", post(invalidate::invalidate))
        .route("/v1/acks", get(invalidate::acks))
        .route("/v1/keys", get(keys::list))
        .route("/v1/keys/add", post(keys::add))
        .route("/v1/keys/use", post(keys::use_key))
        .route("/v1/keys/drop", post(keys::drop_key))
        .route("/v1/forget", post(forget::forget))
        .route("/v1/regions", get(regions::list))
        .route("/v1/regions/pause", post(regions::pause))
        .route("/v1/regions/resync", post(regions::resync))
        .route("/v1/operations", get(operations::stats).post(operations::follow))
        .route("/v1/why", get(regions::why))
        .route("/v1/lease", post(records::lease))
        .route("/v1/publish", post(records::publish))
        .route("/v1/watch", get(watch::watch))
        .route("/v1/values", get(values::get))
        .route("/v1/values/set", post(values::set))
        .route("/v1/values/delete", post(values::delete))
        .route("/v1/values/dump", get(values::dump))
        .route("/metrics", get(metrics::metrics))
        .route("/livez", get(status::livez))
        .route("/readyz", get(status::readyz))
        .method_not_allowed_fallback(async |body: Body| {
            discard(body).await;
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed for this path")
        })
        // `JsonBody` enforces the limit before it decodes the body.
        .route_layer(DefaultBodyLimit::disable())
        .route_layer(from_fn(move |request, next| Arc::clone(&guard).pass(request, next)))
        .fallback(not_found)
        .with_state(admin)
}
