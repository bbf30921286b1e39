//! The agent's shutdown: stops the Redis-protocol server and the sinks, saves snapshots, leaves the
//! mesh and reports data that was not saved.

use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use tracing::{error, info, warn};
use weft::Mesh;
use weft::mesh::LeaveReport;
use weft_resp::Server;

use super::exit::{self, AGENT, Failure, INTERRUPTED};
use super::notify::{is_managed, notify};
use super::signals::Signals;
use crate::http::Namespaces;
use crate::http::types::{LeaveResponse, SCHEMA};

/// The Redis-protocol server takes up to four seconds to wait for its consumers and hand leadership
/// over. Sinks deliver for up to two of the same seconds.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(4_250);
/// How long the handover and saving together may delay the leave.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the save before the leave waits for whole values. Another follows the leave.
const CHECKPOINT_WAIT: Duration = Duration::from_millis(500);
/// The mesh takes up to a second to hand the Raft leadership over, waits two seconds for another
/// peer to confirm its last records, then announces its departure.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(3_250);
/// The whole shutdown ends before the SIGKILL that systemd and Docker send after ten seconds.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(9);

/// Why the agent stops.
pub(super) enum Stop {
    /// It received the signal of this name.
    Signal(&'static str),
    /// A client of the admin interface asked it to leave.
    Request,
    /// It cannot continue, for this reason.
    Failed(String),
}

/// The result of a shutdown.
pub(super) struct Outcome {
    /// A success only if every snapshot file is up to date, and no peer may have missed a record.
    result: Result<ExitCode, Failure>,
    departure: Departure,
    was_requested: bool,
}

impl Outcome {
    /// Returns the result of the process.
    ///
    /// systemd would undo a requested leave that fails, by restarting the agent. The failure then
    /// goes only to the log and to the client.
    pub(super) fn into_exit(self) -> Result<ExitCode, Failure> {
        if !(self.was_requested && is_managed()) {
            return self.result;
        }
        if let Err(failure) = self.result {
            error!("{}", failure.message);
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the response for `weft leave`.
    pub(super) fn response(&self, mesh: &Mesh) -> LeaveResponse {
        let failure = self.result.as_ref().err().map(|failure| failure.message.clone());
        let interruption = (self.departure == Departure::Interrupted)
            .then(|| "a signal interrupted the agent's shutdown".to_owned());
        LeaveResponse {
            schema: SCHEMA,
            name: mesh.name().to_owned(),
            delivered: self.departure == Departure::Delivered,
            problem: failure.or(interruption),
        }
    }
}

/// How the peer left the mesh.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Departure {
    /// Another peer confirmed all of its records, or it had published none.
    Delivered,
    Unconfirmed,
    /// Its last records are unconfirmed, although there are peers that may need them.
    Undelivered,
    /// A signal cut the shutdown short.
    Interrupted,
}

/// Stops the agent.
pub(super) async fn shut_down(
    stop: Stop,
    mesh: &Mesh,
    server: Option<&Server>,
    stop_sinks: impl Future<Output = Vec<String>>,
    namespaces: &Namespaces,
    signals: &mut Signals,
) -> Outcome {
    let mut problems = Vec::new();
    let was_requested = matches!(stop, Stop::Request);
    match stop {
        Stop::Signal(signal) => info!(signal, "leaving"),
        Stop::Request => info!("leaving at the request of a client"),
        Stop::Failed(problem) => problems.push(problem),
    }
    notify("STOPPING=1");
    let started_at = Instant::now();
    // The server goes first, so that the snapshots contain every write that it has acknowledged.
    let stop_server = async {
        if let Some(server) = server
            && timeout(HANDOVER_TIMEOUT, server.leave()).await.is_err()
        {
            warn!("the Redis-protocol server did not stop in time; its latest writes may be lost");
        }
    };
    match tokio::join!(stop_server, timeout(HANDOVER_TIMEOUT, stop_sinks)).1 {
        Ok(abandoned) => problems.extend(abandoned),
        Err(_) => warn!("a sink did not stop in time; its successor repeats the latest deliveries"),
    }
    let departure = if mesh.is_running() {
        save_and_leave(mesh, namespaces, signals, started_at).await
    } else {
        Departure::Unconfirmed
    };
    // A leave that a signal or a timeout has cut short must not delay the exit.
    Mesh::skip_leave_at_exit();
    let is_interrupted = departure == Departure::Interrupted;
    if let Some(unsaved) = namespaces.unsaved(&problems) {
        error!(unsaved, "exiting with unsaved replicated data");
        problems.push(format!(
            "exiting with unsaved data in {unsaved}; changes since the last snapshot are lost \
             unless another replica has them"
        ));
    }
    if departure == Departure::Undelivered {
        problems.push(
            "exiting with records that no peer has confirmed; repeat the last writes and \
             invalidations if other peers are running"
                .to_owned(),
        );
    }
    let code = if is_interrupted { INTERRUPTED } else { AGENT };
    let result = match (problems.is_empty(), is_interrupted) {
        (true, false) => Ok(ExitCode::SUCCESS),
        (true, true) => Ok(exit::code(code)),
        (false, _) => Err(Failure::new(code, problems.join("; "))),
    };
    Outcome { result, departure, was_requested }
}

async fn save_and_leave(
    mesh: &Mesh,
    namespaces: &Namespaces,
    signals: &mut Signals,
    started_at: Instant,
) -> Departure {
    let deadline = started_at + SHUTDOWN_TIMEOUT;
    let mut save = pin!(async {
        namespaces.stop_writes().await;
        namespaces.save(CHECKPOINT_WAIT).await;
    });
    // A signal does not interrupt this wait, so that pressing Ctrl-C twice loses no values.
    let is_slow = timeout_at(started_at + SAVE_TIMEOUT, &mut save).await.is_err();
    let finish = async {
        // A failed event loop may have left the values inconsistent, so they are not saved.
        if !mesh.is_running() {
            return Departure::Unconfirmed;
        }
        let report = timeout(LEAVE_TIMEOUT, mesh.leave()).await.ok();
        let departure = classify(mesh, report);
        let save_rest = async {
            if is_slow {
                save.await;
            }
            // Other peers' writes kept arriving until the leave was complete.
            namespaces.save(Duration::MAX).await;
        };
        // After a timeout, `Namespaces::unsaved` names the namespaces that remain.
        let _ = timeout_at(deadline, save_rest).await;
        departure
    };
    tokio::select! {
        biased;
        signal = signals.wait_for_shutdown() => {
            warn!(signal, "second signal received; exiting immediately");
            Departure::Interrupted
        }
        departure = finish => departure,
    }
}

/// Logs the outcome of the leave, which has no report if it timed out.
fn classify(mesh: &Mesh, report: Option<LeaveReport>) -> Departure {
    match report {
        Some(report)
            if !report.undelivered && (report.confirmed || mesh.metrics().records_issued == 0) =>
        {
            info!(confirmed = report.confirmed, waited = ?report.waited, "left");
            Departure::Delivered
        }
        outcome => {
            warn!("left, but no peer confirmed the last records; undelivered ones are lost");
            let is_alone = outcome.is_some_and(|report| !report.undelivered || report.was_last);
            if is_alone { Departure::Unconfirmed } else { Departure::Undelivered }
        }
    }
}
