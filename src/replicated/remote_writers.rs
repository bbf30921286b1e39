//! The writers in other regions that a replica knows of, used to count federation hits.
//!
//! A stored value names its writer but not the writer's region. The replica therefore remembers the
//! writers of the records that gateways import. A value that it copied from another replica or read
//! from a snapshot counts as local until such a record of the same writer arrives.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use weft_proto::id::{Boot, Origin, PeerId};

use crate::tree::CollectTree as _;

/// The most writers that are remembered, about 100 KiB. Beyond this, the one with the oldest
/// generation is forgotten, and its values count as local.
const WRITERS_MAX: usize = 4_096;

/// Writers, from the oldest generation to the newest.
type Writers = BTreeSet<(Boot, PeerId)>;

const fn by_age(writer: Origin) -> (Boot, PeerId) {
    (writer.boot, writer.peer)
}

/// A set of writers that only the event loop changes, and that readers search without a lock.
#[derive(Debug, Default)]
pub(super) struct RemoteWriters(ArcSwapOption<Writers>);

impl RemoteWriters {
    pub(super) fn contains(&self, writer: Origin) -> bool {
        self.0.load().as_ref().is_some_and(|writers| writers.contains(&by_age(writer)))
    }

    pub(super) fn insert(&self, writer: Origin) {
        let known = self.0.load();
        if known.as_ref().is_some_and(|known| known.contains(&by_age(writer))) {
            return;
        }
        let is_full = |known: &&Arc<Writers>| known.len() == WRITERS_MAX;
        let oldest = known.as_ref().filter(is_full).and_then(|known| known.first()).copied();
        // Writers that keep displacing each other would copy the set for every record.
        if oldest > Some(by_age(writer)) {
            return;
        }
        let others = known.iter().flat_map(|known| known.iter().copied());
        let writers = others.filter(|&other| Some(other) != oldest).chain([by_age(writer)]);
        self.0.store(Some(Arc::new(writers.collect_tree())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_writers_forget_the_oldest_generation_at_the_limit() {
        let writer = |boot: u64| Origin { peer: PeerId(boot % 7), boot: Boot(boot) };
        let last = WRITERS_MAX as u64;
        let writers = RemoteWriters(ArcSwapOption::from_pointee(
            (1..=last).map(writer).map(by_age).collect::<Writers>(),
        ));
        writers.insert(writer(last));
        assert!(writers.contains(writer(1)));
        writers.insert(writer(last + 1));
        writers.insert(writer(1));
        assert!(!writers.contains(writer(1)));
        assert!((2..=last + 1).all(|boot| writers.contains(writer(boot))));
    }
}
