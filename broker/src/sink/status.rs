//! The status of a runner, and the findings and log events that follow from it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use weft::runtime::Runtime;
use weft::status::{Finding, Severity, code};

use super::backlog::Backlog;
use super::change::{Change, Gap};
use super::machine::Outcome;
use super::rules::{OnGap, Rules};

/// How long an informational finding about a past event stays.
const FINDING_RETENTION: Duration = Duration::from_secs(3_600);
/// The minimum interval between two log events with one code.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The same for a condition that lasts.
const CONDITION_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A lag beyond this is a finding. A failover with its failure detection takes less.
const LAG_MAX: Duration = Duration::from_secs(30);

/// The findings about changes that will never be delivered. All candidates share them, until one
/// dismisses them.
pub(super) const LOSSES: [&str; 2] = [code::SINK_GAP, code::SINK_REFUSED];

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
    /// Whether the target accepted nothing in this peer's last attempt. Keys that it denies by name
    /// count only from the third in a row.
    pub failing: bool,
    /// The keys, prefixes and events that the target has applied, not counting second deletes.
    pub delivered: u64,
    /// The items that await a first or second delivery, apart from those that are set aside.
    pub pending: u64,
    /// How long the oldest of them has been due, in milliseconds.
    pub lag_ms: u64,
    /// The keys and prefixes that are [set aside](super::SinkRunner::set_aside), by any candidate.
    pub set_aside: u64,
    /// Whether any candidate has reported a gap or a refusal that was not dismissed.
    pub incomplete: bool,
    /// After the runner has stopped, the items that it left to neither a file nor another candidate.
    pub abandoned: u64,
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
pub(super) struct Monitor {
    pub(super) name: String,
    pub(super) rules: Rules,
    pub(super) backlog: Backlog,
    pub(super) runtime: Runtime,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    status: SinkStatus,
    /// The findings by code, each with the time at which it expires.
    findings: BTreeMap<&'static str, (Finding, Option<Instant>)>,
    /// The [`LOSSES`] that were reported or dismissed here since they were last saved.
    unsaved: std::collections::BTreeSet<&'static str>,
    logged_at: BTreeMap<String, Instant>,
    #[cfg(test)]
    gaps: Vec<String>,
}

impl Monitor {
    pub(super) fn new(name: String, rules: Rules, runtime: Runtime) -> Self {
        let (namespace, target) = (rules.namespace.clone(), rules.sink.target.clone());
        let status = SinkStatus { name: name.clone(), namespace, target, ..SinkStatus::default() };
        let backlog = Backlog::new(rules.clone(), runtime.clone());
        Self {
            name,
            rules,
            backlog,
            runtime,
            state: Mutex::new(State { status, ..State::default() }),
        }
    }

    pub(super) fn status(&self) -> SinkStatus {
        let status = self.state().status.clone();
        let incomplete = self.reports().iter().any(|finding| LOSSES.contains(&&*finding.code));
        self.backlog.with(|machine, now| SinkStatus {
            failing: machine.failure().is_some(),
            pending: machine.pending() as u64,
            lag_ms: u64::try_from(machine.lag(now).as_millis()).unwrap_or(u64::MAX),
            set_aside: machine.set_aside.failing().count() as u64,
            incomplete,
            ..status
        })
    }

    pub(super) fn findings(&self) -> Vec<Finding> {
        [self.conditions(), self.reports()].concat()
    }

    /// Returns the findings about past events.
    fn reports(&self) -> Vec<Finding> {
        let (state, now) = (self.state(), self.runtime.now());
        let current = state.findings.values().filter(|(_, end)| end.is_none_or(|end| now < end));
        current.map(|(finding, _)| finding.clone()).collect()
    }

