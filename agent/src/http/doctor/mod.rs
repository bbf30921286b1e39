//! Active diagnosis of the whole mesh: `weft doctor`, the canary matrix and a peer's links.
//!
//! [`collect`] questions the peers and returns [`evidence`]. [`checks`] turns that into a verdict
//! without any I/O. Concurrent callers share one run ([`shared_run`]).

mod broker;
mod checks;
mod clocks;
mod collect;
mod evidence;
mod network;
mod shared_run;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use tokio::time::Instant;
use weft::Mesh;

use self::collect::{Collector, millis};
use self::shared_run::SharedRuns;
use super::commits::announced_commits;
use super::types::{
    Broker, CanaryDocument, CanaryRow, CheckStatus, DoctorDocument, LinksDocument, Report, SCHEMA,
};

/// The diagnostic runs of one admin interface. Each method returns `None` if this peer's own event
/// loop does not respond.
#[derive(Default)]
pub(crate) struct Doctor {
    examinations: SharedRuns<Option<DoctorDocument>>,
    /// The number of examinations so far. Relaxed: it publishes no other data.
    runs: Arc<AtomicUsize>,
    canaries: SharedRuns<Option<CanaryDocument>>,
    links: SharedRuns<LinksDocument>,
}

impl Doctor {
    /// Runs every check.
    pub(super) async fn examine(&self, mesh: &Mesh) -> Option<DoctorDocument> {
        let (mesh, runs) = (mesh.clone(), Arc::clone(&self.runs));
        let run = async move {
            let started_at = Instant::now();
            let joined = mesh.gates().into_iter().find(|gate| gate.name == "joined");
            let not_joined = joined.and_then(|gate| gate.reason);
            let not_joined = not_joined.map(|reason| mesh.silence().unwrap_or(reason));
            let mut evidence =
                Collector::new(&mesh).evidence(not_joined, runs.fetch_add(1, Relaxed)).await?;
            evidence.broker = Broker::of(&mesh);
            evidence.commits = announced_commits(&mesh);
            let checks = checks::judge(&evidence);
            Some(DoctorDocument {
                schema: SCHEMA,
                ok: checks.iter().all(|check| check.status != CheckStatus::Failed),
                took_ms: millis(started_at.elapsed()),
                peers: evidence.peers.len(),
                peers_reporting: evidence.reports().count(),
                checks,
            })
        };
        Arc::unwrap_or_clone(self.examinations.join("", run).await?)
    }

    /// Has each origin publish one canary.
    pub(super) async fn canary(&self, mesh: &Mesh) -> Option<CanaryDocument> {
        let mesh = mesh.clone();
        let run = async move {
            let collector = Collector::new(&mesh);
            let members = collector.members().await?;
            let mut canaries = collector.canaries(collector.origins(&members, 0)).await;
            let mut rows = Vec::new();
            for (origin, member) in &members {
                let canary = canaries.remove(origin);
                let not_asked = if member.is_live { Report::Pending } else { Report::Silent };
                let report = canary.as_ref().map_or(not_asked, Report::of);
                let times = canary.and_then(Result::ok).map(|canary| {
                    let receivers = members.keys().filter(|receiver| *receiver != origin);
                    let time = |receiver| canary.round_trip_us.get(receiver).copied().flatten();
                    receivers.map(|receiver| (receiver.clone(), time(receiver))).collect()
                });
                let (origin, round_trip_us) = (origin.clone(), times.unwrap_or_default());
                rows.push(CanaryRow { origin, report, round_trip_us });
            }
            Some(CanaryDocument { schema: SCHEMA, rows })
        };
        Arc::unwrap_or_clone(self.canaries.join("", run).await?)
    }

    /// Returns the links of `peer`, which must be a member so that the table of runs stays bounded.
    pub(super) async fn links(&self, mesh: &Mesh, peer: &str) -> Option<LinksDocument> {
        let (collector, name) = (Collector::new(mesh), peer.to_owned());
        let broker = Broker::of(mesh);
        let run = async move {
            let result = collector.links(&name).await;
            let (report, links) = (Report::of(&result), result.unwrap_or_default().links);
            LinksDocument { schema: SCHEMA, peer: name, report, links, broker }
        };
        self.links.join(peer, run).await.map(Arc::unwrap_or_clone)
    }
}
