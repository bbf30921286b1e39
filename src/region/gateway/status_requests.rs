//! Status requests, which follow a write from gateway to gateway.
//!
//! A request is forwarded on every link that exports the writer's records, queued behind those
//! records, and is answered in the target region. Each region receives the records by one route, so
//! one copy of the request arrives.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use weft_proto::id::PeerName;
use weft_proto::limits::TARGETS_MAX;

use super::connection::Connection;
use super::responder::TIMEOUT_MAX;
use super::{Inner, Session};
use crate::bugs::Bug;
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::covers_region;
use crate::region::progress::{LISTED_PEERS_MAX, Progress, Stage, StatusQuery, first_some};
use crate::types::ConsistencyToken;
use crate::view::{Member, MemberState};

/// The maximum age of the member list. Joins and departures appear in it immediately regardless.
const MEMBERS_AGE_MAX: Duration = Duration::from_millis(100);
/// How long a gateway without seeds waits for its peers to find it. Peers retry a seed every 15 s,
/// plus up to 25% jitter.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// Seed names are truncated to the length of a peer name, so that a response stays within its size
/// limit.
const SEED_CHARS_MAX: usize = 64;

impl Inner {
    /// Forwards `query` behind the records covered by a local `token`, and returns the first
    /// response.
    pub(super) async fn forward_status_query(
        &self,
        token: &ConsistencyToken,
        mut query: StatusQuery,
    ) -> Option<Progress> {
        let connections = self.next_hops(&query);
        let is_uncarried =
            query.namespace.as_ref().is_some_and(|name| !self.carried.contains(name));
        if connections.is_empty() || is_uncarried {
            return None;
        }
        self.wait_for_token(token).await?;
        query.path.push(self.region.to_string());
        let send = |connection: Arc<Connection>| {
            let (id, fingerprint) =
                (self.next_request_id.fetch_add(1, Relaxed), self.carried.fingerprint());
            let frame = Frame::StatusRequest { id, fingerprint, query: query.clone() };
            async move {
                let response = connection.register_request(id);
                connection.push_barrier(&frame).ok()?;
                response.await.ok()?
            }
        };
        first_some(connections.into_iter().map(send).collect()).await
    }

    /// Returns the connections over which the queried records can reach the target region.
    fn next_hops(&self, query: &StatusQuery) -> Vec<Arc<Connection>> {
        let StatusQuery { path, region, .. } = query;
        // Directly connected regions never use an indirect route.
        let is_direct = path.is_empty() && {
            let gateways = self.importer.shared.gateways(&self.mesh, region);
            gateways.iter().any(|gateway| gateway.links.connected.contains(region))
        };
        let is_next_hop = |session: &&Session| {
            let next = session.region.as_str();
            session.connection.exports(path.first().map(String::as_str))
                && !path.iter().any(|visited| visited == next)
                && (next == region || !is_direct)
        };
        let sessions = self.sessions();
        sessions
            .values()
            .filter(is_next_hop)
            .map(|session| Arc::clone(&session.connection))
            .collect()
    }

    /// Responds to a remote gateway's status request. All frames that preceded it have been
    /// imported.
    pub(super) async fn respond_to_status_request(
        self: Arc<Self>,
        connection: Arc<Connection>,
        id: u64,
        query: Option<StatusQuery>,
    ) -> io::Result<()> {
        let progress = match query {
            Some(query) => self.progress(&connection, query).await,
            None => None,
        };
        connection.send(&Frames::single(&Frame::StatusResponse { id, progress })?).await
    }

    /// Returns `true` if this gateway is alone, and started too recently to conclude that it is the
    /// whole region.
    pub(super) fn may_be_undiscovered(&self) -> bool {
        self.runtime.since(self.started_at) < DISCOVERY_TIMEOUT
            && self.importer.registry.discovered.load().last_met_at.is_none()
    }

    /// Like [`may_be_undiscovered`](Self::may_be_undiscovered), and warns if that is the case.
    pub(super) fn awaits_discovery(&self) -> bool {
        let waits = self.may_be_undiscovered();
        self.withheld_while_alone.fetch_or(waits, Relaxed);
        waits
    }

    async fn progress(&self, connection: &Connection, mut query: StatusQuery) -> Option<Progress> {
        query.time_limit = query.time_limit.min(TIMEOUT_MAX);
        // The rest of the time is for the link and for the peers' confirmations.
        let (gaps, time_limit) = (&connection.gaps, query.time_limit / 3);
        let closed =
            self.runtime.timeout(time_limit, gaps.closed(query.namespace.as_deref(), gaps.mark()));
        if closed.await.is_err() && !Bug::IgnoresGaps.is(self.importer.bugs) {
            return Some(Progress::at(Stage::Exported));
        }
        // Records that are still in the publish queue could be lost with this gateway.
        let token = self.importer.sequence_pending().await.ok()?;
        if query.region != self.region.as_str() {
            (1..=TARGETS_MAX).contains(&query.path.len()).then_some(())?;
            return self.regions().query_status(&token, query).await;
        }
        if self.importer.is_route_barred(&query) {
            return Some(Progress::at(Stage::Exported));
        }
        if query.stage < Stage::Applied {
            return Some(Progress::at(Stage::Imported));
        }
        self.confirm(query.namespace.as_deref()).await
    }

    /// Asks the peers of this region whether they have applied everything imported so far.
    async fn confirm(&self, namespace: Option<&str>) -> Option<Progress> {
        let registry = &self.importer.registry;
        let discovered = registry.discovered.load_full();
        let silent = discovered.silent_seeds.iter();
        let silent = silent.map(|seed| seed.chars().take(SEED_CHARS_MAX).collect::<String>());
        if !covers_region(registry, self.min_members)
            || self.awaits_discovery()
            || discovered.is_meeting_members
        {
            let laggards = silent
                .chain(registry.reports.unmet_members().keys().cloned())
                .take(LISTED_PEERS_MAX)
                .collect();
            return Some(Progress { laggards, ..Progress::at(Stage::Imported) });
        }
        self.mesh.refresh_older(MEMBERS_AGE_MAX).await;
        let members = self.mesh.members();
        let id = |member: &Member| PeerName::new(&member.name).ok().map(|name| name.id());
        let is_live =
            |member: &&Member| matches!(member.state, MemberState::Alive | MemberState::Suspect);
        let live = members.iter().filter(is_live).filter_map(id).collect();
        let lagging = self.importer.laggards(live, namespace).await.ok()?;
        let laggards =
            members.iter().filter(|member| id(member).is_some_and(|id| lagging.contains(&id)));
        let down = members.iter().filter(|member| member.state == MemberState::Down);
        let name = |member: &Member| member.name.clone();
        Some(Progress {
            stage: if lagging.is_empty() { Stage::Applied } else { Stage::Imported },
            laggards: laggards.map(name).take(LISTED_PEERS_MAX).collect(),
            down: down.map(name).chain(silent).take(LISTED_PEERS_MAX).collect(),
        })
    }
}
