//! The state that outlives a follower's sessions, and that their connections share.

use std::sync::Arc;

use super::Source;
use super::client::Purpose;
use super::server::Server;
use super::standbys::Standbys;
use crate::follow::feed::Fault;
use crate::follow::publish::Report;
use crate::follow::random_id;

#[derive(Clone)]
pub(super) struct Rows {
    pub(super) source: Arc<Source>,
    pub(super) heartbeats: String,
    pub(super) report: Arc<Report>,
    pub(super) standbys: Arc<Standbys>,
    pub(super) id: u64,
}

impl Rows {
    pub(super) fn new(source: &Source, heartbeats: String) -> Self {
        Self {
            source: Arc::new(source.clone()),
            heartbeats,
            report: Arc::default(),
            standbys: Arc::new(Standbys::new(&source.standbys)),
            id: random_id(),
        }
    }

    pub(super) async fn open(&self, purpose: Purpose) -> Result<Server, Fault> {
        Server::connect(&self.source.address, purpose, self.id).await
    }
}
