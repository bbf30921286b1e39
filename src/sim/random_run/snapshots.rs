//! Warm restarts: caches are saved at random times and restored by the next process of the same
//! name.
//!
//! A process restores its snapshot once its peer has caught up. Reports restored entries that are
//! older than a write that was published before the process started and that a survivor has.

use std::sync::Arc;
use std::time::Duration;

use weft_proto::event::Marks;

use super::Run;
use super::items::{Contents, Item};
use crate::sim::options::PeerAt;
use crate::types::{Codec, CodecError};

/// A saved cache.
#[derive(Clone, Debug)]
pub(super) struct Saved {
    pub(super) marks: Marks,
    bytes: Vec<u8>,
    at: Duration,
}

/// The codec for items in a snapshot.
struct Items(Contents);

impl Codec<Item> for Items {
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
    fn items_of(&self, at: PeerAt) -> Items {
        Items(Contents(Arc::clone(&self.sim.processes[at.0].clock)))
    }

    /// Saves the cache of the process with the given name, if it is running.
    pub(super) fn save(&mut self, name: usize) {
        let Some(at) = self.names.get(name).copied().flatten() else { return };
        if !self.sim.is_alive(at) || self.sim.is_paused(at) {
            return;
        }
        let Some(marks) = self.sim.node(at).marks_to_resume() else { return };
        let mut bytes = Vec::new();
        self.caches[at.0].save_into(&mut bytes, &self.items_of(at), &marks);
        self.saved.insert(name, Saved { marks, bytes, at: self.sim.now() });
    }

    /// Returns the snapshot that a new process with the given name should restore, if any.
    pub(super) fn saved_for(&self, name: usize) -> Option<Saved> {
        // Half of the names restore snapshots, chosen by the bits of the seed.
        self.saved.get(&name).filter(|_| (self.plan.seed >> (name % 32)) & 1 == 1).cloned()
    }

    /// Restores the snapshots of the processes that have caught up.
    pub(super) fn restore(&mut self) {
        let mut waiting = std::mem::take(&mut self.restoring);
        waiting.retain(|(at, saved)| {
            if self.sim.is_alive(*at) && self.sim.processes[at.0].registry.resumption().is_awaited()
            {
                return true;
            }
            self.take_back(*at, saved);
            false
        });
        self.restoring = waiting;
    }

    fn take_back(&mut self, at: PeerAt, saved: &Saved) {
        if !self.sim.is_alive(at) {
            return;
        }
        let age = self.sim.now() - saved.at;
        // Nothing is restored if records were applied before the cache existed.
        let taken = self.caches[at.0].take_back(&saved.bytes, &self.items_of(at), age);
        self.judge.restored += taken.map_or(0, |taken| taken.restored);
        let entries: Vec<_> = self.caches[at.0].scan("").collect();
        for (key, item) in entries {
            if let Some(key) = self.spelt.iter().position(|text| text.as_bytes() == key) {
                let key = u32::try_from(key).expect("key number fits in u32");
                self.judge.restored(&self.sim, at, key, item.value.version());
            }
        }
    }
}
