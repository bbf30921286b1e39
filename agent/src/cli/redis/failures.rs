//! Reports the keys that were not copied.

use std::collections::{BTreeMap, BTreeSet};

use super::progress::Progress;
use super::stream::Bytes;
use crate::cli::output;

/// The number of keys that are named for one cause. More would hide the other causes.
const NAMED_MAX: usize = 10;

/// Dropping it reports how many keys were not named.
#[derive(Default)]
pub(super) struct Failures {
    keys: BTreeSet<(i64, Bytes)>,
    by_cause: BTreeMap<String, usize>,
}

impl Failures {
    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn contains(&self, db: i64, key: &[u8]) -> bool {
        self.keys.contains(&(db, key.to_vec()))
    }

    /// Reports a key whose cause can be removed for all keys at once.
    pub(super) fn add(&mut self, db: i64, key: &[u8], cause: &str) {
        if self.keys.insert((db, key.to_vec())) {
            let count = self.by_cause.entry(cause.to_owned()).or_default();
            *count += 1;
            if *count <= NAMED_MAX {
                print(db, key, cause);
            }
        }
    }

    /// Reports a key that the user must convert, and whose name is therefore never left out.
    pub(super) fn add_unsupported(&mut self, db: i64, key: &[u8], cause: &str) {
        if self.keys.insert((db, key.to_vec())) {
            print(db, key, cause);
        }
    }
}

impl Drop for Failures {
    fn drop(&mut self) {
        for (cause, count) in self.by_cause.iter().filter(|(_, count)| **count > NAMED_MAX) {
            output::error(&format!("{} more keys: {cause}", count - NAMED_MAX));
        }
    }
}

fn print(db: i64, key: &[u8], cause: &str) {
    let name = str::from_utf8(key)
        .map_or_else(|_| format!("\"{}\"", key.escape_ascii()), |it| format!("{it:?}"));
    Progress::erase();
    output::error(&format!("database {db}, key {name}: {cause}"));
}
