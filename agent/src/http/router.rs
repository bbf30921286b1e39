//! The route table and the state shared by handlers.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::DefaultBodyLimit;
use axum::http::StatusCode;
use axum::middleware::from_fn;
use axum::routing::{get, post};
use tokio::sync::{OnceCell, Semaphore};
use weft::{Gateway, GatewayStatus, Mesh, Regions, ReplicatedError};

use super::body::discard;
use super::error::ApiError;
use super::guard::{Guard, not_found};
use super::limits::{LOOP_TIMEOUT, WAITS_MAX, WATCHES_MAX};
use super::namespaces::Namespaces;
use super::token::BearerToken;
use super::types::Gate;
use super::values;
use super::{forget, invalidate, keys, metrics, operations, read, records, regions, watch};

/// What the handlers share.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(super) mesh: Mesh,
    pub(super) watches: Arc<Semaphore>,
    pub(super) waits: Arc<Semaphore>,
    pub(super) held: Namespaces,
    /// Whether a service embeds this interface, as opposed to an agent.
    pub(super) is_embedded: bool,
    gateway: Arc<OnceLock<Gateway>>,
    regions: Arc<OnceCell<Regions>>,
    guard: Arc<Guard>,
}

impl Admin {
    pub(crate) fn new(mesh: Mesh, held: Namespaces, token: Option<BearerToken>) -> Self {
        let watches = Arc::new(Semaphore::new(WATCHES_MAX));
        let (gateway, regions) = (Arc::default(), Arc::default());
        let waits = Arc::new(Semaphore::new(WAITS_MAX));
        let guard = Guard::new(token);
        Self { mesh, watches, waits, held, is_embedded: false, gateway, regions, guard }
    }

    /// Marks the interface as embedded in a service, which serves no replicated values.
    pub(crate) const fn embedded(mut self) -> Self {
        self.is_embedded = true;
        self
    }

    /// Shows the peer's gateway too, and keeps it.
    pub(crate) fn show_gateway(&self, gateway: Gateway) {
        let _ = self.gateway.set(gateway);
    }

    /// What the gateways of this region say of others.
    pub(super) async fn regions(&self) -> Result<&Regions, ReplicatedError> {
        self.regions.get_or_try_init(|| self.mesh.regions()).await
    }

    /// Where gateways of other regions connect.
    pub(super) fn gateway_addr(&self) -> Option<SocketAddr> {
        self.gateway.get().and_then(Gateway::addr)
    }

    /// What it does as a gateway, if it is one.
    pub(super) fn gateway_status(&self) -> GatewayStatus {
        self.gateway.get().map(Gateway::status).unwrap_or_default()
    }

    /// Whose interface it is.
    pub(crate) const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Waits until those who watch have read that the mesh was left.
    pub(crate) async fn watchers_told(&self) {
        // Each holds one, and the semaphore is never closed.
        let places = u32::try_from(WATCHES_MAX).unwrap_or(u32::MAX);
        drop(self.watches.acquire_many(places).await);
    }

    /// What has to hold before this peer gets traffic.
    pub(super) fn gates(&self) -> Vec<Gate> {
        let gates = self.mesh.gates();
        gates.into_iter().map(Gate::from).chain(self.held.gate()).collect()
    }

    /// Has the loop renew what it shows; false when it doesn't answer in time or has ended, and what
    /// is shown is then what it was.
    pub(super) async fn refresh(&self) -> bool {
        self.refresh_older(Duration::ZERO).await
    }

    /// The same, unless what it shows is younger than this already.
    pub(super) async fn refresh_older(&self, age: Duration) -> bool {
        let refreshed = self.mesh.refresh_older(age);
        let answered = tokio::time::timeout(LOOP_TIMEOUT, refreshed).await.is_ok();
        answered && self.mesh.is_running()
    }
}

/// The whole interface.
pub(crate) fn router(admin: Admin) -> Router {
    let guard = Arc::clone(&admin.guard);
    Router::new()
        .route("/v1/status", get(read::status))
        .route("/v1/members", get(read::members))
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
        .route("/livez", get(read::livez))
        .route("/readyz", get(read::readyz))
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
