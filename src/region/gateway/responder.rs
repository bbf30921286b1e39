//! Freshness and consistency-token requests, from remote gateways and from local peers.
//!
//! The response to a remote gateway is queued behind all records published before it, so receiving
//! it proves that those records have arrived. Local peers are given the resulting lag.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use serde::Serialize;
use weft_cache::BootTime;
use weft_proto::id::Label;

use super::Inner;
use super::connection::Connection;
use crate::region::client::GatewayRequest;
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::{local_age, nanos};
use crate::region::import::CheckpointHistory;
use crate::region::progress::QUERY_BYTES_MAX;
use crate::rpc::{Listener, RpcRequest};
use crate::runtime::TaskSet;
use crate::types::ConsistencyToken;

/// The maximum time to wait for a token, which may be forged and never be reached.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// The maximum number of concurrent waiting requests from local peers. Further requests are
/// refused, and the peers retry.
const PENDING_MAX: usize = 4_096;

fn respond(request: RpcRequest, response: Option<impl Serialize>) {
    // A response that cannot be encoded is sent empty, which counts as no result.
    request.respond(postcard::to_vec(&response).unwrap_or_default());
}

impl Inner {
    /// Responds to a heartbeat with the age of this peer's horizon, and the lag of each relayed
    /// region.
    pub(super) async fn respond_to_heartbeat(
        &self,
        connection: &Connection,
        echo_ns: u64,
    ) -> io::Result<()> {
        if !connection.is_exporting.load(Relaxed) {
            return Ok(());
        }
        // A first start does not delay the lag, except under the strict policy.
        let is_restart = self.resumed.lock().is_ok_and(|all| all.values().any(|&resumed| resumed));
        let is_strict = self.importer.registry.discovered.load().is_strict;
        if (is_restart || is_strict) && self.awaits_discovery() {
            return Ok(());
        }
        // Skip this heartbeat if the age is unknown, for example under overload. The next one
        // follows soon.
        let Ok(Some(age)) = local_age(&self.importer.registry, self.min_members).await else {
            return Ok(());
        };
        let fingerprint = self.carried.fingerprint();
        connection.push_barrier(&Frame::Freshness {
            echo_ns,
            age_ns: nanos(age),
            region: None,
            fingerprint,
        })?;
        let relayed = connection.relayed.lock().unwrap_or_else(PoisonError::into_inner);
        let ages = relayed.iter().filter_map(|(name, horizon)| Some((name, horizon.age()?)));
        let ages: Vec<_> = ages.map(|(name, age)| (name.clone(), age)).collect();
        drop(relayed);
        ages.iter().try_for_each(|(name, age)| {
            connection.push_barrier(&Frame::Freshness {
                echo_ns,
                age_ns: nanos(*age),
                region: Some(name),
                fingerprint,
            })
        })
    }

    /// Responds to a token request once all records covered by the local `token` have been sent.
    pub(super) async fn respond_to_token_request(
        &self,
        connection: &Connection,
        (id, token): (u64, ConsistencyToken),
    ) -> io::Result<()> {
        if self.wait_for_token(&token).await.is_none() {
            return Ok(());
        }
        connection
            .push_barrier(&Frame::TokenResponse { id, fingerprint: self.carried.fingerprint() })
    }

    /// Updates the checkpoint history of `region`. All records before `frame` must have been
    /// republished.
    pub(super) fn update_history(&self, region: &Label, frame: &Frame<'_>) {
        match *frame {
            // A flush of all carried namespaces makes earlier checkpoints unnecessary.
            Frame::Flush(ref names)
                if self.carried.all_names().iter().all(|name| names.contains(name)) =>
            {
                self.histories().insert(region.clone(), CheckpointHistory::after_flush());
            }
            Frame::Checkpoint(cursor) => {
                let now = self.importer.registry.time().now();
                self.histories().entry(region.clone()).or_default().record_own(now, cursor);
            }
            _ => {}
        }
    }

