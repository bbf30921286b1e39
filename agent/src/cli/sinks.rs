//! Runs the agent's sinks, and adds their state to its status and diagnostics.

use futures_util::future::join_all;
use tracing::info;
use weft::inspect::{Annotation, RoleSummary};
use weft_broker::sink::{SinkBuilder, SinkRunner};

use super::exit::{AGENT, Failure};
use crate::http::Admin;
use crate::http::types::SinkStatus;

/// The running sinks of an agent.
pub(super) struct Sinks {
    runners: Vec<SinkRunner>,
    _annotation: Annotation,
}

impl Sinks {
    /// Starts each sink as a candidate, without waiting for its target.
    pub(super) async fn start(
        builders: Vec<SinkBuilder>,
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
        let (for_status, for_summary) = (runners.clone(), runners.clone());
        admin.set_sinks(move || for_status.iter().map(status).collect());
        let _annotation = admin.mesh().inspector().annotate(move |summary| {
            for runner in &for_summary {
                summary.findings.extend(runner.findings());
                summary.roles.push(role(&status(runner)));
            }
        });
        Ok(Self { runners, _annotation })
    }

    /// Delivers the pending changes, saves the cursors and hands over to the other candidates.
    pub(super) async fn stop(&self) {
        join_all(self.runners.iter().map(SinkRunner::stop)).await;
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
        failures: status.failures,
        refused: status.refused,
        gaps: status.gaps,
        last_error: status.last_error,
        last_refusal: status.last_refusal,
        last_gap: status.last_gap,
    }
}

fn role(sink: &SinkStatus) -> RoleSummary {
    let figures = [("delivered", sink.delivered), ("pending", sink.pending), ("gaps", sink.gaps)];
    RoleSummary::new(&format!("sink {}", sink.name), sink.state(), &figures)
}
