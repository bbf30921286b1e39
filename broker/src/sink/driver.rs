//! The runner's task, which connects the state machine to the watch, the sink and the shared state.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};
use weft::runtime::Runtime;
use weft::{Cursor, Flushed, Mesh, ReplicatedError, Watch, WatchEvent, WatchFilter};

use super::bugs::Bug;
use super::change::{Change, changes};
use super::election::{RENEW_INTERVAL, SharedState};
use super::machine::{Machine, Rules};
use super::status::Monitor;
use super::target::{Batch, DynSink, Receipt, Sink as _};
use crate::BrokerError;

/// The limit of one attempt, in case a sink has no timeout of its own.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(120);
/// The same for a prefix, which can need a scan of the whole target.
const PREFIX_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a runner that was asked to stop keeps delivering.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// It stops earlier if it has had nothing to do for this long.
const DRAIN_QUIET: Duration = Duration::from_millis(100);
/// Ends a segment whose events are mostly duplicates or irrelevant, and so never fill a batch.
const SEGMENT_EVENTS_MAX: usize = 4_096;

/// Everything that the runner's thread owns.
pub(super) struct Driver {
    pub(super) mesh: Mesh,
    pub(super) sink: DynSink,
    pub(super) rules: Rules,
    pub(super) monitor: Arc<Monitor>,
    /// Closed or `true` once the runner must stop.
    pub(super) stop: watch::Receiver<bool>,
}

async fn stopped(stop: &watch::Receiver<bool>) {
    // An error means that every handle was dropped.
    let _ = stop.clone().wait_for(|is_stopped| *is_stopped).await;
}

impl Driver {
    /// Runs until the runner is stopped or the peer leaves the mesh.
    pub(super) async fn run(self) -> Result<(), ReplicatedError> {
        let Self { mesh, mut sink, rules, monitor, stop } = self;
        let open = async {
            mesh.ready().await;
            SharedState::open(&mesh, &monitor, rules.bug).await
        };
        let shared = tokio::select! {
            biased;
            () = mesh.closed() => return Ok(()),
            () = stopped(&stop) => return Ok(()),
            shared = open => shared?,
        };
        let mut registration = None;
        loop {
            tokio::select! {
                biased;
                () = mesh.closed() => return Ok(()),
                () = stopped(&stop) => break,
                () = shared.campaign_until(&mut registration, true, || ()) => {}
            }
            let mut machine = Machine::new(rules.clone(), mesh.runtime().random());
            let (shared, renew) = (&shared, &Notify::new());
            let (mesh, rules, monitor, stop) = (&mesh, &rules, &*monitor, &stop);
            let term = Term { mesh, rules, monitor, shared, stop, renew };
            monitor.set_active(true);
            let campaign = shared.campaign_until(&mut registration, false, || renew.notify_one());
            let is_replaced = tokio::select! {
                biased;
                () = mesh.closed() => false,
                () = stopped(stop).then(|()| mesh.runtime().sleep(DRAIN_TIMEOUT)) => false,
                () = campaign => true,
                () = term.deliver(&mut machine, &mut sink) => false,
            };
            monitor.set_active(false);
            if let Some(cursor) = machine.into_cursor().filter(|_| mesh.is_running()) {
                shared.save(&cursor).await;
            }
            if !is_replaced {
                break;
            }
        }
        if let Some(registration) = registration.filter(|_| mesh.is_running()) {
            shared.withdraw(registration).await;
        }
        Ok(())
    }
}

/// The period for which this peer is elected.
struct Term<'a> {
    mesh: &'a Mesh,
    rules: &'a Rules,
    monitor: &'a Monitor,
    shared: &'a SharedState<'a>,
    stop: &'a watch::Receiver<bool>,
    /// Requests an early renewal of the cursor.
    renew: &'a Notify,
}

/// A watch, and the last flush that it or the watches before it reported.
struct Feed {
    watch: Watch,
    last_flush: Option<Flushed>,
}