    /// Serves requests from the peers of this region.
    pub(super) async fn serve_local_requests(self: Arc<Self>, mut requests: Listener) {
        let mut pending = TaskSet::new(&self.runtime);
        loop {
            let request = tokio::select! {
                biased;
                Some(_) = pending.join_next() => continue,
                request = requests.recv() => request,
            };
            let Some(request) = request else { return };
            if request.bytes().len() > QUERY_BYTES_MAX {
                continue;
            }
            match postcard::from_bytes(request.bytes()) {
                Ok(GatewayRequest::Age(region)) => {
                    let freshness = self.importer.freshness(region);
                    respond(request, freshness);
                }
                Ok(GatewayRequest::Traffic(region)) => {
                    let traffic = self.traffic(region);
                    respond(request, traffic);
                }
                Ok(GatewayRequest::Names) => respond(request, Some(self.regions().names())),
                Ok(GatewayRequest::Arrival { token, time_limit })
                    if pending.len() < PENDING_MAX =>
                {
                    let Ok(token) = token.parse() else { continue };
                    let inner = Arc::clone(&self);
                    pending.spawn(async move {
                        let translation = inner.translate_token(&token);
                        let result =
                            inner.runtime.timeout(time_limit.min(TIMEOUT_MAX), translation).await;
                        respond(request, result.ok().flatten().map(|token| token.to_string()));
                    });
                }
                Ok(GatewayRequest::Progress { token, query }) if pending.len() < PENDING_MAX => {
                    let Ok(token) = token.parse() else { continue };
                    let (inner, time_limit) =
                        (Arc::clone(&self), query.time_limit.min(TIMEOUT_MAX));
                    pending.spawn(async move {
                        let result = inner
                            .runtime
                            .timeout(time_limit, inner.forward_status_query(&token, query))
                            .await;
                        respond(request, result.ok().flatten());
                    });
                }
                Ok(GatewayRequest::Resync(region)) if pending.len() < PENDING_MAX => {
                    let Ok(region) = Label::new(region) else { continue };
                    let inner = Arc::clone(&self);
                    pending.spawn(async move { respond(request, inner.resync(&region).await) });
                }
                _ => {}
            }
        }
    }

    /// Waits until the records covered by a remote region's token have been republished, and
    /// returns a local token that covers them.
    async fn translate_token(&self, token: &ConsistencyToken) -> Option<ConsistencyToken> {
        let connection = {
            let sessions = self.sessions();
            let mut importing = sessions.values().filter(|session| session.imports);
            let is_token_region =
                |session: &&super::Session| Some(session.region.as_str()) == token.region();
            Arc::clone(&importing.find(is_token_region)?.connection)
        };
        let id = self.next_request_id.fetch_add(1, Relaxed);
        let response = connection.register_request(id);
        let frames = Frames::single(&Frame::TokenRequest { id, token: &token.to_string() }).ok()?;
        // Send in a separate task, because cancelling a partly written message would break the
        // link.
        self.runtime.spawn(async move { connection.send(&frames).await });
        response.await.ok()?;
        self.importer.registry.mailbox().issue().await.ok()
    }

    /// Waits until this peer has applied all records covered by a local token.
    pub(super) async fn wait_for_token(&self, token: &ConsistencyToken) -> Option<()> {
        let registry = &self.importer.registry;
        let deadline_ns = registry.time().now().as_nanos().saturating_add(nanos(TIMEOUT_MAX));
        registry.mailbox().reach(token, BootTime::from_nanos(deadline_ns)).await.ok()
    }

    /// Flushes the carried namespaces in this region only, and schedules anti-entropy. Returns
    /// `None` if this gateway does not import from `region`.
    async fn resync(&self, region: &Label) -> Option<bool> {
        let imports_region = |session: &&super::Session| {
            let from = session.connection.import_source.get().filter(|_| session.imports);
            from.is_some_and(|from| from.region == *region || from.relayed.contains(region))
        };
        let connection = Arc::clone(&self.sessions().values().find(imports_region)?.connection);
        let flush = Frame::Flush(self.carried.all_names());
        self.importer.track_gaps(&connection.gaps, &flush);
        self.importer.reapply(connection.import_source.get()?, &flush, &[]).await.ok().map(|_| true)
    }
}
