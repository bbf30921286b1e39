//! The life of a runner: restores its state, runs its tasks, and hands over when it stops.
//!
//! Every candidate delivers its own backlog. The election decides only which one adds to it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};
use weft::replicated::ReplicatedError;
use weft::{Cursor, Mesh};

use super::bugs::Bug;
use super::change::{Change, Gap};
use super::election::{Candidacy, ELECTION_INTERVAL};
use super::keeper::Keeper;
use super::shared::{SharedState, announce};
use super::status::Monitor;
use super::target::DynSink;
use super::{feed, workers};

/// How long a runner that was asked to stop keeps delivering.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// It stops earlier if it has had nothing to do for this long. That includes an election, in case
/// its predecessor has just left it a backlog.
const DRAIN_QUIET: Duration = Duration::from_millis(250);
const _: () = assert!(DRAIN_QUIET.as_millis() > ELECTION_INTERVAL.as_millis());
/// Bounds the last save. Without it, a successor starts from an earlier cursor.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

/// Everything that the runner's thread owns.
pub(super) struct Driver {
    pub(super) mesh: Mesh,
    pub(super) sink: DynSink,
    pub(super) monitor: Arc<Monitor>,
    pub(super) key_request: weft::invalidation::KeyRequest,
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
        let Self { mesh, sink, monitor, key_request: _key_request, stop } = self;
        let (mesh, monitor, runtime) = (&mesh, &*monitor, mesh.runtime());
        let _announcement = announce(mesh);
        let shared = &tokio::select! {
            biased;
            () = mesh.closed() => return Ok(()),
            () = stopped(&stop) => return Ok(()),
            shared = mesh.ready().then(|_| SharedState::open(mesh, monitor)) => shared?,
        };
        let mut keeper = Keeper::restore(mesh, monitor, shared);
        let (mut candidacy, has_gap) =
            (Candidacy::new(mesh, monitor, shared), keeper.was_interrupted);
        let campaign = async {
            loop {
                candidacy.campaign_until(true, || ()).await;
                monitor.set_active(true);
                let renew = &Notify::new();
                tokio::select! {
                    biased;
                    () = candidacy.campaign_until(false, || renew.notify_one()) => {}
                    () = lead(mesh, monitor, shared, has_gap, renew) => return,
                }
                monitor.set_active(false);
            }
        };
        tokio::select! {
            biased;
            () = mesh.closed() => {}
            _ = stopped(&stop).then(|()| runtime.timeout(DRAIN_TIMEOUT, drained(monitor))) => {}
            () = keeper.run() => {}
            () = campaign => {}
            () = workers::run(monitor, sink) => {}
        }
        let is_in_file = keeper.save_file();
        if mesh.is_running() {
            let _ = runtime.timeout(HANDOVER_TIMEOUT, keeper.save_shared()).await;
            candidacy.withdraw().await;
            if monitor.backlog.with(|machine, _| machine.items().next().is_some()) {
                // The successor may be stopping too, with its withdrawal on the way.
                runtime.sleep(ELECTION_INTERVAL).await;
            }
        }
        monitor.record_exit(is_in_file, candidacy.has_successor());
        Ok(())
    }
}

/// Continues from the saved cursor, until the peer leaves. `has_gap` tells whether the loss of the
/// shared state has been reported.
async fn lead(
    mesh: &Mesh,
    monitor: &Monitor,
    shared: &SharedState<'_>,
    has_gap: bool,
    renew: &Notify,
) {
    let Some(saved) = shared.cursor().await else { return };
    // Without a cursor, starting at the present would skip the records of the time when no
    // candidate ran. The default cursor replays them, or reports them as missed.
    let cursor = saved.map(Some).unwrap_or_else(|gap| {
        if !(has_gap && gap == Gap::NoCursor) {
            monitor.add(Duration::ZERO, Change::Gap(gap));
        }
        (!Bug::StartsAtHeadWithoutCursor.is(monitor.rules.bug)).then(Cursor::default)
    });
    if let Some(server) = shared.get("server") {
        monitor.backlog.update(|machine, now| machine.recent.push_unlisted(now, server));
    }
    feed::run(mesh, monitor, cursor, renew).await;
}

/// Waits until nothing is pending and no change has arrived for a moment.
async fn drained(Monitor { backlog, runtime, .. }: &Monitor) {
    let changes = || backlog.with(|machine, _| machine.progress.issued);
    loop {
        backlog.wait_until(|machine| machine.pending() == 0).await;
        let before = changes();
        runtime.sleep(DRAIN_QUIET).await;
        if changes() == before {
            return;
        }
    }
}
