//! Finds the values that one replica has and another may have deleted long ago (W-70).
//!
//! Such a *doubtful* write is below the other replica's [floor](super::floor). Copying it could
//! undo a deletion, and removing it could lose a write, so both replicas report it instead.

use std::collections::BTreeSet;

use super::causal_context::CausalContext;
use super::entry::Entry;
use super::storage::Storage;
use crate::finding::{Finding, Severity, code};
use crate::log;

/// The most keys that one warning lists. The next ones follow once those are resolved.
const LOGGED_KEYS_MAX: usize = 16;

/// The doubtful values that a round has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Doubtful {
    /// Whether the other replica has some.
    has_refused: bool,
    /// The first keys of those that this replica has.
    kept_keys: BTreeSet<Vec<u8>>,
}

impl Doubtful {
    /// Removes the entries that this replica doubts from `remote` and from `remote_context`.
    /// Returns the local entries in `hashes` that the other replica doubts.
    ///
    /// A write is not in doubt where its key has an entry, because versions then decide.
    pub(super) fn screen(
        &mut self,
        (storage, context): (&Storage, &CausalContext),
        (remote, remote_context): (&mut Vec<Entry>, &mut CausalContext),
        hashes: (u64, u64),
        now: u64,
    ) -> Vec<Entry> {
        let mut local = Vec::new();
        if remote_context.floor.version > 0 {
            let is_doubted = |entry: &&Entry| {
                remote_context.may_have_pruned(entry.dot(), entry.stamp.version)
                    && remote.binary_search_by(|it| it.sort_key().cmp(&entry.sort_key())).is_err()
            };
            storage.walk(hashes, now, |_, bucket| {
                local.extend(bucket.iter().filter(is_doubted).cloned());
                true
            });
        }
        let is_refused = |entry: &mut Entry| {
            context.may_have_pruned(entry.dot(), entry.stamp.version)
                && entry.stamp.version > storage.cleared_version()
                && storage.bucket(entry.hash).iter().all(|it| it.name() != entry.name())
        };
        for entry in remote.extract_if(.., is_refused) {
            remote_context.exclude(entry.dot());
            self.has_refused = true;
        }
        local
    }

    /// Notes that this replica keeps entries that the other one doubts.
    pub(super) fn keep(&mut self, entries: &[Entry]) {
        let capacity = LOGGED_KEYS_MAX - self.kept_keys.len();
        self.kept_keys.extend(entries.iter().take(capacity).map(|entry| entry.key().to_vec()));
    }

    /// Logs the keys of the kept values, which findings must not reveal to other peers.
    pub(super) fn log_keys(&self, namespace: &str) {
        if !self.kept_keys.is_empty() {
            let keys = Vec::from_iter(self.kept_keys.iter().map(|it| String::from_utf8_lossy(it)));
            let (namespace, keys) = (namespace.to_owned(), format!("{keys:?}"));
            log::warn!(
                namespace,
                keys,
                "other replicas may have deleted these values long ago; write or delete each on \
                 this peer"
            );
        }
    }

    /// Returns the message and remedy of the finding about `other`, if there is one.
    pub(super) fn finding(&self, namespace: &str, other: &str) -> Option<Finding> {
        let (holder, doubter) = match (self.kept_keys.is_empty(), self.has_refused) {
            (false, _) => ("this peer", other),
            (true, true) => (other, "this peer"),
            (true, false) => return None,
        };
        let message = format!(
            "{holder} has values of namespace {namespace} that {doubter} does not copy, because it \
             may have deleted them long ago"
        );
        let remedy = format!("write or delete them again on {holder}, whose log lists the keys");
        Some(Finding::new(code::REPLICA_DOUBTFUL, Severity::Warning, message, remedy))
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, Origin, PeerId};

    use super::*;
    use crate::replicated::entry::{Content, Stamp};
    use crate::replicated::expiry::NEVER;

    #[test]
    fn old_version_is_refused_only_if_its_key_is_absent() {
        let origin = Origin { peer: PeerId(1), boot: Boot(1) };
        let entry = |hash, version| {
            Entry::new(hash, Stamp { version, origin }, version, Content::default(), NEVER)
        };
        let (storage, mut found) = (Storage::new(None), Doubtful::default());
        let [mut context, mut remote_context] = <[CausalContext; 2]>::default();
        storage.put(entry(1, 10)).unwrap();
        context.floor.raise(origin, 100);
        remote_context.insert((origin, 1, 101));
        // Redis's `EXPIRE` writes the next version of its key, however old that is.
        let mut remote = vec![entry(1, 11), entry(2, 100), entry(3, 101)];
        found.screen((&storage, &context), (&mut remote, &mut remote_context), (0, 9), 0);
        assert!(remote.iter().map(|entry| entry.hash).eq([1, 3]));
        context.merge(&remote_context);
        assert!(found.has_refused && !context.contains(entry(2, 100).dot()));
    }
}
