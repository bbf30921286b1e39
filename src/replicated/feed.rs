//! The change feed: every change to the entries of followed namespaces, in storage order.

use std::fmt;
use std::mem::take;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use smallvec::SmallVec;
use weft_cache::sync::drop_later;
use weft_proto::id::{Boot, Origin, PeerId};
use weft_proto::wire::record::split_message;
use weft_proto::wire::value::Tags;

use super::entry::{self, Content, EntryData, PREFETCHED_KEY_BYTES, Stamp};
use super::expiry::NEVER;
use super::write_time::time_tag_len;

/// The most changes that wait for an extension: 16 MiB, and more than a tenth of a second of writes.
const CHANGES_MAX: usize = 1 << 18;
/// The most bytes of keys, values and messages that those changes keep alive.
const CHANGE_BYTES_MAX: usize = 128 << 20;
/// The most changes for which an iteration allocates in advance.
const PREALLOCATED_MAX: usize = 4_096;
/// How many changes ahead the list is prefetched.
const PREFETCH_AHEAD: usize = 4;

/// A key with its value and tags.
///
/// An entry is one pointer to memory that it shares with the replica, so cloning is cheap and an
/// index of entries does not copy the data.
#[derive(Clone)]
pub struct Entry(EntryData);

const _: () = assert!(size_of::<Option<Entry>>() == size_of::<usize>());

impl Entry {
    /// Returns an entry that no replica has, which can stand for a write until its change arrives.
    /// Returns `None` if the key or the tags exceed 65,535 bytes.
    #[must_use]
    pub fn new(key: &[u8], value: &[u8], tags: &[&[u8]]) -> Option<Self> {
        let mut encoded = SmallVec::<u8, 32>::new();
        for tag in tags {
            encoded.extend_from_slice_copy(&u16::try_from(tag.len()).ok()?.to_le_bytes());
            encoded.extend_from_slice_copy(tag);
        }
        u16::try_from(key.len().max(encoded.len())).ok()?;
        let stamp = Stamp { version: 0, origin: Origin { peer: PeerId(0), boot: Boot(0) } };
        let content = Content { key, share_id: &[], tags: &encoded, value };
        Some(Self(entry::Entry::new(0, stamp, 0, content, NEVER).into_data()))
    }

    /// Returns an entry and its deadline.
    pub(super) fn with_deadline(entry: &entry::Entry) -> (Self, Option<Duration>) {
        let deadline = (entry.deadline != NEVER).then(|| Duration::from_nanos(entry.deadline));
        (Self(entry.data().clone()), deadline)
    }

    /// Starts loading a short key into the processor's cache, without waiting for it.
    #[inline]
    pub fn prefetch(&self) {
        entry::prefetch(&self.0, PREFETCHED_KEY_BYTES);
    }

    /// Returns the version of the write, or zero for an entry that no replica has.
    #[doc(hidden)]
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.header.header.stamp.version
    }

    /// Returns the key.
    #[inline]
    #[must_use]
    pub fn key(&self) -> &[u8] {
        Content::of(&self.0).key
    }

    /// Returns the value.
    #[inline]
    #[must_use]
    pub fn value(&self) -> &[u8] {
        Content::of(&self.0).value
    }

    /// Returns the tags, in the order in which they were written.
    #[inline]
    pub fn tags(&self) -> impl Iterator<Item = &[u8]> {
        let tags = Content::of(&self.0).tags;
        Tags::read(&tags[time_tag_len(tags)..]).unwrap_or_default().iter()
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("key", &format_args!("{}", self.key().escape_ascii()))
            .field("value_len", &self.value().len())
            .finish_non_exhaustive()
    }
}

/// A change to a followed namespace.
#[derive(Clone, Debug)]
pub struct Change {
    /// The number that [`Extension::follow`](crate::extension::Extension::follow) returned.
    pub namespace: usize,
    /// Whether a batch of this extension made the change.
    pub is_own: bool,
    /// The effect of the change.
    pub kind: ChangeKind,
}

/// The effect of a [`Change`].
#[derive(Clone, Debug)]
pub enum ChangeKind {
    /// A key has a new entry or a new deadline, which is measured on the clock of
    /// [`Extension::now`](crate::extension::Extension::now).
    Set(Entry, Option<Duration>),
    /// This entry was deleted or has expired.
    Removed(Entry),
    /// All entries were deleted. Those that are newer than the deletion follow as `Set`.
    Cleared,
    /// A message was published in the namespace. Messages whose records cannot be recovered are
    /// lost without notice.
    Published {
        /// The key that the message was published under.
        key: Box<[u8]>,
        /// The message.
        message: Box<[u8]>,
    },
}

impl ChangeKind {
    fn bytes(&self) -> usize {
        match self {
            Self::Set(entry, _) | Self::Removed(entry) => entry.0.slice.len(),
            Self::Cleared => 0,
            Self::Published { key, message } => key.len() + message.len(),
        }
    }
}

