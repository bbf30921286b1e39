//! Remembers the sinks of a mesh on a peer that need not run any, to report those that have stopped.
//!
//! The roster is one more replica of the shared state, which therefore outlives the candidates. It
//! opens the replica only while that namespace's keys are requested, so that a mesh without sinks
//! has none. Such a request reaches every peer, including those that join later.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft::status::code;
use weft::{Finding, Mesh, Raw, Replicated, Severity};

use super::builder::SinkRunner;
use super::shared::{STATE_NAMESPACE, WRITE_TIMEOUT, announce, is_registered, owner};
use crate::BrokerError;

/// Each check scans the shared state, as a candidate does at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Well within the limits of one batch of a replicated namespace.
const DELETE_KEYS_MAX: usize = 1_000;

/// The name and namespace of a sink.
type SinkId = (String, String);

/// The sinks that other peers run or have run. For the agent; not a stable API.
#[derive(Debug)]
pub struct SinkRoster {
    mesh: Mesh,
    /// The sinks of this peer, which report on themselves.
    own: Vec<SinkId>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    replica: Option<Replicated<Vec<u8>>>,
    /// Whether each sink had a live candidate at the last check.
    sinks: BTreeMap<SinkId, bool>,
}

impl SinkRoster {
    /// Creates a roster of all sinks but those of `runners`.
    #[must_use]
    pub fn new(mesh: &Mesh, runners: &[SinkRunner]) -> Self {
        let own =
            runners.iter().map(SinkRunner::status).map(|it| (it.name, it.namespace)).collect();
        Self { mesh: mesh.clone(), own, state: Mutex::default() }
    }

    /// Keeps the roster current until the peer leaves.
    pub async fn run(&self) {
        let (mesh, mut announcement) = (&self.mesh, None);
        mesh.ready().await;
        while mesh.is_running() {
            let mut replica = self.state().replica.clone();
            if !mesh.status().requested_keys.iter().any(|name| name == STATE_NAMESPACE) {
                replica = None;
            } else if replica.is_none() {
                // The candidates report a namespace that cannot be opened.
                replica = mesh.replicated(STATE_NAMESPACE, Raw).open().await.ok();
            }
            self.state().replica = replica;
            self.check();
            let is_empty = self.state().sinks.is_empty();
            announcement = if is_empty { None } else { announcement.or_else(|| announce(mesh)) };
            mesh.runtime().sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the name and namespace of each sink that has no live candidate, in order.
    #[must_use]
    pub fn stopped(&self) -> Vec<(String, String)> {
        self.state().sinks.iter().filter(|(_, runs)| !**runs).map(|(id, _)| id.clone()).collect()
    }

    /// Returns a finding for each of them.
    #[must_use]
    pub fn findings(&self) -> Vec<Finding> {
        self.stopped().iter().map(finding).collect()
    }

    /// Deletes the shared state of the stopped sinks with this name, and returns their number.
    ///
    /// # Errors
    ///
    /// Returns an error if a write fails. Part of the state may be gone, and the call can be repeated.
    pub async fn retire(&self, name: &str) -> Result<usize, BrokerError> {
        self.check();
        let (mut retired, replica) = (self.stopped(), self.state().replica.clone());
        retired.retain(|(other, _)| other == name);
        let Some(replica) = replica else { return Ok(0) };
        let mut keys = Vec::from_iter(replica.scan("").map(|(key, _)| key));
        keys.retain(|key| owner(key).is_some_and(|id| retired.contains(&id)));
        // The target goes last, so that the sink stays listed after a failure.
        keys.sort();
        for keys in keys.chunks(DELETE_KEYS_MAX) {
            let deleted =
                self.mesh.runtime().timeout(WRITE_TIMEOUT, replica.delete_many(keys)).await;
            let deleted =
                deleted.map_err(|_| BrokerError::unavailable("the publish queue is full"))?;
            deleted.map_err(BrokerError::unavailable)?;
        }
        self.check();
        Ok(retired.len())
    }

    fn check(&self) {
        let Some(replica) = self.state().replica.clone() else { return };
        let (mut members, mut sinks) = (self.mesh.members(), BTreeMap::new());
        members.retain(|member| member.state.is_live());
        // A candidate writes these entries only after it has registered.
        let entries = replica.scan("cursor ").chain(replica.scan("target "));
        for id in entries.filter_map(|(key, _)| owner(&key)).filter(|id| !self.own.contains(id)) {
            sinks.entry(id).or_insert_with_key(|(name, namespace)| {
                members.iter().any(|member| is_registered(&replica, name, namespace, member))
            });
        }
        let before = std::mem::replace(&mut self.state().sinks, sinks.clone());
        for (id, runs) in sinks.iter().filter(|(id, runs)| before.get(*id) != Some(*runs)) {
            if *runs {
                tracing::info!(sink = id.0, "monitoring a sink that other peers run");
            } else {
                let Finding { code, message, remedy, .. } = finding(id);
                tracing::warn!(sink = id.0, code, "{message}; {remedy}");
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn finding((name, namespace): &SinkId) -> Finding {
    Finding::new(
        code::SINK_NO_CANDIDATE,
        Severity::Warning,
        format!("sink {name}: no peer runs it, so its target misses the changes of {namespace}"),
        format!("start one of its candidates, or retire it with `weft sink dismiss {name}`"),
    )
}