    /// Returns the findings about the backlog.
    fn conditions(&self) -> Vec<Finding> {
        let (name, mut findings) = (&self.name, Vec::new());
        let mut warn = |code, problem: String, remedy: &str| {
            findings.push(Finding::new(
                code,
                Severity::Warning,
                format!("sink {name}: {problem}"),
                remedy,
            ));
        };
        self.backlog.with(|machine, now| {
            if let Some((error, item)) = machine.failure() {
                let (error, item) = (error.to_string(), item.as_ref().map(|it| format!(" {it}")));
                let fallback = (&*error, "check that the target is running and reachable");
                let (cause, remedy) = error.split_once("; ").unwrap_or(fallback);
                warn(
                    code::SINK_FAILING,
                    format!("cannot deliver{}: {cause}", item.unwrap_or_default()),
                    remedy,
                );
            }
            let (lag, count) = (machine.lag(now), machine.pending());
            if lag > LAG_MAX || !machine.has_capacity() {
                let rest = if machine.has_capacity() { "" } else { ", and the backlog is full" };
                let problem = format!("{} s behind with {count} pending{rest}", lag.as_secs());
                warn(
                    code::SINK_LAGGING,
                    problem,
                    "restore the target, or let it take more requests",
                );
            }
            if let Some((item, reason)) = machine.set_aside.failing().next() {
                let count = machine.set_aside.failing().count();
                let cause = reason.split("; ").next().unwrap_or_default();
                let remedy =
                    format!("run `weft sink list {name}`, and fix the target or skip the keys");
                warn(
                    code::SINK_SET_ASIDE,
                    format!("{count} set aside, such as {item}: {cause}"),
                    &remedy,
                );
            }
        });
        findings
    }

    pub(super) fn log_conditions(&self) {
        for Finding { code, severity, message, remedy, .. } in self.conditions() {
            self.log(&code, severity, &format!("{message}; {remedy}"), CONDITION_LOG_INTERVAL);
        }
    }

    pub(super) fn set_elected(&self, elected: Option<String>) {
        self.state().status.elected = elected;
    }

    pub(super) fn set_active(&self, active: bool) {
        self.backlog.update(|machine, _| {
            machine.set_aside.set_active(active);
            machine.progress.abandon();
        });
        if std::mem::replace(&mut self.state().status.active, active) != active {
            tracing::info!(
                sink = self.name,
                "{} delivering",
                if active { "started" } else { "stopped" }
            );
        }
    }

    /// Adds a change of this age to the backlog, and reports it if it is a gap.
    pub(super) fn add(&self, age: Duration, change: Change) {
        let gap = self.backlog.update(|it, now| it.handle_change(now.saturating_sub(age), change));
        gap.iter().for_each(|gap| self.record_gap(gap));
    }

    pub(super) fn record_attempt(&self, outcome: &Outcome) {
        let refusal = outcome.refused.first().map(|(item, reason)| format!("{item}: {reason}"));
        if let Some(refusal) = &refusal {
            let remedy = "remove the entry by hand, and use keys that the target accepts";
            let problem = format!("the target refused {refusal}");
            self.report(code::SINK_REFUSED, Severity::Warning, &problem, remedy, true);
        }
        let status = &mut self.state().status;
        status.delivered += outcome.delivered;
        status.refused += outcome.refused.len() as u64;
        status.last_refusal = refusal.or_else(|| status.last_refusal.take());
        if let Some((error, _)) = &outcome.error {
            (status.failures, status.last_error) = (status.failures + 1, Some(error.to_string()));
        }
    }

    /// Adopts the `saved` copy of one of the [`LOSSES`], unless it lacks a change that was made here.
    /// Returns the finding that should be saved.
    pub(super) fn merge_loss(
        &self,
        code: &'static str,
        saved: Option<&Finding>,
    ) -> Option<Finding> {
        let mut state = self.state();
        let local = state.findings.remove(code).map(|(finding, _)| finding);
        if local.as_ref() == saved {
            state.unsaved.remove(code);
        }
        let merged = if state.unsaved.contains(code) { local } else { saved.cloned() };
        state.findings.extend(merged.clone().map(|finding| (code, (finding, None))));
        merged
    }

    /// Returns the number of findings that it has ended.
    pub(super) fn dismiss_losses(&self) -> usize {
        let mut state = self.state();
        let ended =
            Vec::from_iter(LOSSES.into_iter().filter(|code| state.findings.remove(code).is_some()));
        state.unsaved.extend(&ended);
        ended.len()
    }

    /// Returns the gaps that were recorded since the last call.
    #[cfg(test)]
    pub(super) fn take_gaps(&self) -> Vec<String> {
        std::mem::take(&mut self.state().gaps)
    }

    fn record_gap(&self, gap: &Gap) {
        #[cfg(test)]
        self.state().gaps.push(gap.to_string());
        let (code, severity) = if *gap == Gap::NoCursor {
            (code::SINK_NO_CURSOR, Severity::Info)
        } else if matches!(gap, Gap::FirstLink(_)) {
            (code::SINK_REGION_LINKED, Severity::Info)
        } else {
            let status = &mut self.state().status;
            (status.gaps, status.last_gap) = (status.gaps + 1, Some(gap.to_string()));
            (code::SINK_GAP, Severity::Warning)
        };
        match self.rules.on_gap {
            OnGap::Alert => self.report(code, severity, &gap.to_string(), gap.remedy(), true),
            OnGap::Clear => {
                self.log(code, severity, &format!("clearing the prefix: {gap}"), LOG_INTERVAL)
            }
        }
    }

