//! Runs the responder for `weft.audit`, with digest functions on a thread of their own.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::message::{Failure, Reply, Request};
use super::responder::respond;
use crate::inspect::report::LinkSummary;
use crate::inspect::source::Source;
use crate::inspect::summary;

/// How long a responder waits for the digests of one page.
pub(in crate::inspect) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A healthy link reports its freshness twice a second.
const LINK_LAG_MAX_MS: u64 = 5_000;

/// Answers a request of `weft.audit`.
pub(in crate::inspect) async fn answer(source: &Source, request: Request) -> Reply {
    let generation = source.view().map_or(0, |view| view.status.boot);
    match request {
        Request::Read { .. } => {
            let reply =
                source.runtime().timeout(READ_TIMEOUT, read(source, generation, request)).await;
            let stalled = || Reply { failure: Some(Failure::Stalled), ..Reply::default() };
            reply.ok().flatten().unwrap_or_else(stalled)
        }
        Request::Clock {} => clock(source, generation),
        _ => respond(&source.registry, &source.services, generation, &request),
    }
}

/// Answers `Clock`. On a gateway, the horizon also covers the regions that it imports from.
fn clock(source: &Source, generation: u64) -> Reply {
    let links = summary::build(source, summary::Request::default()).links;
    let reply = respond(&source.registry, &source.services, generation, &Request::Clock {});
    let imported = links.iter().filter(|link| link.imports && !is_lagging(link));
    let lag_ms = imported.filter_map(|link| link.lag_ms).max().unwrap_or(0);
    Reply {
        horizon: reply.horizon.saturating_sub(lag_ms * 1_000_000),
        // With one mesh per region, a space and the region follow the cluster name.
        is_regional: source.view().is_some_and(|view| view.status.cluster.contains(' ')),
        is_gateway: !links.is_empty(),
        lagging_region: links.into_iter().find(is_lagging).map(|link| link.region),
        ..reply
    }
}

/// Computes digests on a thread of their own. Returns `None` if it cannot be started.
///
/// The thread holds the peer's only permit, so a function that never returns costs one thread.
async fn read(source: &Source, generation: u64, request: Request) -> Option<Reply> {
    let permit = Arc::clone(&source.audit_permit).acquire_owned().await.ok()?;
    let (registry, services) = (Arc::clone(&source.registry), source.services.clone());
    let (sender, reply) = oneshot::channel();
    let work = move || {
        let reply = respond(&registry, &services, generation, &request);
        drop(permit);
        // The receiver is gone after a timeout.
        let _ = sender.send(reply);
    };
    source.runtime().run_blocking("weft-audit", work).ok()?;
    reply.await.ok()
}

fn is_lagging(link: &LinkSummary) -> bool {
    let is_late = link.imports && link.lag_ms.is_none_or(|lag| lag > LINK_LAG_MAX_MS);
    link.paused || link.connections == 0 || is_late
}
