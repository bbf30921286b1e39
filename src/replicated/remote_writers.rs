//! The writers in other regions that a replica knows of, used to count federation hits.
//!
//! A stored value names its writer but not the writer's region. The replica therefore remembers the
//! writers of the records that gateways import. A value that it copied from another replica or read
//! from a snapshot counts as local until such a record of the same writer arrives.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use weft_proto::id::Origin;

/// The most writers that are remembered, about 100 KiB. Beyond this, the one with the oldest
/// generation is forgotten, and its values count as local.
const WRITERS_MAX: usize = 4_096;

/// A set of writers that only the event loop changes, and that readers search without a lock.
#[derive(Debug, Default)]
pub(super) struct RemoteWriters(ArcSwapOption<BTreeSet<Origin>>);

impl RemoteWriters {
    pub(super) fn contains(&self, writer: Origin) -> bool {
        self.0.load().as_ref().is_some_and(|writers| writers.contains(&writer))
    }

    pub(super) fn insert(&self, writer: Origin) {
        let known = self.0.load();
        let mut oldest = None;
        if let Some(known) = known.as_deref() {
            if known.contains(&writer) {
                return;
            }
            if known.len() == WRITERS_MAX {
                oldest = known.iter().min_by_key(|known| known.boot).copied();
            }
        }
        let others = known.iter().flat_map(|known| known.iter().copied());
        let writers = others.filter(|&other| Some(other) != oldest).chain([writer]);
        self.0.store(Some(Arc::new(writers.collect())));
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, PeerId};

    use super::*;

    #[test]
    fn remote_writers_forget_the_oldest_generation_at_the_limit() {
        let writer = |boot: u64| Origin { peer: PeerId(boot % 7), boot: Boot(boot) };
        let last = WRITERS_MAX as u64;
        let writers = RemoteWriters(ArcSwapOption::from_pointee(
            (1..=last).map(writer).collect::<BTreeSet<_>>(),
        ));
        writers.insert(writer(last));
        assert!(writers.contains(writer(1)));
        writers.insert(writer(last + 1));
        assert!(!writers.contains(writer(1)));
        assert!((2..=last + 1).all(|boot| writers.contains(writer(boot))));
    }
}