impl Term<'_> {
    /// Delivers until the watch ends, or until the runner is stopping and has nothing left to do.
    async fn deliver(&self, machine: &mut Machine<Cursor>, sink: &mut DynSink) {
        let Some(saved) = self.shared.cursor().await else { return };
        // Without a cursor, starting at the present would skip the records of the time when no
        // candidate ran. The default cursor replays them, or reports them as missed.
        let cursor = saved.map(Some).unwrap_or_else(|gap| {
            self.handle(machine, Change::Gap(gap));
            (!Bug::StartsAtHeadWithoutCursor.is(self.rules.bug)).then(Cursor::default)
        });
        let mut feed = Feed { watch: self.watch_after(cursor).await, last_flush: None };
        self.read(machine, &mut feed, None);
        let runtime = self.mesh.runtime();
        let start = runtime.now();
        let mut renew_at = start + RENEW_INTERVAL;
        loop {
            self.monitor.set_pending(machine.pending());
            let batch = machine.poll_batch(runtime.since(start));
            let unfinished =
                feed.watch.cursor().filter(|_| Bug::SavesBeforeDelivery.is(self.rules.bug));
            if let Some(cursor) = machine.poll_save(runtime.since(start)) {
                self.shared.save(unfinished.unwrap_or(&cursor)).await;
            }
            if let Some(batch) = batch {
                let mut receipt = Receipt::default();
                let result = attempt(runtime, sink, &batch, &mut receipt).await;
                let is_ok = result.is_ok() || Bug::IgnoresFailures.is(self.rules.bug);
                let outcome = machine.handle_attempt(runtime.since(start), batch, receipt, is_ok);
                self.monitor.record_attempt(&outcome, result.as_ref().err());
                // A sink that is always ready must not keep the election from running.
                runtime.yield_now().await;
                continue;
            }
            let (has_capacity, deadline) = (machine.has_capacity(), machine.deadline());
            let is_idle = has_capacity && machine.pending() == 0;
            tokio::select! {
                biased;
                event = feed.watch.next(), if has_capacity => {
                    let Some(event) = event else { return };
                    self.read(machine, &mut feed, Some(event));
                    runtime.yield_now().await;
                }
                () = runtime.sleep_until(start + deadline.unwrap_or_default()), if deadline.is_some() => {}
                () = self.renew.notified() => renew_at = runtime.now(),
                () = runtime.sleep_until(renew_at), if has_capacity => {
                    // A cursor's timestamp advances only when its watch reads the log. A successor
                    // that started or flushed after that time would report a needless gap.
                    let Some(cursor) = feed.watch.cursor().cloned() else { return };
                    feed.watch = self.watch_after(Some(cursor)).await;
                    self.read(machine, &mut feed, None);
                    renew_at = runtime.now() + RENEW_INTERVAL;
                }
                () = stopped(self.stop).then(|()| runtime.sleep(DRAIN_QUIET)), if is_idle => return,
            }
        }
    }

    async fn watch_after(&self, cursor: Option<Cursor>) -> Watch {
        let filter = WatchFilter::namespace(&self.rules.namespace);
        self.mesh.watch(cursor.into_iter().fold(filter, WatchFilter::after)).await
    }

    /// Passes `first` and the events that are ready to the machine, as one segment.
    fn read(&self, machine: &mut Machine<Cursor>, feed: &mut Feed, mut first: Option<WatchEvent>) {
        for _ in 0..SEGMENT_EVENTS_MAX {
            let next = || machine.has_capacity().then(|| feed.watch.next().now_or_never())??;
            let Some(event) = first.take().or_else(next) else { break };
            if let WatchEvent::Flushed(flush) = &event {
                // A new watch can repeat the last flush, without its namespaces.
                let mut flush = Flushed::clone(flush);
                flush.namespaces = None;
                if feed.last_flush.replace(flush) == feed.last_flush {
                    continue;
                }
            }
            for change in changes(event, &self.rules.namespace, self.rules.sink.accepts) {
                self.handle(machine, change);
            }
        }
        machine.handle_cursor(feed.watch.cursor().cloned().unwrap_or_default());
    }

    fn handle(&self, machine: &mut Machine<Cursor>, change: Change) {
        if let Some(gap) = machine.handle_change(change) {
            self.monitor.record_gap(&gap, self.rules.on_gap);
        }
    }
}

async fn attempt(
    runtime: &Runtime,
    sink: &mut DynSink,
    batch: &Batch,
    receipt: &mut Receipt,
) -> Result<(), BrokerError> {
    let limit = if matches!(batch, Batch::Prefix(_)) { PREFIX_TIMEOUT } else { ATTEMPT_TIMEOUT };
    match runtime
        .timeout(limit, AssertUnwindSafe(sink.deliver(batch, receipt)).catch_unwind())
        .await
    {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(BrokerError::unavailable("the sink panicked; see this process's stderr")),
        Err(_) => Err(BrokerError::unavailable(format_args!("no result within {limit:?}"))),
    }
}
