//! A process's replica of the causal namespace, and the encoding of operation numbers as values.

use std::path::Path;

use super::plan::Plan;
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedError, Sibling};
use crate::sim::checker::causal::{OpId, ReplicaId, Shown};
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;
use crate::types::Raw;

const LIMIT_BYTES: usize = 64 << 20;
/// The size of a large value, which exceeds one record.
const LARGE_BYTES: usize = 70_000;

#[derive(Clone)]
pub(super) struct Replica {
    pub(super) id: ReplicaId,
    pub(super) mesh: usize,
    pub(super) peer: PeerAt,
    pub(super) handle: Replicated<Vec<u8>>,
}

pub(super) fn key_name(key: usize) -> String {
    format!("key-{key}")
}

/// Returns the value that an operation writes: its number and a comma, then any padding.
pub(super) fn encode(id: OpId, is_large: bool) -> Vec<u8> {
    let mut value = format!("{id},").into_bytes();
    if is_large {
        value.resize(LARGE_BYTES, 0);
    }
    value
}

/// Returns the operation numbers in a value. Only a resolved value has more than one.
pub(super) fn decode(value: &[u8]) -> Vec<OpId> {
    let text = value.split(|&byte| byte == 0).next().unwrap_or_default();
    let text = String::from_utf8_lossy(text);
    text.split_terminator(',').map(|id| id.parse().expect("a value of this run")).collect()
}

/// A resolver whose result reveals its input and the order of that input.
fn concatenate(siblings: Vec<Sibling<Vec<u8>>>) -> Vec<u8> {
    let ids = siblings.into_iter().flat_map(|sibling| decode(&sibling.value));
    ids.flat_map(|id| encode(id, false)).collect()
}

/// Opens the namespace at a peer, without waiting for it to synchronise.
pub(super) fn open(
    (sim, peer): (&mut Sim, PeerAt),
    namespace: &str,
    plan: &Plan,
    snapshot: Option<&Path>,
) -> Replicated<Vec<u8>> {
    let open = |builder: ReplicatedBuilder<_>| {
        let mut builder = builder.limit_bytes(LIMIT_BYTES).causal();
        if plan.has_resolver {
            builder = builder.resolve("concatenate", concatenate);
        }
        if let Some(path) = snapshot {
            builder = builder.restore(path);
        }
        builder.open_unsynced()
    };
    sim.open_replicated_with(peer, namespace, Raw, open).expect("the causal namespace opens")
}

impl Replica {
    pub(super) fn is_synced(&self) -> bool {
        self.handle.state().is_whole
    }

    /// Returns the siblings of `key`, in the replica's order.
    pub(super) fn siblings(&self, key: usize) -> Result<Vec<Shown>, ReplicatedError> {
        let convert = |sibling: Sibling<Vec<u8>>| {
            let id = *decode(&sibling.value).first().expect("a value of this run");
            Shown { id, clock: sibling.clock.iter().collect(), written_at: sibling.written_at }
        };
        Ok(self.handle.siblings(key_name(key))?.into_iter().map(convert).collect())
    }
}
