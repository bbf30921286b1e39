//! State shared by the request handlers.

mod audits;
mod control;
mod namespaces;
mod reopening;
mod sinks;
mod snapshots;

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use weft::inspect::{Annotation, RoleSummary};
use weft::region::{GatewayStatus, Regions};
use weft::replicated::ReplicatedError;
use weft::{Gateway, Mesh};

pub(super) use self::audits::{Audit, Audits};
pub(crate) use self::control::{Control, ReloadError};
pub(crate) use self::namespaces::{Conflicts, NamespaceSpec, Namespaces};
pub(crate) use self::sinks::RunningSink;
use super::client_caches::ClientCaches;
use super::consumers::Consumers;
use super::doctor::Doctor;
use super::error::ApiError;
use super::fleet::Fleet;
use super::guard::Guard;
use super::limits::{FLEET_STREAMS_MAX, LOOP_TIMEOUT, SAMPLES_MAX, WAITS_MAX, WATCHES_MAX};
use super::origin::Origin;
use super::token::BearerToken;
use super::types::{Gate, RespStatus, SinkStatus};
use crate::telemetry::namespace_cap::NamespaceCap;

/// State shared by all handlers of one admin interface.
#[derive(Clone)]
pub(crate) struct Admin {
    pub(super) mesh: Mesh,
    pub(super) watches: Arc<Semaphore>,
    pub(super) waits: Arc<Semaphore>,
    pub(super) client_caches: Arc<ClientCaches>,
    pub(super) doctor: Arc<Doctor>,
    pub(super) audits: Audits,
    pub(super) consumers: Consumers,
    pub(super) samples: Arc<Semaphore>,
    pub(super) fleet: Fleet,
    pub(super) fleet_streams: Arc<Semaphore>,
    /// Admits one backup at a time, because each holds the group's whole state in memory.
    #[cfg(feature = "strong")]
    pub(super) backups: Arc<Semaphore>,
    pub(super) namespaces: Namespaces,
    pub(super) namespace_cap: Arc<tokio::sync::Mutex<NamespaceCap>>,
    /// Whether a service embeds this interface, as opposed to an agent.
    pub(super) is_embedded: bool,
    gateway: Arc<OnceLock<Gateway>>,
    regions: Arc<OnceCell<Regions>>,
    pub(super) guard: Arc<Guard>,
    /// `None` in an embedded interface.
    pub(super) control: Option<Arc<dyn Control>>,
    /// Reports the state of the Redis-protocol server, if there is one.
    resp: Option<Arc<dyn Fn() -> RespStatus + Send + Sync>>,
    pub(crate) sinks: Arc<[Box<dyn RunningSink>]>,
    /// The sinks of other peers. `None` in an embedded interface.
    #[cfg(feature = "brokers")]
    pub(crate) sink_roster: Option<Arc<weft_broker::sink::SinkRoster>>,
    /// Add the agent's own state to the peer's summary.
    annotations: Vec<Arc<Annotation>>,
}

impl Admin {
    pub(crate) fn new(mesh: Mesh, namespaces: Namespaces, token: Option<BearerToken>) -> Self {
        crate::telemetry::process::record_start();
        let watches = Arc::new(Semaphore::new(WATCHES_MAX));
        let (gateway, regions) = (Arc::default(), Arc::default());
        let waits = Arc::new(Semaphore::new(WAITS_MAX));
        let guard = Guard::new(token, Vec::new());
        let files = namespaces.clone();
        let annotation =
            mesh.inspector().annotate(move |summary| summary.findings.extend(files.findings()));
        Self {
            client_caches: Arc::new(ClientCaches::new(mesh.clone())),
            mesh,
            doctor: Arc::default(),
            audits: Audits::default(),
            consumers: Consumers::default(),
            samples: Arc::new(Semaphore::new(SAMPLES_MAX)),
            fleet: Fleet::default(),
            fleet_streams: Arc::new(Semaphore::new(FLEET_STREAMS_MAX)),
            annotations: vec![Arc::new(annotation)],
            watches,
            waits,
            #[cfg(feature = "strong")]
            backups: Arc::new(Semaphore::new(1)),
            namespaces,
            namespace_cap: Arc::default(),
            is_embedded: false,
            gateway,
            regions,
            guard,
            control: None,
            resp: None,
            sinks: Arc::default(),
            #[cfg(feature = "brokers")]
            sink_roster: None,
        }
    }

    /// Marks the interface as embedded in a service, which serves no replicated values.
    pub(crate) const fn embedded(mut self) -> Self {
        self.is_embedded = true;
        self
    }

