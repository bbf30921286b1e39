//! The sources of recently used scripts, by SHA-1 digest.

use std::cell::Cell;
use std::collections::HashMap;
use std::rc::Rc;

/// Applications have tens of scripts. The limits matter for those that generate one per request;
/// a client whose script was evicted gets `NOSCRIPT` and loads it again.
pub(super) const SCRIPTS_MAX: usize = 2048;
pub(super) const BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(super) struct Cache {
    entries: HashMap<String, Entry>,
    bytes: usize,
    /// Counts uses, to order the entries by recency.
    clock: Cell<u64>,
    pub(super) has_evicted: bool,
}

struct Entry {
    source: Rc<[u8]>,
    used_at: Cell<u64>,
}

impl Cache {
    pub(super) fn get(&self, sha: &str) -> Option<Rc<[u8]>> {
        let entry = self.entries.get(sha)?;
        entry.used_at.set(self.tick());
        Some(Rc::clone(&entry.source))
    }

    /// Adds a script that is not cached, and evicts the least recently used ones to make room.
    pub(super) fn insert(&mut self, sha: String, source: &[u8]) {
        self.bytes += source.len();
        while self.entries.len() >= SCRIPTS_MAX || self.bytes > BYTES_MAX {
            let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.used_at.get());
            let Some((oldest, entry)) = oldest else { break };
            self.bytes -= entry.source.len();
            self.entries.remove(&oldest.clone());
            self.has_evicted = true;
        }
        self.entries.insert(sha, Entry { source: source.into(), used_at: self.tick().into() });
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    fn tick(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }
}
