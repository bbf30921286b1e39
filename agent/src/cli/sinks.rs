//! Runs the agent's sinks, and adds their state to its status and diagnostics.

use std::path::Path;
use std::sync::Arc;

use futures_util::future::join_all;
use tracing::info;
use weft::inspect::{Annotation, RoleSummary};
use weft_broker::sink::{FailingKey, SinkBuilder, SinkRoster, SinkRunner};

use super::exit::{AGENT, Failure};
use crate::http::types::{SetAsideKey, SinkStatus};
use crate::http::{Admin, RunningSink};

/// The running sinks of an agent.
pub(super) struct Sinks {
    runners: Vec<SinkRunner>,
    _annotation: Annotation,
}

impl Sinks {
    /// Starts each sink as a candidate, without waiting for its target.
    pub(super) async fn start(
        builders: Vec<SinkBuilder>,
        directory: Option<&Path>,
        admin: &mut Admin,
    ) -> Result<Self, Failure> {
        let mut runners = Vec::new();
        for builder in builders {
            let started = builder.start(admin.mesh()).await;
            let runner = started.map_err(|error| Failure::new(AGENT, error.to_string()))?;
            let SinkStatus { name, namespace, target, .. } = status(&runner);
            info!(sink = name, namespace, to = target, "sink started");
            runners.push(runner);
        }
        admin.sinks = runners.iter().map(|runner| Box::new(runner.clone()) as _).collect();
        let roster = Arc::new(SinkRoster::new(admin.mesh(), &runners, directory));
        let running = Arc::clone(admin.sink_roster.insert(Arc::clone(&roster)));
        // The task ends with the mesh.
        tokio::spawn(async move { running.run().await });
        let for_summary = runners.clone();
        let _annotation = admin.mesh().inspector().annotate(move |summary| {
            summary.findings.extend(roster.findings());
            for runner in &for_summary {
                summary.findings.extend(runner.findings());
                summary.roles.push(role(&status(runner)));
            }
        });
        Ok(Self { runners, _annotation })
    }

    /// Delivers the pending changes, saves the cursors and hands over to the other candidates.
    ///
    /// Returns a problem for each sink whose backlog is lost.
    pub(super) async fn stop(&self) -> Vec<String> {
        join_all(self.runners.iter().map(SinkRunner::stop)).await;
        let statuses = self.runners.iter().map(SinkRunner::status).filter(|it| it.abandoned > 0);
        Vec::from_iter(statuses.map(|status| {
            format!(
                "exiting with {} changes that the sink {} has not delivered; clear its target, and \
             use a writable --replicated-dir to keep a backlog",
                status.abandoned, status.name
            )
        }))
    }
}

impl RunningSink for SinkRunner {
    fn status(&self) -> SinkStatus {
        status(self)
    }

    fn set_aside(&self) -> Vec<SetAsideKey> {
        let describe = |FailingKey { key, is_prefix, reason, .. }| SetAsideKey {
            kind: if is_prefix { "prefix" } else { "key" }.to_owned(),
            key: String::from_utf8_lossy(&key).into_owned(),
            key_hex: hex::encode(key),
            reason,
        };
        Self::set_aside(self).into_iter().map(describe).collect()
    }

    fn retry(&self) {
        Self::retry(self);
    }

    fn dismiss(&self) -> usize {
        Self::dismiss(self)
    }

    fn skip(&self, key: &[u8]) -> bool {
        Self::skip(self, key)
    }
}

fn status(runner: &SinkRunner) -> SinkStatus {
    let status = runner.status();
    SinkStatus {
        name: status.name,
        namespace: status.namespace,
        target: status.target,
        active: status.active,
        elected: status.elected,
        failing: status.failing,
        delivered: status.delivered,
        pending: status.pending,
        lag_ms: status.lag_ms,
        set_aside: status.set_aside,
        incomplete: status.incomplete,
        failures: status.failures,
        refused: status.refused,
        gaps: status.gaps,
        last_error: status.last_error,
        last_refusal: status.last_refusal,
        last_gap: status.last_gap,
    }
}

fn role(sink: &SinkStatus) -> RoleSummary {
    let figures = [
        ("delivered", sink.delivered),
        ("pending", sink.pending),
        ("gaps", sink.gaps),
        ("lag_ms", sink.lag_ms),
        ("set_aside", sink.set_aside),
    ];
    RoleSummary::new(&format!("sink {}", sink.name), sink.state(), &figures)
}
