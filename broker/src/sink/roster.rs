//! Remembers the sinks of a mesh on a peer that need not run any, to report those that have stopped.
//!
//! The roster is one more replica of the shared state, which therefore outlives the candidates. It
//! opens the replica only while that namespace's keys are requested, so that a mesh without sinks
//! has none. Such a request reaches every peer, including those that join later. A file carries
//! the list of sinks across a restart of the whole mesh.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use weft::replicated::ReplicatedError;
use weft::status::{Finding, Severity, code};
use weft::{Mesh, Raw, Replicated};

use super::builder::SinkRunner;
use super::roster_file::{Histories, RosterFile};
use super::shared::{
    STATE_NAMESPACE, SinkId, WRITE_TIMEOUT, announce, decode, encode, is_registered, owner,
};
use crate::BrokerError;

/// Each check scans the shared state, as a candidate does at this interval.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Well within the limits of one batch of a replicated namespace.
const DELETE_KEYS_MAX: usize = 1_000;
/// A peer that was down for longer reports a retired sink again.
const RETIREMENT_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// The sinks that other peers run or have run. For the agent; not a stable API.
#[derive(Debug)]
pub struct SinkRoster {
    mesh: Mesh,
    /// The sinks of this peer, which report on themselves.
    own: Vec<SinkId>,
    state: Mutex<State>,
    file: Option<Mutex<RosterFile>>,
}

#[derive(Debug, Default)]
struct State {
    replica: Option<Replicated<Vec<u8>>>,
    /// Whether each sink had a live candidate at the last check.
    sinks: BTreeMap<SinkId, bool>,
}

impl SinkRoster {
    /// Creates a roster of all sinks but those of `runners`, which keeps its file in `directory`.
    #[must_use]
    pub fn new(mesh: &Mesh, runners: &[SinkRunner], directory: Option<&Path>) -> Self {
        let own =
            runners.iter().map(SinkRunner::status).map(|it| (it.name, it.namespace)).collect();
        let file = directory.map(|it| Mutex::new(RosterFile::load(it, mesh.cluster())));
        Self { mesh: mesh.clone(), own, state: Mutex::default(), file }
    }

    /// Keeps the roster current until the peer leaves.
    pub async fn run(&self) {
        let (mesh, mut announcement) = (&self.mesh, None);
        let mut remembered = self.file().map(|file| file.sinks.clone()).unwrap_or_default();
        mesh.ready().await;
        while mesh.is_running() {
            let mut replica = self.state().replica.clone();
            let is_requested = mesh.status().requested_keys.iter().any(|it| it == STATE_NAMESPACE);
            if !is_requested && remembered.is_empty() && announcement.is_none() {
                replica = None;
            } else if replica.is_none() {
                // The candidates report a namespace that cannot be opened.
                replica = mesh.replicated(STATE_NAMESPACE, Raw).open().await.ok();
            }
            if let Some(replica) = &replica
                && self.restore(replica, &remembered).await.is_ok()
            {
                remembered.clear();
            }
            let has_retired = replica.iter().any(|it| it.scan("retired ").next().is_some());
            self.state().replica = replica;
            self.check();
            let is_empty = self.state().sinks.is_empty() && !has_retired;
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
        keys.retain(|key| !key.starts_with(b"retired "));
        for id in &retired {
            let mark = replica.set(key("retired", id), &encode(&()));
            self.write(mark.ttl(RETIREMENT_RETENTION)).await?;
        }
        // The target goes last, so that the sink stays listed after a failure.
        keys.sort();
        for keys in keys.chunks(DELETE_KEYS_MAX) {
            self.write(replica.delete_many(keys)).await?;
        }
        self.check();
        Ok(retired.len())
    }

    /// Lists the remembered sinks whose shared state was lost, unless they have been retired.
    async fn restore(
        &self,
        replica: &Replicated<Vec<u8>>,
        remembered: &Histories,
    ) -> Result<(), BrokerError> {
        let listed = list(replica);
        for (id, history) in remembered {
            let has_survived = listed.get(id).is_some_and(|it| it == history || history.is_empty());
            if !has_survived && !is_retired(replica, id) {
                self.write(replica.set(key("earlier", id), &encode(history))).await?;
            }
        }
        // A peer that started alone may have listed a sink before it learned of the retirement.
        let earlier = Vec::from_iter(replica.scan("earlier ").filter_map(|(key, _)| owner(&key)));
        for id in earlier.into_iter().filter(|id| is_retired(replica, id)) {
            self.write(replica.delete(key("earlier", &id))).await?;
        }
        Ok(())
    }

    async fn write<T>(
        &self,
        write: impl IntoFuture<Output = Result<T, ReplicatedError>>,
    ) -> Result<T, BrokerError> {
        let result = self.mesh.runtime().timeout(WRITE_TIMEOUT, write).await;
        let result = result.map_err(|_| BrokerError::unavailable("the publish queue is full"))?;
        result.map_err(BrokerError::unavailable)
    }

    fn check(&self) {
        let Some(replica) = self.state().replica.clone() else { return };
        let (mut members, listed) = (self.mesh.members(), list(&replica));
        members.retain(|member| member.state.is_live());
        let runs = |(name, namespace): &SinkId| {
            members.iter().any(|member| is_registered(&replica, name, namespace, member))
        };
        let others = listed.keys().filter(|id| !self.own.contains(id));
        let sinks = BTreeMap::from_iter(others.map(|id| (id.clone(), runs(id))));
        if let Some(mut file) = self.file() {
            // A replica that is unavailable lists nothing, so only a retirement removes a sink.
            let kept = file.sinks.clone().into_iter().filter(|(id, _)| !is_retired(&replica, id));
            file.save(kept.chain(listed).collect());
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

    fn file(&self) -> Option<MutexGuard<'_, RosterFile>> {
        Some(self.file.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the sinks that have run. A candidate writes its entries only after it has registered.
fn list(replica: &Replicated<Vec<u8>>) -> Histories {
    let history = |field, id: &SinkId| decode::<String>(&replica.get(key(field, id)).ok()??);
    let entries = ["cursor ", "target ", "earlier "].into_iter().flat_map(|it| replica.scan(it));
    Histories::from_iter(entries.filter_map(|(key, _)| owner(&key)).map(|id| {
        let history = history("history", &id).or_else(|| history("earlier", &id));
        (id, history.unwrap_or_default())
    }))
}

fn is_retired(replica: &Replicated<Vec<u8>>, id: &SinkId) -> bool {
    matches!(replica.get(key("retired", id)), Ok(Some(_)))
}

fn key(field: &str, (name, namespace): &SinkId) -> String {
    format!("{field} {name} {namespace}")
}

fn finding((name, namespace): &SinkId) -> Finding {
    Finding::new(
        code::SINK_NO_CANDIDATE,
        Severity::Warning,
        format!("sink {name}: no peer runs it, so its target misses the changes of {namespace}"),
        format!("start one of its candidates, or retire it with `weft sink dismiss {name}`"),
    )
}
