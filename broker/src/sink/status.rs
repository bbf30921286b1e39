//! The status of a runner, and the findings and log events that follow from it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft::runtime::Runtime;
use weft::{Finding, Severity};

use super::change::Gap;
use super::machine::{OnGap, Outcome};
use crate::BrokerError;

/// How long a finding about a past event stays. This is long enough for an alert to fire.
const FINDING_RETENTION: Duration = Duration::from_secs(3_600);
/// The minimum interval between two log events with one code.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The length to which keys are cut in messages.
const SHOWN_KEY_BYTES_MAX: usize = 64;

const FAILING: &str = "sink_failing";
const NOT_SAVED: &str = "sink_state_not_saved";
const STOPPED: &str = "sink_stopped";

/// The state of a sink on one peer. The counters cover this [`SinkRunner`](super::SinkRunner) only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SinkStatus {
    /// The name of the sink.
    pub name: String,
    /// The namespace that it forwards.
    pub namespace: String,
    /// The target's address, without secrets.
    pub target: String,
    /// Whether this peer is delivering, rather than starting, standing by or stopped.
    pub active: bool,
    /// The candidate that this peer considers elected, once it has become a candidate itself.
    pub elected: Option<String>,
    /// Whether this peer is active and its last attempt failed.
    pub failing: bool,
    /// The keys, prefixes and events that the target has applied, not counting second deletes.
    pub delivered: u64,
    /// The items that were read from the watch and await a first or second delivery.
    pub pending: u64,
    /// The attempts that failed and were retried.
    pub failures: u64,
    /// The items that the target permanently refused.
    pub refused: u64,
    /// The changes whose keys were unknown. A start without a saved cursor is not counted.
    pub gaps: u64,
    /// The cursors that this peer has saved.
    pub checkpoints: u64,
    /// The last error, which stays after the target has recovered.
    pub last_error: Option<String>,
    /// The last refused item, and the reason.
    pub last_refusal: Option<String>,
    /// The cause of the last gap.
    pub last_gap: Option<String>,
}

/// Collects the reports of the runner's thread for the handles.
#[derive(Debug)]
pub(super) struct Monitor(Mutex<State>, Runtime);

#[derive(Debug, Default)]
struct State {
    status: SinkStatus,
    /// The findings by code, each with the time at which it expires.
    findings: BTreeMap<&'static str, (Finding, Option<Instant>)>,
    logged_at: BTreeMap<&'static str, Instant>,
    #[cfg(test)]
    gaps: Vec<String>,
}

impl Monitor {
    pub(super) fn new(name: String, namespace: String, target: String, runtime: Runtime) -> Self {
        let status = SinkStatus { name, namespace, target, ..SinkStatus::default() };
        Self(Mutex::new(State { status, ..State::default() }), runtime)
    }

    pub(super) fn status(&self) -> SinkStatus {
        self.state().status.clone()
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        let (state, now) = (self.state(), self.1.now());
        let current = state.findings.values().filter(|(_, end)| end.is_none_or(|end| now < end));
        current.map(|(finding, _)| finding.clone()).collect()
    }

    pub(super) fn set_elected(&self, elected: Option<String>) {
        self.state().status.elected = elected;
    }

    pub(super) fn set_pending(&self, items: usize) {
        self.state().status.pending = items as u64;
    }

    pub(super) fn set_active(&self, active: bool) {
        let mut state = self.state();
        state.findings.remove(FAILING);
        let status = &mut state.status;
        (status.active, status.failing, status.pending) = (active, false, 0);
        let sink = status.name.clone();
        drop(state);
        tracing::info!(sink, "{} delivering", if active { "started" } else { "stopped" });
    }

    pub(super) fn record_attempt(&self, outcome: &Outcome, error: Option<&BrokerError>) {
        let refusal = outcome.refused.first().map(|(item, reason)| {
            let shown = &item.name()[..item.name().len().min(SHOWN_KEY_BYTES_MAX)];
            format!("\"{}\": {reason}", shown.escape_ascii())
        });
        let mut state = self.state();
        let status = &mut state.status;
        status.delivered += outcome.delivered;
        status.refused += outcome.refused.len() as u64;
        status.last_refusal = refusal.clone().or_else(|| status.last_refusal.take());
        status.failing = error.is_some();
        match error {
            Some(error) => {
                status.failures += 1;
                status.last_error = Some(error.to_string());
            }
            None => drop(state.findings.remove(FAILING)),
        }
        drop(state);
        if let Some(refusal) = refusal {
            let remedy = "remove the entry by hand, and use keys that the target accepts";
            let problem = format!("the target refused {refusal}");
            self.report("sink_refused", Severity::Warning, &problem, remedy, true);
        }
        if let Some(error) = error.map(BrokerError::to_string) {
            let fallback = (&*error, "check that the target is running and reachable");
            let (cause, remedy) = error.split_once("; ").unwrap_or(fallback);
            let problem = format!("cannot deliver: {cause}");
            self.report(FAILING, Severity::Warning, &problem, remedy, false);
        }
    }

    /// Returns the gaps that were recorded since the last call.
    #[cfg(test)]
    pub(super) fn take_gaps(&self) -> Vec<String> {
        std::mem::take(&mut self.state().gaps)
    }

    pub(super) fn record_gap(&self, gap: &Gap, on_gap: OnGap) {
        #[cfg(test)]
        self.state().gaps.push(gap.to_string());
        let (code, severity) = if *gap == Gap::NoCursor {
            ("sink_no_cursor", Severity::Info)
        } else {
            let status = &mut self.state().status;
            (status.gaps, status.last_gap) = (status.gaps + 1, Some(gap.to_string()));
            ("sink_gap", Severity::Warning)
        };
        match on_gap {
            OnGap::Alert => self.report(code, severity, &gap.to_string(), gap.remedy(), true),
            OnGap::Clear => self.log(code, severity, &format!("clearing the prefix: {gap}")),
        }
    }

    /// Records the result of a write to the shared state.
    pub(super) fn record_write(&self, result: Result<(), String>, is_cursor: bool) {
        let Err(error) = result else {
            let mut state = self.state();
            state.status.checkpoints += u64::from(is_cursor);
            state.findings.remove(NOT_SAVED);
            return;
        };
        let problem = format!("cannot save its state: {error}");
        self.report(NOT_SAVED, Severity::Warning, &problem, "check this peer's status", false);
    }

    /// Records that the runner has ended without being asked to.
    pub(super) fn record_failure(&self, cause: &str) {
        self.state().status.last_error = Some(cause.to_owned());
        let problem = format!("stopped: {cause}");
        self.report(STOPPED, Severity::Warning, &problem, "restart this peer", false);
    }

    fn report(
        &self,
        code: &'static str,
        severity: Severity,
        problem: &str,
        remedy: &str,
        expires: bool,
    ) {
        let mut state = self.state();
        let message = format!("sink {}: {problem}", state.status.name);
        let end = expires.then(|| self.1.now() + FINDING_RETENTION);
        state.findings.insert(code, (Finding::new(code, severity, message, remedy), end));
        drop(state);
        self.log(code, severity, &format!("{problem}; {remedy}"));
    }

    fn log(&self, code: &'static str, severity: Severity, text: &str) {
        let mut state = self.state();
        if state.logged_at.get(code).is_some_and(|at| self.1.since(*at) < LOG_INTERVAL) {
            return;
        }
        state.logged_at.insert(code, self.1.now());
        let sink = state.status.name.clone();
        drop(state);
        match severity {
            Severity::Info => tracing::info!(sink, code, "{text}"),
            _ => tracing::warn!(sink, code, "{text}"),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
