//! The route table: the path, access rule and handlers of every route.

mod audit;
mod cache_events;
mod consumers;
mod control;
mod doctor;
mod events;
mod fleet;
mod forget;
mod health;
mod invalidate;
mod invalidated;
mod keys;
mod metrics;
mod openapi;
pub(super) mod operations;
pub(super) mod records;
mod regions;
mod sessions;
mod sinks;
mod status;
#[cfg(feature = "strong")]
mod strong;
mod trace;
mod values;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::response::Response;
use axum::routing::{MethodRouter, get, post};
use futures_util::FutureExt as _;

use super::assets;
use super::body::discard;
use super::error::{ApiError, Refusal};
use super::guard::Access;
use super::state::Admin;

/// Returns the routes of every build. [`Access`] states whether one needs a bearer token.
fn routes() -> Vec<(&'static str, Access, MethodRouter<Admin>)> {
    use Access::{Authenticated, PeerState, Public, Viewer, ViewerGet};
    vec![
        ("/v1/status", PeerState, get(status::status)),
        ("/v1/members", PeerState, get(status::members)),
        ("/v1/fleet", PeerState, get(fleet::fleet)),
        ("/v1/fleet/links", PeerState, get(doctor::links)),
        ("/v1/fleet/canary", Viewer, post(doctor::canary)),
        ("/v1/doctor", Viewer, post(doctor::doctor)),
        ("/v1/audit", ViewerGet, get(audit::latest).post(audit::start)),
        ("/v1/invalidate", Authenticated, post(invalidate::invalidate)),
        ("/v1/acks", Authenticated, get(invalidate::acks)),
        ("/v1/consumers", Authenticated, get(consumers::check)),
        ("/v1/keys", PeerState, get(keys::list)),
        ("/v1/keys/add", Authenticated, post(keys::add)),
        ("/v1/keys/use", Authenticated, post(keys::use_key)),
        ("/v1/keys/drop", Authenticated, post(keys::drop_key)),
        ("/v1/forget", Authenticated, post(forget::forget)),
        ("/v1/leave", Authenticated, post(control::leave)),
        ("/v1/reload", Authenticated, post(control::reload)),
        ("/v1/log-level", Authenticated, get(control::log_level).post(control::set_log_level)),
        ("/v1/regions", Authenticated, get(regions::list)),
        ("/v1/regions/pause", Authenticated, post(regions::pause)),
        ("/v1/regions/resync", Authenticated, post(regions::resync)),
        ("/v1/sinks/list", Authenticated, post(sinks::list)),
        ("/v1/sinks/retry", Authenticated, post(sinks::retry)),
        ("/v1/sinks/dismiss", Authenticated, post(sinks::dismiss)),
        ("/v1/sinks/skip", Authenticated, post(sinks::skip)),
        ("/v1/operations", Authenticated, get(operations::stats).post(operations::progress)),
        ("/v1/why", Authenticated, get(regions::why)),
        ("/v1/lease", Authenticated, post(records::lease)),
        ("/v1/publish", Authenticated, post(records::publish)),
        ("/v1/watch", Authenticated, get(watch::watch)),
        ("/v1/events", Authenticated, get(events::events)),
        ("/v1/caches/events", Authenticated, get(cache_events::events)),
        ("/v1/trace", Viewer, post(trace::trace)),
        ("/v1/fleet/invalidated", Viewer, get(invalidated::invalidated)),
        ("/v1/values", Authenticated, get(values::get)),
        ("/v1/values/siblings", Authenticated, get(values::siblings)),
        ("/v1/values/set", Authenticated, post(values::set)),
        ("/v1/values/delete", Authenticated, post(values::delete)),
        ("/v1/values/dump", Authenticated, get(values::dump)),
        ("/v1/sessions", Public, post(sessions::open)),
        ("/v1/sessions/codes", Authenticated, post(sessions::create_code)),
        ("/v1/openapi.json", Public, get(openapi::document)),
        ("/metrics", PeerState, get(metrics::metrics)),
        ("/health", Public, get(health::health)),
        ("/livez", Public, get(status::livez)),
        ("/readyz", Public, get(status::readyz)),
    ]
}

/// Returns the routes of strong mode.
#[cfg(feature = "strong")]
fn strong_routes() -> Vec<(&'static str, Access, MethodRouter<Admin>)> {
    use Access::{Authenticated, PeerState};
    use strong::{group, locks, values};
    vec![
        ("/v1/strong/values", Authenticated, get(values::get)),
        ("/v1/strong/txn", Authenticated, post(values::txn)),
        ("/v1/strong/sessions", Authenticated, post(values::open_session)),
        ("/v1/strong/locks", Authenticated, get(locks::observe)),
        ("/v1/strong/locks/acquire", Authenticated, post(locks::acquire)),
        ("/v1/strong/locks/renew", Authenticated, post(locks::renew)),
        ("/v1/strong/locks/wait", Authenticated, post(locks::wait)),
        ("/v1/strong/locks/release", Authenticated, post(locks::release)),
        ("/v1/strong/status", PeerState, get(group::status)),
        ("/v1/strong/voters", Authenticated, post(group::change_voters)),
        ("/v1/strong/backup", Authenticated, get(group::backup)),
    ]
}

/// Returns every API route of this build.
pub(super) fn table() -> impl Iterator<Item = (&'static str, Access, MethodRouter<Admin>)> {
    let routes = routes().into_iter();
    #[cfg(feature = "strong")]
    let routes = routes.chain(strong_routes());
    routes
}

/// Builds the router of a server that has no other routes.
pub(crate) fn router(admin: Admin) -> Router {
    let guard = Arc::clone(&admin.guard);
    mountable_router(admin).fallback(move |request: Request| guard.not_found(request))
}

/// Builds a router with the guard in front of every route. It has no fallback, which would replace
/// that of a service that merges it.
pub(crate) fn mountable_router<S>(admin: Admin) -> Router<S> {
    let mut api = Router::new();
    let mut access_by_path = BTreeMap::new();
    for (path, access, handlers) in table() {
        let previous = access_by_path.insert(path, access);
        assert!(previous.is_none(), "{path} is listed twice in the route table");
        api = api.route(path, handlers);
    }
    let (guard, access_by_path) = (Arc::clone(&admin.guard), Arc::new(access_by_path));
    let inspector = admin.mesh.inspector();
    let api_guard = from_fn(move |request: Request, next| {
        // Axum has already removed the prefix of a nested router. A path that is not listed
        // literally gets the strictest rule.
        let route = access_by_path.get_key_value(request.uri().path());
        let (&path, &access) = route.unwrap_or((&"the admin API", &Access::Authenticated));
        let inspector = inspector.clone();
        Arc::clone(&guard).handle(access, request, next).inspect(move |response: &Response| {
            if let Some(Refusal(error)) = response.extensions().get() {
                inspector.refused(&format!("requests to {path}"), error);
            }
        })
    });
    let guard = Arc::clone(&admin.guard);
    let asset_guard =
        from_fn(move |request: Request, next| Arc::clone(&guard).handle_asset(request, next));
    let assets =
        assets::router().method_not_allowed_fallback(method_not_allowed).route_layer(asset_guard);
    api.method_not_allowed_fallback(method_not_allowed)
        // `JsonBody` enforces the limit before it decodes the body.
        .route_layer(DefaultBodyLimit::disable())
        .route_layer(api_guard)
        .merge(assets)
        .with_state(admin)
}

async fn method_not_allowed(body: Body) -> ApiError {
    discard(body).await;
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "method not allowed for this path")
}