    /// Allows clients to reach the interface under `origins`. Call it before building the router.
    pub(crate) fn with_origins(self, origins: Vec<Origin>) -> Self {
        Self { guard: self.guard.with_origins(origins), ..self }
    }

    /// Creates a single-use code that opens a dashboard session.
    pub(crate) fn create_sign_in_code(&self) -> String {
        self.guard.sessions.create_code(tokio::time::Instant::now())
    }

    /// Takes one of the slots for watch streams.
    pub(super) fn begin_watch(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.watches).try_acquire_owned().map_err(|_| {
            ApiError::unavailable("too many watch streams are open; close one or use another agent")
        })
    }

    /// Includes a Redis-protocol server in the status, metrics and readiness checks.
    pub(crate) fn set_resp(&mut self, status: impl Fn() -> RespStatus + Send + Sync + 'static) {
        let status = Arc::new(status);
        self.resp = Some(status.clone());
        let annotation = self.mesh.inspector().annotate(move |summary| {
            let status = status();
            let figures = [
                ("connections", status.connections as u64),
                ("keys", status.keys as u64),
                ("commands", status.commands),
                ("hits", status.hits),
                ("misses", status.misses),
                ("evicted", status.evicted),
                ("used_bytes", status.used_bytes as u64),
                ("max_bytes", status.max_bytes as u64),
            ];
            let role = if status.is_leader { "leader" } else { "follower" };
            summary.roles.push(RoleSummary::new("redis", role, &figures));
        });
        self.annotations.push(Arc::new(annotation));
    }

    pub(super) fn sinks(&self) -> Vec<SinkStatus> {
        self.sinks.iter().map(|sink| sink.status()).collect()
    }

    /// Enables the routes that control the agent process.
    pub(crate) fn set_control(&mut self, control: Arc<dyn Control>) {
        self.control = Some(control);
    }

    /// Returns whether a bearer token is configured.
    pub(crate) fn has_token(&self) -> bool {
        self.guard.has_token()
    }

    /// Replaces the bearer token for later requests. Returns `false` if it is the current one.
    pub(crate) fn set_token(&self, token: BearerToken) -> bool {
        self.guard.set_token(token)
    }

    pub(super) fn resp_status(&self) -> Option<RespStatus> {
        self.resp.as_ref().map(|status| status())
    }

    /// Takes ownership of the peer's gateway and includes it in status responses.
    pub(crate) fn set_gateway(&self, gateway: Gateway) {
        let _ = self.gateway.set(gateway);
    }

    /// Returns the state of other regions, as reported by this region's gateways. Opens it on first
    /// use.
    pub(super) async fn regions(&self) -> Result<&Regions, ReplicatedError> {
        self.regions.get_or_try_init(|| self.mesh.regions()).await
    }

    /// Returns the address on which this peer accepts gateways of other regions.
    pub(super) fn gateway_addr(&self) -> Option<SocketAddr> {
        self.gateway.get().and_then(Gateway::addr)
    }

    /// Returns the gateway status, which is empty unless this peer is a gateway.
    pub(super) fn gateway_status(&self) -> GatewayStatus {
        self.gateway.get().map(Gateway::status).unwrap_or_default()
    }

    pub(crate) const fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Waits until every watch stream and authenticated request has ended. After the peer leaves
    /// the mesh, this lets streams deliver their final event and strong calls their outcome.
    pub(crate) async fn drain(&self) {
        // Each stream holds one permit, and the semaphore is never closed.
        let permits = u32::try_from(WATCHES_MAX).unwrap_or(u32::MAX);
        drop(self.watches.acquire_many(permits).await);
        self.guard.drain().await;
    }

    /// Returns the readiness checks that must pass before this peer receives traffic.
    pub(crate) fn gates(&self) -> Vec<Gate> {
        let gates = self.mesh.gates();
        let resp = self.resp_status().map(|status| status.gate());
        gates.into_iter().map(Gate::from).chain(self.namespaces.gate()).chain(resp).collect()
    }

    /// Asks the event loop to refresh the mesh status.
    ///
    /// Returns `false` if the loop times out or has stopped, in which case the status is stale.
    pub(crate) async fn refresh(&self) -> bool {
        self.refresh_if_older_than(Duration::ZERO).await
    }

    /// Like [`refresh`](Self::refresh), but keeps a status that is newer than `age`.
    pub(super) async fn refresh_if_older_than(&self, age: Duration) -> bool {
        let refreshed = self.mesh.refresh_older(age);
        let responded = tokio::time::timeout(LOOP_TIMEOUT, refreshed).await.is_ok();
        responded && self.mesh.is_running()
    }
}
