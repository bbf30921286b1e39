//! Operation of the group: its status, changes of its voters, and backups.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use serde::Deserialize;
use tokio::sync::OwnedSemaphorePermit;
use weft::strong::raw::{Request, VoterChange};
use weft::strong::{BackupFile, Status, Usage, VoterStatus};
use weft_proto::id::PeerName;

use super::call::{Caller, Timeouts};
use super::error::StrongError;
use crate::http::body::WriteBody;
use crate::http::error::ApiError;
use crate::http::guard::AuthenticatedRequest;
use crate::http::state::Admin;
use crate::http::stream::{ChunkBody, ChunkSource};
use crate::http::types::SCHEMA;
use crate::http::types::strong::{GroupStatus, VoterRow, VotersRequest, VotersResponse};

/// Handles `GET /v1/strong/status`.
pub(in crate::http) async fn status(
    State(admin): State<Admin>,
) -> Result<Json<GroupStatus>, StrongError> {
    let Status { group, term, leader, is_available, is_healthy, voters, usage, problems, .. } =
        admin.mesh.strong_client().status().await?;
    let Usage { revision, keys, bytes, sessions, lock_requests, .. } = usage;
    Ok(Json(GroupStatus {
        schema: SCHEMA,
        group: group.map(format_id),
        term,
        leader,
        available: is_available,
        healthy: is_healthy,
        voters: voters.into_iter().map(to_row).collect(),
        revision,
        keys,
        bytes,
        sessions,
        lock_requests,
        problems,
    }))
}

fn to_row(voter: VoterStatus) -> VoterRow {
    VoterRow {
        id: (voter.id != 0).then(|| format_id(voter.id)),
        role: voter.role.label().to_owned(),
        voter: voter.is_voter,
        applied: voter.applied,
        name: voter.name,
    }
}

fn format_id(id: u64) -> String {
    format!("{id:016x}")
}

/// Handles `POST /v1/strong/voters`.
pub(in crate::http) async fn change_voters(
    caller: Caller,
    body: Result<WriteBody<VotersRequest>, ApiError>,
) -> Result<Json<VotersResponse>, StrongError> {
    let WriteBody(VotersRequest { add, remove, timeout_ms }) = body?;
    for name in add.iter().chain(&remove) {
        PeerName::new(name).map_err(|error| StrongError::invalid(error.to_string()))?;
    }
    let change = match (remove.clone(), add.clone()) {
        (None, Some(new)) => VoterChange::Add(new),
        (Some(old), None) => VoterChange::Remove(old),
        (Some(old), Some(new)) => VoterChange::Replace(old, new),
        (None, None) => return Err(StrongError::invalid("add, remove or both are required")),
    };
    caller.admit(timeout_ms, Timeouts::LONG)?.call(Request::Change(change)).await?;
    Ok(Json(VotersResponse { schema: SCHEMA, added: add, removed: remove }))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct BackupQuery {
    /// The longest wait for the group: 60,000 by default, at most 600,000.
    timeout_ms: Option<u64>,
}

/// Handles `GET /v1/strong/backup`.
pub(in crate::http) async fn backup(
    State(admin): State<Admin>,
    caller: Caller,
    Extension(authenticated): Extension<Arc<AuthenticatedRequest>>,
    query: Result<Query<BackupQuery>, QueryRejection>,
) -> Result<Response, StrongError> {
    let caller = caller.admit(query?.timeout_ms, Timeouts::LONG)?;
    let slot = Arc::clone(&admin.backups)
        .try_acquire_owned()
        .map_err(|_| StrongError::busy("another backup is in progress; retry when it has ended"))?;
    let file = caller.backup().await?;
    let headers = [
        (CONTENT_TYPE, "application/octet-stream".to_owned()),
        (CONTENT_LENGTH, file.size().to_string()),
    ];
    let download = Download { file, _slot: slot, _authenticated: authenticated };
    Ok((headers, Body::new(ChunkBody::new(download))).into_response())
}

/// The body of a backup.
struct Download {
    file: BackupFile,
    _slot: OwnedSemaphorePermit,
    /// Protects the connection from eviction until the download ends.
    _authenticated: Arc<AuthenticatedRequest>,
}

impl ChunkSource for Download {
    async fn next_chunk(&mut self) -> Option<Vec<u8>> {
        self.file.next()
    }
}
