//! Answers diagnostic requests on the thread `weft-tasks`.
//!
//! The event loop only queues a request, so decoding it and collecting the answer cannot delay
//! failure detection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

use super::message::{Method, decode, encode_response};
use super::source::Source;
use super::{audit, canary, links, summary};
use crate::key_trace::{TraceLane, TraceRequest};
use crate::registry::Registry;
use crate::rpc::{DECLINED, RpcRequest};
use crate::runtime::{Runtime, TaskSet};

/// The number of requests that can be queued, and the number that can be in progress. Further ones
/// are declined.
const REQUESTS_MAX: usize = 128;

/// Returns the response to a request, or `None` if the request cannot be decoded.
pub(super) async fn answer(source: &Arc<Source>, method: Method, bytes: &[u8]) -> Option<Vec<u8>> {
    Some(match method {
        Method::Summary => encode_response(&summary::answer(source, decode(bytes)?).await),
        Method::Links => links::answer(source, decode(bytes)?).await,
        Method::Canary => encode_response(&canary::answer(source, decode(bytes)?).await),
        Method::Audit => encode_response(&audit::answer(source, decode(bytes)?).await),
        Method::Trace => encode_response(&trace(source, &decode(bytes)?)),
    })
}

fn trace(source: &Source, request: &TraceRequest) -> TraceLane {
    let (TraceRequest { namespace, key, .. }, registry) = (request, &source.registry);
    let mut lane = registry.trace_key(request, source.publisher.hasher());
    // The cache of a replica has only the values that have been read.
    let replica = source.services.audited_replicas().find(|it| it.name() == namespace);
    if let Some((replica, cache)) = replica.zip(registry.cache_named(namespace)) {
        let (now, wall) = (registry.time().now().as_nanos(), source.runtime().wall());
        lane.copy = Some(replica.copy_of((cache.key_hash(key), key), now, wall));
    }
    lane
}

/// The queue of a peer's diagnostic requests.
pub(crate) struct Service {
    requests: mpsc::Receiver<(Method, RpcRequest)>,
}

impl Service {
    /// Starts to queue requests. Call this before the peer starts, so that it is never mistaken for
    /// an earlier release.
    pub(crate) fn register(registry: &Registry) -> Self {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        for &method in Method::ALL {
            let sender = sender.clone();
            registry.rpc().register(method.name(), move |request| {
                if let Err(TrySendError::Full((_, request)) | TrySendError::Closed((_, request))) =
                    sender.try_send((method, request))
                {
                    request.respond(DECLINED.to_vec());
                }
            });
        }
        Self { requests }
    }

    /// Answers requests and records the peer's history until the runtime `tasks` ends.
    pub(crate) fn spawn(self, source: &Arc<Source>, tasks: &Runtime) {
        tasks.spawn(self.run(Arc::clone(source)));
        tasks.spawn(Arc::clone(source).record());
    }

    async fn run(mut self, source: Arc<Source>) {
        let (mut limiter, mut answers) = (Limiter::default(), TaskSet::new(source.runtime()));
        while let Some((method, request)) = self.requests.recv().await {
            answers.prune();
            if answers.len() >= REQUESTS_MAX || !limiter.admit(method, source.runtime().now()) {
                request.respond(DECLINED.to_vec());
                continue;
            }
            let source = Arc::clone(&source);
            answers.spawn(async move {
                if let Some(response) = answer(&source, method, request.bytes()).await {
                    request.respond(response);
                }
            });
        }
    }
}

/// Counts the requests of each kind in windows of one second.
#[derive(Default)]
struct Limiter(BTreeMap<Method, (Instant, u32)>);

impl Limiter {
    fn admit(&mut self, method: Method, now: Instant) -> bool {
        let (start, count) = self.0.entry(method).or_insert((now, 0));
        if now >= *start + Duration::from_secs(1) {
            (*start, *count) = (now, 0);
        }
        *count = count.saturating_add(1);
        *count <= method.per_second()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limiter_admits_each_method_at_its_rate() {
        let (mut limiter, start) = (Limiter::default(), Instant::now());
        for &method in Method::ALL {
            let admitted = [0, 999, 1_000].map(|ms| {
                let now = start + Duration::from_millis(ms);
                (0..10_000).map(|_| u32::from(limiter.admit(method, now))).sum::<u32>()
            });
            assert_eq!(admitted, [method.per_second(), 0, method.per_second()]);
        }
    }
}
