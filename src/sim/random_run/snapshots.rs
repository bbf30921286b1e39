//! Warm restarts: caches are saved at random times and restored by the next process of the same
//! name.
//!
//! A process restores its snapshot once its peer has caught up. Reports restored entries that are
//! older than a write that was published before the process started and that a survivor has.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Marks;

use super::Run;
use super::items::{ContentCodec, Item};
use crate::sim::options::PeerAt;
use crate::types::{Codec, CodecError};

/// A saved cache.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    pub(super) positions: Marks,
    bytes: Vec<u8>,
    saved_at: Duration,
}

/// The codec for items in a snapshot.
struct SnapshotCodec(ContentCodec);

impl Codec<Item> for SnapshotCodec {
    fn name(&self) -> &'static str {
        "items"
    }

    fn encode(&self, item: &Item) -> Result<Vec<u8>, CodecError> {
        self.0.encode(&item.value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Item, CodecError> {
        let content = self.0.decode(bytes)?;
        Ok(Item::new(content.version().into(), content))
    }
}

impl Run {
    fn snapshot_codec(&self, peer: PeerAt) -> SnapshotCodec {
        SnapshotCodec(ContentCodec(Arc::clone(&self.sim.processes[peer.0].clock)))
    }

    /// Saves the cache of the process with the given name, if it is running.
    pub(super) fn save_snapshot(&mut self, name: usize) {
        let Some(peer) = self.named_peers.get(name).copied().flatten() else { return };
        if !self.sim.is_alive(peer) || self.sim.is_paused(peer) {
            return;
        }
        let Some(positions) = self.sim.node(peer).marks_to_resume() else { return };
        let mut bytes = Vec::new();
        self.caches[peer.0].save_to_bytes(&mut bytes, &self.snapshot_codec(peer), &positions);
        self.snapshots.insert(name, Snapshot { positions, bytes, saved_at: self.sim.now() });
    }

    /// Returns the snapshot that a new process with the given name should restore, if any.
    pub(super) fn snapshot_for(&self, name: usize) -> Option<Snapshot> {
        // Half of the names restore snapshots, chosen by the bits of the seed.
        self.snapshots.get(&name).filter(|_| (self.plan.seed >> (name % 32)) & 1 == 1).cloned()
    }

    /// Restores the snapshots of the processes that have caught up.
    pub(super) fn restore_pending(&mut self) {
        let mut waiting = std::mem::take(&mut self.pending_restores);
        waiting.retain(|(peer, snapshot)| {
            if self.sim.is_alive(*peer)
                && self.sim.processes[peer.0].registry.resumption().is_pending()
            {
                return true;
            }
            self.restore_snapshot(*peer, snapshot);
            false
        });
        self.pending_restores = waiting;
    }

    fn restore_snapshot(&mut self, peer: PeerAt, snapshot: &Snapshot) {
        if !self.sim.is_alive(peer) {
            return;
        }
        let age = self.sim.now() - snapshot.saved_at;
        // Nothing is restored if records were applied before the cache existed.
        let outcome = self.caches[peer.0].restore_from_bytes(
            &snapshot.bytes,
            &self.snapshot_codec(peer),
            age,
        );
        self.checker.restored += outcome.map_or(0, |outcome| outcome.restored);
        let entries: Vec<_> = self.caches[peer.0].scan("").collect();
        for (key, item) in entries {
            if let Some(key) = self.key_names.iter().position(|text| text.as_bytes() == key) {
                let key = u32::try_from(key).expect("key number fits in u32");
                self.checker.check_restored(&self.sim, peer, key, item.value.version());
            }
        }
    }
}
