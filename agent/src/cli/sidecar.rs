//! Runs the agent's Redis-protocol server, from binding its addresses to reporting its state.

use std::sync::Arc;

use tracing::{info, warn};
use weft::Mesh;
use weft_resp::{Config, Listener, Server};

use super::exit::{AGENT, Failure};
use crate::config::RespConfig;
use crate::http::types::RespStatus;
use crate::http::{NamespaceSpec, Namespaces};

/// Binds every configured address.
pub(super) fn bind(config: &RespConfig) -> Result<Vec<Listener>, Failure> {
    let listeners = config.addrs().map(|addr| Listener::bind(&addr)).collect::<Result<_, _>>();
    listeners.map_err(|error| Failure::new(AGENT, format!("{error}; see --resp")))
}

/// Starts the server, unless there are no listeners.
pub(super) fn start(
    mesh: &Mesh,
    config: Config,
    listeners: Vec<Listener>,
) -> Result<Option<Arc<Server>>, Failure> {
    if listeners.is_empty() {
        return Ok(None);
    }
    for addr in listeners.iter().map(Listener::addr) {
        info!(%addr, "listening for Redis clients");
        if !addr.is_local() && !config.users.requires_password() {
            warn!(%addr, "resp-insecure: any client can read and change the databases");
        }
    }
    super::descriptors::raise_limit(config.max_clients);
    let server = Server::start(mesh, config, listeners);
    Ok(Some(Arc::new(server.map_err(|error| Failure::new(AGENT, error.to_string()))?)))
}

/// Gives the server its databases once they have synchronised. The error is fatal.
pub(super) async fn load(
    server: &Server,
    databases: &[NamespaceSpec],
    namespaces: &Namespaces,
) -> Result<(), String> {
    let mut replicas = Vec::new();
    for (index, spec) in databases.iter().enumerate() {
        let replica = namespaces.wait_opened(&spec.name).await;
        replicas.push(replica.map_err(|problem| {
            format!("cannot serve Redis database {index} (--resp-database): {problem}")
        })?);
    }
    let replicas = replicas.try_into().expect("invariant: every database has a namespace");
    if !server.open(replicas).await {
        return Err("the Redis-protocol server stopped while loading its databases".to_owned());
    }
    info!(keys = server.stats().keys, "Redis databases loaded");
    Ok(())
}

/// Returns the server's state for the admin interface.
pub(super) fn status(server: &Server) -> RespStatus {
    let stats = server.stats();
    RespStatus {
        listen: server.addrs().iter().map(ToString::to_string).collect(),
        running: server.is_running(),
        loading: stats.is_loading,
        stale: stats.is_stale,
        leader: stats.leader,
        is_leader: stats.is_leader,
        leader_changes: stats.leader_changes,
        agents: stats.agents,
        connections: stats.connections,
        connections_total: stats.connections_total,
        connections_rejected: stats.connections_rejected,
        commands: stats.commands,
        errors: stats.errors,
        forwarded: stats.forwarded,
        hits: stats.hits,
        misses: stats.misses,
        keys: stats.keys,
        used_bytes: stats.used_bytes,
        max_bytes: stats.max_bytes.unwrap_or(0),
        expired: stats.expired,
        evicted: stats.evicted,
        tracked_keys: stats.tracked_keys,
    }
}
