//! Snapshots of one moment, and the requests for them that the event loop answers.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};

use tokio::sync::oneshot;
use weft_cache::sync::woken;
use weft_proto::id::KeyHasher;

use super::Snapshot;
use super::write::Moment;
use crate::log;
use crate::publish::Publisher;
use crate::replicated::causal_context::CausalState;
use crate::replicated::error::ReplicatedError;
use crate::replicated::namespace::{
    CheckpointRequest, CheckpointRequests, ReplicaGuard, ReplicaShared, ReplicaTable, StateOf,
};
use crate::snapshot::Owner;
use crate::tree::CollectTree as _;

type Checkpoints = Vec<Result<Checkpoint, ReplicatedError>>;

/// The values of a replica at one moment, ready to be written to a snapshot file.
///
/// Created by [`Mesh::checkpoint`](crate::Mesh::checkpoint). Until it is written or dropped, the
/// replica keeps the values that later writes replace, in at most as much memory as the repair log.
#[derive(Debug)]
#[must_use = "the checkpoint is not saved until you call `write_to`"]
pub struct Checkpoint {
    snapshot: Snapshot,
    /// Taken by `write_to`.
    moment: Option<Moment>,
    fingerprint: u64,
}

#[derive(Debug)]
struct Request {
    /// `None` for a namespace that is not open.
    replicas: Vec<Option<Arc<ReplicaGuard>>>,
    hasher: KeyHasher,
    reply: oneshot::Sender<Checkpoints>,
}

impl Checkpoint {
    /// Returns a fingerprint of the values. A periodic save can drop a checkpoint whose fingerprint
    /// is that of the last one.
    #[must_use]
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns a snapshot whose [`print`](Snapshot::print) equals the fingerprint until the values
    /// change.
    #[doc(hidden)]
    pub fn to_live(&self) -> Snapshot {
        self.snapshot.clone()
    }

    /// Saves the values in `path` and returns their number, like [`Snapshot::write_to`].
    ///
    /// # Errors
    ///
    /// As for that method, and [`OutOfMemory`](io::ErrorKind::OutOfMemory) if too many values were
    /// replaced before they were written. The previous snapshot then remains.
    pub fn write_to(mut self, path: impl AsRef<Path>) -> io::Result<u64> {
        self.snapshot.save(path.as_ref(), self.moment.take())
    }

    pub(crate) async fn request(
        table: &ReplicaTable,
        publisher: &Publisher,
        names: &[&str],
    ) -> Checkpoints {
        let all_over = || names.iter().map(|_| Err(ReplicatedError::Over)).collect();
        // In a forked child, the locks may never be released.
        if !publisher.is_here() {
            return all_over();
        }
        let (reply, receiver) = oneshot::channel();
        let replicas = names.iter().map(|name| table.get(name)).collect();
        let request = Box::new(Request { replicas, hasher: publisher.hasher().clone(), reply });
        if publisher.has_queue() {
            table.checkpoints().push(request);
            table.touch();
            publisher.wake();
        } else {
            request.answer_standalone();
        }
        woken(receiver).await.unwrap_or_else(|_| all_over())
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        self.snapshot.guard.shared.storage.end_cut();
    }
}

impl CheckpointRequests {
    /// Queues a request, or answers it if the event loop has ended.
    pub(in crate::replicated) fn push(&mut self, request: Box<dyn CheckpointRequest>) {
        let Some(states) = &self.final_states else { return self.waiting.push(request) };
        let is_recovering = |it: &&Arc<ReplicaShared>| it.is_recovering.load(Relaxed);
        request.replicas().filter(is_recovering).take(1).for_each(|it| warn_of_recovery(it));
        request.answer(&mut |shared| {
            // The namespace may have been opened again since.
            let last = states.get(&shared.name).filter(|(it, _)| std::ptr::eq(it.as_ptr(), shared));
            last.map(|(_, state)| state.clone()).ok_or(ReplicatedError::Over)
        });
    }
}

impl CheckpointRequest for Request {
    fn is_cancelled(&self) -> bool {
        self.reply.is_closed()
    }

    fn replicas(&self) -> Box<dyn Iterator<Item = &Arc<ReplicaShared>> + '_> {
        Box::new(self.replicas.iter().flatten().map(|guard| &guard.shared))
    }

    fn answer(self: Box<Self>, state_of: &mut StateOf<'_>) {
        let unavailable = |reason: &str| ReplicatedError::Unavailable(reason.to_owned());
        let take = |guard: Option<Arc<ReplicaGuard>>| {
            let guard = guard.ok_or_else(|| unavailable("open the namespace before saving it"))?;
            let (shared, registry) = (&guard.shared, guard.registry());
            let state = state_of(shared)?;
            if !shared.storage.begin_cut() {
                return Err(unavailable("it already has a checkpoint; write or drop that first"));
            }
            let moment = Some(Moment::now(shared, registry));
            let fingerprint = shared.storage.fingerprint(state.highest_version);
            let owner = Owner::new(shared.name.as_str(), registry.mailbox().region());
            let snapshot = Snapshot { guard, state, owner, hasher: self.hasher.clone() };
            Ok(Checkpoint { snapshot, moment, fingerprint })
        };
        // The caller may have been cancelled.
        let _ = self.reply.send(self.replicas.into_iter().map(take).collect());
    }
}

impl Request {
    /// Without an event loop, the writers' locks stop all writes. They are taken in name order.
    fn answer_standalone(self: Box<Self>) {
        let all: BTreeMap<_, _> =
            self.replicas().map(|it| (it.name.clone(), Arc::clone(it))).collect_tree();
        let versions = BTreeMap::from_iter(all.iter().map(|(name, shared)| {
            (name, shared.standalone_version.lock().unwrap_or_else(PoisonError::into_inner))
        }));
        self.answer(&mut |shared| {
            Ok(CausalState { highest_version: *versions[&shared.name], ..CausalState::default() })
        });
    }
}

pub(in crate::replicated) fn warn_of_recovery(shared: &ReplicaShared) {
    let namespace = shared.name.to_string();
    log::warn!(
        namespace,
        "saving a replica that may still lack writes, so this snapshot can have part of a \
         transaction; if this recurs, check the links with `weft doctor`"
    );
}
