//! The tasks that call the sink: one for each lane, and one that checks the target's server.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join4;

use super::change::Change;
use super::machine::Lane;
use super::status::Monitor;
use super::target::{DynSink, Receipt, Sink as _};
use crate::BrokerError;

/// The limit of one attempt, in case a sink has no timeout of its own.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for prefixes, which can need a scan of the whole target.
const PREFIX_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Connections are replaced at this age, so that they follow an address that has moved.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(10);
const SERVER_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Delivers the backlog. Never returns.
pub(super) async fn run(monitor: &Monitor, sink: DynSink) {
    let [Some(prefixes), Some(retries), Some(checker)] = [(); 3].map(|()| sink.duplicate()) else {
        return serve(monitor, sink, vec![Lane::Main, Lane::Prefixes, Lane::Retries]).await;
    };
    join4(
        serve(monitor, sink, vec![Lane::Main]),
        serve(monitor, prefixes, vec![Lane::Prefixes]),
        serve(monitor, retries, vec![Lane::Retries]),
        check_server(monitor, checker),
    )
    .await;
}

/// Delivers the batches of `lanes`, which take turns.
async fn serve(monitor: &Monitor, mut sink: DynSink, mut lanes: Vec<Lane>) {
    let Monitor { backlog, runtime, .. } = monitor;
    let (mut connected_at, mut known_changes) = (runtime.now(), 0);
    loop {
        let next = backlog.wait(|machine, now| {
            let next = lanes.iter().find_map(|&lane| Some((lane, machine.poll_batch(now, lane)?)));
            next.ok_or_else(|| lanes.iter().filter_map(|&lane| machine.deadline(lane)).min())
        });
        let (lane, batch) = next.await;
        lanes.sort_by_key(|other| *other == lane);
        let changes = backlog.with(|machine, _| machine.server_changes);
        if changes != known_changes || runtime.since(connected_at) >= CONNECTION_AGE_MAX {
            sink = sink.duplicate().unwrap_or(sink);
            (connected_at, known_changes) = (runtime.now(), changes);
        }
        let limit = if batch.prefixes().is_empty() { ATTEMPT_TIMEOUT } else { PREFIX_TIMEOUT };
        let mut receipt = Receipt::default();
        let error = guarded(monitor, limit, sink.deliver(&batch, &mut receipt)).await.err();
        let outcome = backlog
            .update(|machine, now| machine.handle_attempt(now, lane, &batch, receipt, error));
        monitor.record_attempt(&outcome);
        // A sink that is always ready must not keep the other tasks from running.
        runtime.yield_now().await;
    }
}

async fn check_server(monitor: &Monitor, mut sink: DynSink) {
    let Monitor { backlog, runtime, .. } = monitor;
    loop {
        backlog.wait_until(|machine| machine.recent.server().is_some()).await;
        runtime.sleep(SERVER_CHECK_INTERVAL).await;
        let at = backlog.with(|_, now| now);
        // After an error, the deliveries stay unconfirmed until a later check.
        if let Ok(Some(server)) = guarded(monitor, ATTEMPT_TIMEOUT, sink.current_server()).await
            && let Some(gap) = backlog.update(|machine, _| machine.handle_server(at, &server))
        {
            monitor.add(Duration::ZERO, Change::Gap(gap));
        }
    }
}

async fn guarded<T>(
    monitor: &Monitor,
    limit: Duration,
    call: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    match monitor.runtime.timeout(limit, AssertUnwindSafe(call).catch_unwind()).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(BrokerError::unavailable("the sink panicked; see this process's stderr")),
        Err(_) => Err(BrokerError::unavailable(format_args!("no result within {limit:?}"))),
    }
}
