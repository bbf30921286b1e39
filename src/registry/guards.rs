//! The loads that overlap a held invalidation, and so may read its transaction's uncommitted rows.
//!
//! This does for [guards](crate::Invalidate::repeat_on_drop) what [`OpenWrites`](super::OpenWrites)
//! does for writes. A guard can name a tag, a pattern or any number of keys, so each keeps its own
//! list of loads.
//!
//! A load that names no tags may belong to any guard of a tag. Its value is shared, so that a
//! successful write reloads no other key, and is removed if the guard fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Mutex, MutexGuard, PoisonError};

use weft_cache::Pattern;
use weft_cache::flight::Privacy;
use weft_proto::id::KeyHash;

use super::open_writes::PRIVATE_LOADS;
use crate::runtime::current_task;

/// The loaded keys that one guard remembers, in about 2 MiB. It lets no further ones be stored.
const LOADED_KEYS_MAX: usize = 1 << 16;

/// The tags of a loaded value, or `None` if its load could not name any.
type Tags<'a> = Option<&'a [u32]>;

/// The entries that a guard will invalidate.
#[derive(Clone, Default)]
pub(crate) struct Guarded {
    pub(crate) hashes: BTreeSet<u64>,
    pub(crate) tags: BTreeSet<u32>,
    /// Empty for the whole namespace.
    pub(crate) prefix: Option<Box<[u8]>>,
    pub(crate) pattern: Option<Pattern>,
}

/// How the transaction of a guard has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Committed,
    /// It was rolled back, or its outcome is unknown.
    Failed,
}

/// The open guards of one cache. The application's transactions bound their number.
#[derive(Default)]
pub(crate) struct Guards {
    /// Spares loads the lock. `SeqCst` orders it with the fence, as the lock would.
    count: AtomicUsize,
    open: Mutex<Open>,
}

#[derive(Default)]
struct Open {
    guards: BTreeMap<u64, Guard>,
    /// The number of failed guards of tags, which wraps around.
    failures: u32,
}

struct Guard {
    guarded: Guarded,
    /// The task that holds it, unless the caller tracks its own context.
    task: Option<u32>,
    /// The loads outside that task that its tags, prefix or pattern have made private.
    private_loads: u32,
    loaded: BTreeMap<u64, Loaded>,
}

#[derive(Default)]
struct Loaded {
    count: u32,
    is_filled: bool,
    /// Whether a value of the key was stored without tags.
    lacks_tags: bool,
}

impl Guard {
    fn matches(&self, key: &[u8]) -> bool {
        self.guarded.prefix.as_ref().is_some_and(|prefix| key.starts_with(prefix))
            || self.guarded.pattern.as_ref().is_some_and(|pattern| pattern.matches(key))
    }

    fn loaded(&mut self, hash: KeyHash) -> Option<&mut Loaded> {
        let fits = self.loaded.len() < LOADED_KEYS_MAX || self.loaded.contains_key(&hash.0);
        fits.then(|| self.loaded.entry(hash.0).or_default())
    }

    fn begin_load(&mut self, hash: KeyHash, key: &[u8], failures: u32) -> Privacy {
        let is_named = self.guarded.hashes.contains(&hash.0);
        let is_covered = is_named || self.matches(key);
        if !is_covered && self.guarded.tags.is_empty() {
            return Privacy::Shared;
        }
        let is_own = self.task == Some(current_task());
        let has_budget = is_named || self.private_loads < PRIVATE_LOADS;
        let privacy = if is_covered { Privacy::Private } else { Privacy::IfTagged(failures) };
        let Some(loaded) = self.loaded(hash) else { return privacy };
        if is_own {
            return privacy;
        }
        // Counting by key too lets the waiters of a hot key share its ninth load.
        loaded.count = loaded.count.saturating_add(1);
        if loaded.count > PRIVATE_LOADS || !has_budget {
            return if is_covered { Privacy::Shared } else { Privacy::Watched(failures) };
        }
        self.private_loads += u32::from(is_covered && !is_named);
        privacy
    }