/// A bounded list of consecutive changes.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) list: Vec<Change>,
    /// The number and size of the changes that count against the limits. The extension's own do
    /// not, because its batch bounds them.
    counted: (usize, usize),
    /// Whether changes before those in the list were dropped.
    pub(crate) is_lagged: bool,
}

impl Changes {
    pub(crate) const fn is_empty(&self) -> bool {
        self.list.is_empty() && !self.is_lagged
    }

    /// Appends the changes of one iteration. They count for at most half of each limit, so that a
    /// group of any size reaches an extension that keeps up.
    pub(crate) fn append(&mut self, mut later: Self) {
        if later.is_lagged {
            self.discard();
        }
        if self.list.is_empty() {
            self.list = later.list;
        } else {
            self.list.append(&mut later.list);
        }
        self.counted.0 += later.counted.0.min(CHANGES_MAX / 2);
        self.counted.1 += later.counted.1.min(CHANGE_BYTES_MAX / 2);
        if self.counted.0 > CHANGES_MAX || self.counted.1 > CHANGE_BYTES_MAX {
            self.discard();
        }
    }

    fn discard(&mut self) {
        drop_later(take(&mut self.list));
        (self.counted, self.is_lagged) = ((0, 0), true);
    }
}

/// The changes of one extension's namespaces during the current iteration of the event loop.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    staged: Mutex<Changes>,
    /// Whether the event loop is applying the extension's batch. Relaxed: only it changes storage.
    is_own: AtomicBool,
}

impl Feed {
    pub(crate) fn take(&self) -> Changes {
        let mut staged = self.staged();
        // The next iteration is likely to be as busy, and growing the list would copy it.
        let list = Vec::with_capacity(staged.list.len().min(PREALLOCATED_MAX));
        std::mem::replace(&mut staged, Changes { list, ..Changes::default() })
    }

    pub(crate) fn set_own(&self, is_own: bool) {
        self.is_own.store(is_own, Relaxed);
    }

    fn push(&self, namespace: usize, kind: ChangeKind) {
        let (mut staged, is_own) = (self.staged(), self.is_own.load(Relaxed));
        if !is_own {
            staged.counted = (staged.counted.0 + 1, staged.counted.1 + kind.bytes());
        }
        // Unlocking would otherwise wait for each new cache line of the list.
        weft_cache::prefetch(staged.list.as_ptr().wrapping_add(staged.list.len() + PREFETCH_AHEAD));
        staged.list.push(Change { namespace, is_own, kind });
    }

    fn staged(&self) -> MutexGuard<'_, Changes> {
        self.staged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The feeds that follow one namespace, each with its number for the namespace.
#[derive(Debug, Default)]
pub(super) struct Followers {
    feeds: Mutex<Vec<(Arc<Feed>, usize)>>,
    /// Whether there are any. Relaxed: only the event loop changes storage and followers.
    is_followed: AtomicBool,
}

impl Followers {
    #[inline]
    pub(super) fn any(&self) -> bool {
        self.is_followed.load(Relaxed)
    }

    pub(super) fn add(&self, feed: &Arc<Feed>, namespace: usize) {
        self.feeds().push((Arc::clone(feed), namespace));
        self.is_followed.store(true, Relaxed);
    }

    pub(super) fn remove(&self, feed: &Arc<Feed>) {
        let mut feeds = self.feeds();
        feeds.retain(|(other, _)| !Arc::ptr_eq(other, feed));
        self.is_followed.store(!feeds.is_empty(), Relaxed);
    }

    /// Reports the difference between two states of the entries with one hash.
    #[inline(never)]
    pub(super) fn edited(&self, before: &[entry::Entry], after: &[entry::Entry]) {
        for old in before.iter().filter(|old| !old.is_tombstone) {
            if !after.iter().any(|new| !new.is_tombstone && new.name() == old.name()) {
                self.push(|| ChangeKind::Removed(Entry(old.data().clone())));
            }
        }
        for new in after.iter().filter(|new| !new.is_tombstone) {
            if new.find_in(before).is_none_or(|old| old.deadline != new.deadline) {
                self.set(new);
            }
        }
    }

    pub(super) fn set(&self, entry: &entry::Entry) {
        self.push(|| {
            let (entry, deadline) = Entry::with_deadline(entry);
            ChangeKind::Set(entry, deadline)
        });
    }

    pub(super) fn cleared(&self) {
        self.push(|| ChangeKind::Cleared);
    }

    /// Reports the text of a message record.
    pub(super) fn published(&self, text: &[u8]) {
        let (key, message) = split_message(text);
        self.push(|| ChangeKind::Published { key: key.into(), message: message.into() });
    }

    fn push(&self, kind: impl Fn() -> ChangeKind) {
        self.feeds().iter().for_each(|(feed, namespace)| feed.push(*namespace, kind()));
    }

    fn feeds(&self) -> MutexGuard<'_, Vec<(Arc<Feed>, usize)>> {
        self.feeds.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
