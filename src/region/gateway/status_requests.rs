//! Status requests, which follow a write from gateway to gateway.
//!
//! A request is forwarded on every link that exports the writer's records, queued behind those
//! records, and is answered in the target region. Each region receives the records by one route, so
//! one copy of the request arrives.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::timeout;
use weft_proto::id::PeerName;
use weft_proto::limits::TARGETS_MAX;

use super::connection::Connection;
use super::responder::PATIENCE_MAX;
use super::{Inner, Session};
use crate::region::frame::{Frame, Frames};
use crate::region::freshness::covers_region;
use crate::region::progress::{Inquiry, NAMED_MAX, Progress, Stage, first};
use crate::types::ConsistencyToken;
use crate::view::{Member, MemberState};

/// The maximum age of the member list. Joins and departures appear in it immediately regardless.
const MEMBERS_AGE: Duration = Duration::from_millis(100);
/// How long a gateway without seeds waits for its peers to find it. Peers retry a seed every 15 s,
/// plus up to 25% jitter.
const FOUND_WITHIN: Duration = Duration::from_secs(20);
/// Seed names are truncated to the length of a peer name, so that a response stays within its size
/// limit.
const SEED_CHARS_MAX: usize = 64;

impl Inner {
    /// Forwards `query` behind the records covered by a local `token`, and returns the first
    /// response.
    pub(super) async fn send_on(
        &self,
        token: &ConsistencyToken,
        mut inquiry: Inquiry,
    ) -> Option<Progress> {
        let connections = self.ways_on(&inquiry);
        let stays = inquiry.namespace.as_ref().is_some_and(|name| !self.carried.has(name));
        if connections.is_empty() || stays {
            return None;
        }
        self.reach(token).await?;
        inquiry.passed.push(self.region.to_string());
        let ask = |connection: Arc<Connection>| {
            let (number, carries) = (self.last_awaited.fetch_add(1, Relaxed), self.carried.print());
            let frame = Frame::Tell { number, carries, inquiry: inquiry.clone() };
            async move {
                let told = connection.wait_for(number);
                connection.promise(&frame).ok()?;
                told.await.ok()?
            }
        };
        first(connections.into_iter().map(ask).collect()).await
    }

    /// Returns the connections over which the queried records can reach the target region.
    fn ways_on(&self, inquiry: &Inquiry) -> Vec<Arc<Connection>> {
        let Inquiry { passed, region, .. } = inquiry;
        // Directly connected regions never use an indirect route.
        let is_direct = passed.is_empty() && {
            let gateways = self.importer.known.gateways(&self.mesh, region);
            gateways.iter().any(|gateway| gateway.links.connected.contains(region))
        };
        let leads_on = |session: &&Session| {
            let next = session.region.as_str();
            session.connection.exports(passed.first().map(String::as_str))
                && !passed.iter().any(|passed| passed == next)
                && (next == region || !is_direct)
        };
        let sessions = self.sessions();
        sessions.values().filter(leads_on).map(|session| Arc::clone(&session.connection)).collect()
    }

    /// Responds to a remote gateway's status request. All frames that preceded it have been
    /// imported.
    pub(super) async fn tell(
        self: Arc<Self>,
        connection: Arc<Connection>,
        number: u64,
        inquiry: Option<Inquiry>,
    ) -> io::Result<()> {
        let progress = match inquiry {
            Some(inquiry) => self.progress(&connection, inquiry).await,
            None => None,
        };
        connection.send(&Frames::one(&Frame::Told { number, progress })?).await
    }

    /// Returns `true` if this gateway is alone, and started too recently to conclude that it is the
    /// whole region.
    pub(super) fn may_be_undiscovered(&self) -> bool {
        self.began.elapsed() < FOUND_WITHIN
            && self.importer.registry.discovered.load().last_met_at.is_none()
    }

    /// Like [`may_be_undiscovered`](Self::may_be_undiscovered), and warns if that is the case.
    pub(super) fn waits_to_be_found(&self) -> bool {
        let waits = self.may_be_undiscovered();
        self.withheld_while_alone.fetch_or(waits, Relaxed);
        waits
    }

    async fn progress(&self, connection: &Connection, mut inquiry: Inquiry) -> Option<Progress> {
        inquiry.patience = inquiry.patience.min(PATIENCE_MAX);
        // The rest of the time is for the link and for the peers' confirmations.
        let (gaps, patience) = (&connection.gaps, inquiry.patience / 3);
        if timeout(patience, gaps.closed(inquiry.namespace.as_deref(), gaps.mark())).await.is_err()
        {
            return Some(Progress::at(Stage::Exported));
        }
        // Records that are still in the publish queue could be lost with this gateway.
        let token = self.importer.number_all().await.ok()?;
        if inquiry.region != self.region.as_str() {
            (1..=TARGETS_MAX).contains(&inquiry.passed.len()).then_some(())?;
            return self.regions().pass_on(&token, inquiry).await;
        }
        if inquiry.stage < Stage::Applied {
            return Some(Progress::at(Stage::Imported));
        }
        self.confirm(inquiry.namespace.as_deref()).await
    }

    /// Asks the peers of this region whether they have applied everything imported so far.
    async fn confirm(&self, namespace: Option<&str>) -> Option<Progress> {
        let registry = &self.importer.registry;
        let discovered = registry.discovered.load_full();
        let silent = discovered.silent_seeds.iter();
        let silent = silent.map(|seed| seed.chars().take(SEED_CHARS_MAX).collect::<String>());
        if !covers_region(registry) || self.waits_to_be_found() {
            let laggards = silent.take(NAMED_MAX).collect();
            return Some(Progress { laggards, ..Progress::at(Stage::Imported) });
        }
        self.mesh.refresh_older(MEMBERS_AGE).await;
        let members = self.mesh.members();
        let id = |member: &Member| PeerName::new(&member.name).ok().map(|name| name.id());
        let is_live =
            |one: &&Member| matches!(one.state, MemberState::Alive | MemberState::Suspect);
        let live = members.iter().filter(is_live).filter_map(id).collect();
        let late = self.importer.laggards(live, namespace).await.ok()?;
        let laggards = members.iter().filter(|one| id(one).is_some_and(|id| late.contains(&id)));
        let down = members.iter().filter(|one| one.state == MemberState::Down);
        let name = |member: &Member| member.name.clone();
        Some(Progress {
            stage: if late.is_empty() { Stage::Applied } else { Stage::Imported },
            laggards: laggards.map(name).take(NAMED_MAX).collect(),
            down: down.map(name).chain(silent).take(NAMED_MAX).collect(),
        })
    }
}
