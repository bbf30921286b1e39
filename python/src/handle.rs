//! Python's access to the one peer of its process.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use weft::Mesh;
use weft::invalidation::AckError;

use crate::peer::{Peer, Plan, lock};
use crate::pending::Pending;
use crate::raw::without_signals;
use crate::roster::Stage;
use crate::{MeshError, joining, process};

/// The peer, as Python sees it.
#[pyclass(frozen, name = "Peer", module = "weft_mesh._native")]
pub(crate) struct Handle {
    peer: Arc<Peer>,
    /// The Python `PeerState`, which has the same lifetime as the peer.
    #[pyo3(get)]
    state: Py<PyAny>,
}

/// Returns this process's peer, unless it has none or that has begun to leave.
#[pyfunction]
pub(crate) fn running_peer(py: Python<'_>) -> PyResult<Option<Bound<'_, Handle>>> {
    process::catch_up(py)?;
    Ok(latest(py).filter(|handle| handle.get().peer.is_running()))
}

/// Returns the running peer, or starts one.
///
/// This keeps the GIL for the few milliseconds that it takes, so that a process has only one.
#[pyfunction]
pub(crate) fn start_peer(py: Python<'_>, plan: Plan, state: Py<PyAny>) -> PyResult<Py<Handle>> {
    if let Some(handle) = latest(py) {
        if handle.get().peer.is_running() {
            return Ok(handle.unbind());
        }
        handle.get().peer.leave();
    }
    let peer = Arc::new(without_signals(|| Peer::start(plan))?);
    if let Err(error) = without_signals(|| joining::spawn(Arc::clone(&peer))) {
        peer.leave();
        return Err(MeshError::new_err(format!("cannot start a thread: {error}")));
    }
    let handle = Py::new(py, Handle { peer, state })?;
    process::peer().set(Some(Box::leak(Box::new(handle.clone_ref(py).into_any()))));
    Ok(handle)
}

fn latest(py: Python<'_>) -> Option<Bound<'_, Handle>> {
    process::peer().get()?.bind(py).cast().ok().cloned()
}

#[pymethods]
impl Handle {
    /// Returns why values must not be stored yet, or `None` if they may.
    #[getter]
    fn problem(&self) -> Option<String> {
        (!self.peer.is_ready()).then(|| lock(&self.peer.problem).clone())
    }

    /// Waits for the acknowledgements of one peer or all.
    fn confirm(&self, by_all: bool, seconds: f64) -> Pending {
        let (peer, timeout) = (Arc::clone(&self.peer), Duration::from_secs_f64(seconds));
        Pending::new(
            async move { peer.confirm(by_all, timeout, &[]).await.map(|()| (None, vec![])) },
        )
    }

    /// Finds the peers that have applied `record`. Without one, it takes the latest, and first
    /// waits for `count` peers.
    fn acks(&self, record: Option<(u64, u64)>, count: usize, seconds: f64) -> Pending {
        let peer = Arc::clone(&self.peer);
        Pending::new(async move {
            let outcome = match record {
                Some((boot, seq)) => peer.mesh.acks(boot, seq).await.map(|(acks, _)| acks),
                None => peer.mesh.acked(count).timeout(Duration::from_secs_f64(seconds)).await,
            };
            let acks = match outcome {
                Ok(acks) | Err(AckError::Unconfirmed { acks, .. }) => acks,
                Err(error) => return Err(error.to_string()),
            };
            let slots = acks.by.iter().map(|ack| peer.slot_of(&ack.peer));
            Ok((Some((acks.boot, acks.seq)), slots.collect()))
        })
    }

    /// Returns the slot and ID of each other process of this host that may have values.
    fn siblings(&self) -> HashSet<(u32, i32)> {
        let siblings = self.peer.with_roster(|roster| roster.siblings(Stage::Caching));
        siblings.into_iter().flatten().map(|it| (it.slot, it.pid)).collect()
    }

    /// Returns whether no other process can have values, even if one that has exited is a member.
    fn is_alone(&self) -> bool {
        let is_in_roster = |name: &String| self.peer.slot_of(name).is_some();
        self.siblings().is_empty() && self.peer.live_members().iter().all(is_in_roster)
    }

    /// Brings `status` up to date.
    fn refresh(&self) -> Pending {
        let mesh = self.mesh().clone();
        Pending::new(async move {
            mesh.refresh().await;
            Ok((None, vec![]))
        })
    }

    fn members(&self) -> Vec<String> {
        self.peer.live_members()
    }

    /// Sets this process's entry in the registers.
    fn describe(&self, entry: String) {
        *lock(&self.peer.entry) = entry;
        self.peer.publish_entry();
    }

    fn other_meshes(&self) -> Vec<(String, i32)> {
        self.peer.other_meshes()
    }

    /// Starts the slow part of `leave` in the background, and returns whether it has ended.
    ///
    /// Hits continue until then, so the process stays in the roster.
    fn poll_leave(&self) -> bool {
        if !self.peer.is_leaving.swap(true, SeqCst) && self.peer.spawn_leave().is_err() {
            self.peer.leave();
        }
        !self.mesh().is_running()
    }

    /// Leaves the mesh, with the GIL. Returns `false` if other peers may have missed records.
    fn leave(&self) -> bool {
        self.peer.leave()
    }

    /// Leaves if the runtime directory no longer leads to this peer.
    fn leave_if_lost(&self) {
        self.peer.leave_if_lost();
    }

    fn status<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let (status, fields) = (self.mesh().status(), PyDict::new(py));
        fields.set_item("name", status.name)?;
        fields.set_item("address", status.addr.to_string())?;
        fields.set_item("members", self.peer.live_members())?;
        fields.set_item("horizon_age", status.horizon.age.map(|age| age.as_secs_f64()))?;
        fields.set_item("warnings", status.warnings)?;
        Ok(fields)
    }
}

impl Handle {
    pub(crate) fn mesh(&self) -> &Mesh {
        &self.peer.mesh
    }
}
