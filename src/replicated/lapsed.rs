//! Versions for a lone starter's writes to keys whose restored values have expired.
//!
//! Such a key looks absent, but the other replicas may have extended its value, or the wall clock
//! may be wrong. The writer has not seen that value, so its write takes a version below it.

use super::expiry::mark_version;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    hash: u64,
    /// The version of the restored value, or zero once a write has replaced it.
    restored: u64,
    /// The version of the latest write below that.
    written: u64,
}

/// The restored keys that have a deadline, sorted by hash: at most those of one file.
#[derive(Debug, Default)]
pub(super) struct LapsedKeys(Vec<Key>);

impl LapsedKeys {
    /// Creates the list from the hash and version of each value.
    pub(super) fn new(values: Vec<(u64, u64)>) -> Self {
        let to_key = |(hash, restored)| Key { hash, restored, written: 0 };
        let mut keys = Vec::from_iter(values.into_iter().map(to_key));
        keys.sort_unstable();
        Self(keys)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a version for a write to a key, above `visible` but below its restored value.
    ///
    /// `visible` gives the highest version that the write must replace. If there is no room, this
    /// returns `None`, as it does for all later writes to the key.
    pub(super) fn version_below(
        &mut self,
        hash: u64,
        keeps_deadline: bool,
        visible: impl FnOnce() -> u64,
    ) -> Option<u64> {
        let index = self.0.binary_search_by_key(&hash, |key| key.hash).ok()?;
        let key = Some(&mut self.0[index]).filter(|key| key.restored > 0)?;
        key.written = mark_version(key.written.max(visible()) + 1, keeps_deadline);
        if key.written >= key.restored {
            key.restored = 0;
        }
        (key.restored > 0).then_some(key.written)
    }
}