    /// Records the result of a write to the shared state.
    pub(super) fn record_write(&self, result: &Result<(), String>) {
        let Err(error) = result else {
            return drop(self.state().findings.remove(code::SINK_STATE_NOT_SAVED));
        };
        let problem = format!("cannot save its state: {error}");
        self.report(
            code::SINK_STATE_NOT_SAVED,
            Severity::Warning,
            &problem,
            "check this peer's status",
            false,
        );
    }

    /// Records the elected candidate's target, if it is not this one's.
    pub(super) fn record_other_target(&self, other: Option<String>) {
        let Some(other) = other else {
            return drop(self.state().findings.remove(code::SINK_TARGETS_DIFFER));
        };
        let problem = format!("changes go to {other}, and not to this candidate's target");
        let remedy =
            "give the candidates the same URL and prefix, or each target its own sink name";
        self.report(code::SINK_TARGETS_DIFFER, Severity::Warning, &problem, remedy, false);
    }

    pub(super) fn record_checkpoint(&self) {
        self.state().status.checkpoints += 1;
    }

    /// Records the result of writing the backlog to its file.
    pub(super) fn record_file(&self, result: Result<(), String>) {
        let Err(error) = result else {
            return drop(self.state().findings.remove(code::SINK_BACKLOG_NOT_SAVED));
        };
        let (problem, remedy) =
            (format!("cannot write {error}"), "check the disk and the directory's permissions");
        self.report(code::SINK_BACKLOG_NOT_SAVED, Severity::Warning, &problem, remedy, false);
    }

    /// Reports the work that a stopping runner leaves undone.
    pub(super) fn record_exit(&self, is_in_file: bool, has_successor: bool) {
        let (queued, set_aside) =
            self.backlog.with(|it, _| (it.queued(), it.set_aside.failing().count()));
        let (severity, fate, remedy) = match (has_successor, is_in_file) {
            _ if queued + set_aside == 0 => return,
            (true, _) => (Severity::Info, "another candidate takes over", "keep it running"),
            (_, true) => (Severity::Warning, "are saved", "start this peer again to deliver them"),
            _ => {
                self.state().status.abandoned = (queued + set_aside) as u64;
                (Severity::Warning, "are lost", "clear the target, and give the sink a directory")
            }
        };
        let problem =
            format!("stopped with {} undelivered changes, which {fate}", queued + set_aside);
        self.report(code::SINK_UNDELIVERED, severity, &problem, remedy, false);
    }

    /// Records that the runner has ended without being asked to.
    pub(super) fn record_failure(&self, cause: &str) {
        self.state().status.last_error = Some(cause.to_owned());
        let problem = format!("stopped: {cause}");
        self.report(code::SINK_STOPPED, Severity::Warning, &problem, "restart this peer", false);
    }

    fn report(
        &self,
        code: &'static str,
        severity: Severity,
        problem: &str,
        remedy: &str,
        is_past: bool,
    ) {
        let mut state = self.state();
        let message = format!("sink {}: {problem}", state.status.name);
        let (mut remedy, is_loss) = (remedy.to_owned(), LOSSES.contains(&code));
        if is_loss {
            remedy += &format!("; then run `weft sink dismiss {}`", self.name);
            state.unsaved.insert(code);
        }
        let end = (is_past && !is_loss).then(|| self.runtime.now() + FINDING_RETENTION);
        state.findings.insert(code, (Finding::new(code, severity, message, &remedy), end));
        drop(state);
        self.log(code, severity, &format!("{problem}; {remedy}"), LOG_INTERVAL);
    }

    fn log(&self, code: &str, severity: Severity, text: &str, interval: Duration) {
        let mut state = self.state();
        if state.logged_at.get(code).is_some_and(|at| self.runtime.since(*at) < interval) {
            return;
        }
        state.logged_at.insert(code.to_owned(), self.runtime.now());
        let sink = state.status.name.clone();
        drop(state);
        match severity {
            Severity::Info => tracing::info!(sink, code, "{text}"),
            _ => tracing::warn!(sink, code, "{text}"),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