    fn end_load(&mut self, hash: KeyHash, key: &[u8], tags: Tags<'_>, privacy: Privacy) -> bool {
        let is_own = self.task == Some(current_task());
        let is_tagged = match tags {
            Some(tags) => tags.iter().any(|tag| self.guarded.tags.contains(tag)),
            // The transaction may have changed any value whose tags are unknown.
            None => is_own && !self.guarded.tags.is_empty(),
        };
        if is_tagged && matches!(privacy, Privacy::IfTagged(_)) {
            self.private_loads = self.private_loads.saturating_add(u32::from(!is_own));
            return true;
        }
        let is_covered = is_tagged || self.guarded.hashes.contains(&hash.0) || self.matches(key);
        let lacks_tags = tags.is_none_or(<[u32]>::is_empty) && !self.guarded.tags.is_empty();
        if !is_covered && !lacks_tags {
            return false;
        }
        let Some(loaded) = self.loaded(hash) else { return true };
        loaded.is_filled |= is_covered;
        loaded.lacks_tags |= lacks_tags;
        false
    }
}

impl Guards {
    /// Returns `true` if any guard is open.
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.count.load(SeqCst) > 0
    }

    /// Opens a guard, and returns its ID.
    pub(crate) fn add(&self, guarded: Guarded, task: Option<u32>) -> u64 {
        let guards = &mut self.open().guards;
        let id = guards.last_key_value().map_or(0, |(id, _)| id + 1);
        guards.insert(id, Guard { guarded, task, private_loads: 0, loaded: BTreeMap::new() });
        self.count.store(guards.len(), SeqCst);
        id
    }

    /// Records that the current task begins a load.
    pub(crate) fn begin_load(&self, hash: KeyHash, key: &[u8]) -> Privacy {
        let Open { guards, failures } = &mut *self.open();
        let privacies = guards.values_mut().map(|guard| guard.begin_load(hash, key, *failures));
        privacies.max().unwrap_or(Privacy::Shared)
    }

    /// Records that a load has returned `tags`. Returns `true` if its value must stay private.
    pub(crate) fn end_load(
        &self,
        hash: KeyHash,
        key: &[u8],
        tags: Tags<'_>,
        privacy: Privacy,
    ) -> bool {
        let mut open = self.open();
        let mut is_private = match privacy {
            // A guard that has failed since the load began can no longer remove its value.
            Privacy::Watched(failures) | Privacy::IfTagged(failures) => {
                tags.is_none_or(<[u32]>::is_empty) && failures != open.failures
            }
            Privacy::Shared | Privacy::Private => false,
        };
        for guard in open.guards.values_mut() {
            is_private |= guard.end_load(hash, key, tags, privacy);
        }
        is_private
    }

    /// Returns the entries that an open guard covers.
    pub(crate) fn guarded(&self, id: u64) -> Option<Guarded> {
        self.open().guards.get(&id).map(|guard| guard.guarded.clone())
    }

    /// Closes a guard, and returns the keys whose stored values may come from its transaction.
    pub(crate) fn remove(&self, id: u64, ending: Ending) -> Vec<u64> {
        let has_failed = ending == Ending::Failed;
        let mut open = self.open();
        let Some(guard) = open.guards.remove(&id) else { return Vec::new() };
        if has_failed && !guard.guarded.tags.is_empty() && !guard.loaded.is_empty() {
            open.failures = open.failures.wrapping_add(1);
        }
        self.count.store(open.guards.len(), SeqCst);
        drop(open);
        let is_suspect = |loaded: &Loaded| loaded.is_filled || has_failed && loaded.lacks_tags;
        let suspects = guard.loaded.into_iter().filter(|(_, loaded)| is_suspect(loaded));
        suspects.map(|(hash, _)| hash).collect()
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
