//! Runs the auditor and the responder over the mesh's RPC.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use super::auditor::{Auditor, Step};
use super::message::{Failure, Reply, Request};
use super::options::{AuditOptions, InvalidAudit};
use super::report::AuditReport;
use super::responder::respond;
use crate::inspect::inspector::Inspector;
use crate::inspect::message::{InspectError, Method};
use crate::inspect::report::LinkSummary;
use crate::inspect::source::Source;
use crate::inspect::summary;

/// How long a responder waits for the digests of one page.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Exceeds [`READ_TIMEOUT`], so that a stalled digest function is not mistaken for a silent peer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The most peers that are asked at once.
const CONCURRENCY: usize = 32;
/// A healthy link reports its freshness twice a second.
const LINK_LAG_MAX_MS: u64 = 5_000;

impl Inspector {
    /// Compares the members' copies of cached and replicated values, and returns the differences.
    ///
    /// This covers replicated namespaces, and caches with a
    /// [digest function](crate::CacheBuilder::audit). A difference is a mismatch only if both
    /// entries outlast all [rechecks](AuditOptions::rechecks), and both peers have applied every
    /// invalidation that was issued until then. Mismatches count in
    /// [`CacheStats::violations`](crate::CacheStats::violations) on the peers outside the majority,
    /// or on all in a tie. Nothing is invalidated.
    ///
    /// `on_progress` is called after each step. Dropping the future cancels the audit. It requires a
    /// tokio runtime with timers.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidAudit`] if an option is out of range, or if the system provides no
    /// randomness. A peer that does not answer is not an error: see [`AuditReport::peers`].
    pub async fn audit(
        &self,
        options: AuditOptions,
        mut on_progress: impl FnMut(&AuditReport),
    ) -> Result<AuditReport, InvalidAudit> {
        options.check()?;
        let random = || getrandom::u64().map_err(|error| InvalidAudit(error.to_string()));
        let peers = self.audited_peers();
        let mut auditor = Auditor::new(options, peers.clone(), [random()?, random()?]);
        let start = Instant::now();
        loop {
            match auditor.poll(start.elapsed()) {
                Step::Ask(requests) => {
                    let ask = |(peer, request): (usize, Request)| {
                        let name = &peers[peer];
                        async move {
                            let reply = self.ask(name, Method::Audit, &request);
                            let reply = timeout(REQUEST_TIMEOUT, reply).await;
                            (peer, reply.unwrap_or(Err(InspectError::NoReply)))
                        }
                    };
                    let answers = stream::iter(requests).map(ask).buffer_unordered(CONCURRENCY);
                    let answers = answers.collect().await;
                    auditor.handle_answers(start.elapsed(), answers);
                    on_progress(auditor.report());
                }
                Step::Wait(until) => sleep_until(start + until).await,
                Step::Done => return Ok(auditor.report().clone()),
            }
        }
    }

    fn audited_peers(&self) -> Vec<String> {
        let Some(view) = self.source.view() else { return vec![self.source.name.clone()] };
        // A member that is down has a finding until an operator forgets it.
        let is_missed = |name: &String| {
            view.status
                .findings
                .iter()
                .any(|it| it.code == "member_down" && it.peer.as_ref() == Some(name))
        };
        let members = view.members.iter().filter(|it| it.state.is_live() || is_missed(&it.name));
        members.map(|member| member.name.clone()).collect()
    }
}

/// Answers a request of `weft.audit`.
pub(in crate::inspect) async fn answer(source: &Source, request: Request) -> Reply {
    let generation = source.view().map_or(0, |view| view.status.boot);
    match request {
        Request::Read { .. } => {
            let reply = timeout(READ_TIMEOUT, read(source, generation, request)).await;
            let stalled = || Reply { failure: Some(Failure::Stalled), ..Reply::default() };
            reply.ok().flatten().unwrap_or_else(stalled)
        }
        Request::Clock {} => {
            let links = summary::build(source, summary::Request::default()).links;
            let lagging_region = links.into_iter().find(is_lagging).map(|link| link.region);
            Reply { lagging_region, ..respond(&source.replicas, generation, &request) }
        }
        _ => respond(&source.replicas, generation, &request),
    }
}

/// Computes digests on a thread of their own. Returns `None` if it cannot be started.
///
/// The thread holds the peer's only permit, so a function that never returns costs one thread.
async fn read(source: &Source, generation: u64, request: Request) -> Option<Reply> {
    let permit = Arc::clone(&source.audit_permit).acquire_owned().await.ok()?;
    let (replicas, (sender, reply)) = (Arc::clone(&source.replicas), oneshot::channel());
    let work = move || {
        let reply = respond(&replicas, generation, &request);
        drop(permit);
        // The receiver is gone after a timeout.
        let _ = sender.send(reply);
    };
    thread::Builder::new().name("weft-audit".to_owned()).spawn(work).ok()?;
    reply.await.ok()
}

fn is_lagging(link: &LinkSummary) -> bool {
    let is_late = link.imports && link.lag_ms.is_none_or(|lag| lag > LINK_LAG_MAX_MS);
    link.paused || link.connections == 0 || is_late
}
