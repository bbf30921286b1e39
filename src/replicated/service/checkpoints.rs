//! Chooses the moment of a checkpoint: one at which storage has no part of a batch or group.
//!
//! Anti-entropy copies single entries, including those of writes that are still in flight. Periodic
//! rounds therefore pause while a request waits, until the records of those writes have arrived.
//! Further local batches then wait for the ones that have begun.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::ReplicaService;
use crate::bugs::Bug;
use crate::replicated::error::ReplicatedError;
use crate::replicated::namespace::CheckpointRequest;
use crate::replicated::replica::Replica;
use crate::replicated::snapshot::warn_of_recovery;
use crate::tree::CollectTree as _;

/// How long a request waits for other peers: half of the interval between an agent's saves.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How often the conditions are checked, while waiting for other peers and for local batches.
const REMOTE_INTERVAL: Duration = Duration::from_millis(50);
const LOCAL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// The requests, each with the time at which it arrived.
    waiting: Vec<(Box<dyn CheckpointRequest>, Instant)>,
    pub(super) due_at: Option<Instant>,
    /// Whether a request waits only for local batches, so that no further one may begin.
    pub(super) delays_batches: bool,
    is_leaving: bool,
    /// Whether the peer has published its last record, and that ended the batch of any extension.
    has_left_whole: bool,
}

impl ReplicaService {
    /// Takes over new requests. The replicas that they name must be picked up next.
    pub(super) fn accept_checkpoints(&mut self, now: Instant) {
        let requests = take(&mut self.table.checkpoints().waiting);
        self.checkpoints.waiting.extend(requests.into_iter().map(|request| (request, now)));
    }

    pub(crate) const fn awaits_checkpoint(&self) -> bool {
        !self.checkpoints.waiting.is_empty()
    }

    /// Returns whether a batch that has not begun must wait.
    pub(in crate::replicated) const fn delays_batches(&self) -> bool {
        self.checkpoints.delays_batches
    }

    /// Answers the requests whose moment has come. `is_writing` says whether an extension has
    /// published only a part of its batch.
    pub(crate) fn take_checkpoints(&mut self, node: &Node, is_writing: bool, now: Instant) {
        let is_in_batch = (is_writing || self.is_in_batch()) && !Bug::CutsInBatch.is(self.bugs);
        self.checkpoints.delays_batches = false;
        for (request, since) in take(&mut self.checkpoints.waiting) {
            if request.is_cancelled() {
                continue;
            }
            let unsettled = self.unsettled(&*request, node).map(|replica| &*replica.shared);
            let is_due = unsettled.is_none() || now >= since + WAIT_MAX;
            if !is_due || is_in_batch {
                self.checkpoints.delays_batches |= is_due;
                self.checkpoints.waiting.push((request, since));
                continue;
            }
            unsettled.into_iter().for_each(warn_of_recovery);
            request.answer(&mut |shared| {
                let replica = self.replicas.get_mut(&shared.name);
                replica.and_then(|it| it.checkpoint(&self.contiguous)).ok_or_else(|| {
                    let waits = || "it is not synchronised; save it once it has opened".to_owned();
                    ReplicatedError::Unavailable(shared.refusal().unwrap_or_else(waits))
                })
            });
        }
        let interval = if self.delays_batches() { LOCAL_INTERVAL } else { REMOTE_INTERVAL };
        let due_at = self.awaits_checkpoint().then(|| now + interval);
        if std::mem::replace(&mut self.checkpoints.due_at, due_at).is_some() != due_at.is_some() {
            let pauses = due_at.is_some() || self.checkpoints.is_leaving;
            self.update_all(|replica| replica.pause_rounds(pauses, now));
        }
    }

    /// Lets storage settle for a checkpoint after the peer has left.
    pub(crate) fn begin_leaving(&mut self, now: Instant) {
        self.checkpoints.is_leaving = true;
        self.update_all(|replica| replica.pause_rounds(true, now));
    }

    /// Allows such a checkpoint after the last record, unless an extension still `is_writing`.
    pub(crate) const fn end_writes(&mut self, is_writing: bool) {
        self.checkpoints.has_left_whole = !is_writing;
    }

    /// Leaves the causal states for the requests that the event loop can no longer answer.
    pub(super) fn stop_checkpoints(&mut self) {
        let is_whole =
            self.checkpoints.has_left_whole && !self.is_in_batch() && !std::thread::panicking();
        let states = self.replicas.iter_mut().filter(|_| is_whole).filter_map(|(name, replica)| {
            let state = replica.checkpoint(&self.contiguous)?;
            Some((name.clone(), (Arc::downgrade(&replica.shared), state)))
        });
        let mut requests = self.table.checkpoints();
        requests.final_states.get_or_insert_with(|| states.collect_tree());
        let accepted = take(&mut self.checkpoints).waiting.into_iter().map(|(request, _)| request);
        accepted.chain(take(&mut requests.waiting)).for_each(|request| requests.push(request));
    }

    /// Returns whether storage may have only some records of a batch from the publish queue.
    fn is_in_batch(&self) -> bool {
        self.has_open_batch() || self.in_flight.front().is_some_and(|write| write.continues_batch)
    }

    /// Returns a replica of the request that may have a part of another peer's group.
    fn unsettled(&self, request: &dyn CheckpointRequest, node: &Node) -> Option<&Replica> {
        let replicas = || request.replicas().filter_map(|shared| self.replicas.get(&shared.name));
        replicas().find(|replica| {
            !replica.is_settled(node) && !Bug::CutsInRepair.is(self.bugs)
                || replica.awaits_group() && replicas().any(|other| replica.lags_in_group(other))
        })
    }
}
