//! Remembers which region wrote the latest versions of pushed values.
//!
//! This is a table beside the entries, so that caches without regions pay nothing for it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use weft_proto::id::KeyHash;

/// A key replaces any other in its slot. A full table takes about 5 MB.
const SLOTS: u64 = 1 << 16;

#[derive(Default)]
pub(super) struct Writers(Mutex<BTreeMap<u64, Written>>);

struct Written {
    hash: KeyHash,
    version: u64,
    region: Box<str>,
}

impl Writers {
    pub(super) fn record(&self, hash: KeyHash, version: u64, region: &str) {
        let mut slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = hash.0 % SLOTS;
        if slots.get(&slot).is_none_or(|known| known.hash != hash || known.version < version) {
            slots.insert(slot, Written { hash, version, region: region.into() });
        }
    }

    pub(super) fn region(&self, hash: KeyHash, version: u64) -> Option<String> {
        let slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = slots.get(&(hash.0 % SLOTS))?;
        ((known.hash, known.version) == (hash, version)).then(|| known.region.to_string())
    }
}
