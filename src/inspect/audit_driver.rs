//! Runs the auditor over the mesh's RPC.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};

use super::audit::{AuditOptions, AuditReport, Auditor, InvalidAudit, READ_TIMEOUT, Request, Step};
use super::inspector::Inspector;
use super::message::{InspectError, Method};

/// Exceeds [`READ_TIMEOUT`], so that a stalled digest function is not mistaken for a silent peer.
const REQUEST_TIMEOUT: Duration = READ_TIMEOUT.saturating_add(Duration::from_secs(5));
/// The most peers that are asked at once.
const CONCURRENCY: usize = 32;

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
        let runtime = self.source.runtime();
        let peers = self.audited_peers();
        let mut auditor =
            Auditor::new(options, peers.clone(), [runtime.random(), runtime.random()]);
        let start = runtime.now();
        loop {
            match auditor.poll(runtime.since(start)) {
                Step::Ask(requests) => {
                    let ask = |(peer, request): (usize, Request)| {
                        let name = &peers[peer];
                        async move {
                            let reply = self.ask(name, Method::Audit, &request);
                            let reply = runtime.timeout(REQUEST_TIMEOUT, reply).await;
                            (peer, reply.unwrap_or(Err(InspectError::NoReply)))
                        }
                    };
                    let answers = stream::iter(requests).map(ask).buffer_unordered(CONCURRENCY);
                    let answers = answers.collect().await;
                    auditor.handle_answers(runtime.since(start), answers);
                    on_progress(auditor.report());
                }
                Step::Wait(until) => runtime.sleep_until(start + until).await,
                Step::Done => return Ok(auditor.report().clone()),
            }
        }
    }

    fn audited_peers(&self) -> Vec<String> {
        let Some(view) = self.source.view() else { return vec![self.source.name.clone()] };
        let live = view.members.iter().filter(|member| member.state.is_live());
        live.map(|member| &member.name).chain(view.absent.values()).cloned().collect()
    }
}
