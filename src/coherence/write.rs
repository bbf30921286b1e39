//! Writes: begun before the source changes, ended after.
//!
//! In: a key, and then the value that the source has now. Out: the value stored here, or the key
//! invalidated, and in both cases a record for the other peers.
//!
//! Two commits of one key can reach the caches in another order than the source took them, so the
//! last to arrive knows nothing of who is right. What a write does know is whether anything over its
//! key came since it began. If not, no change that is newer than its own has been told of here; one
//! that is still on its way removes the value when it arrives, since each write publishes after its
//! change. If so, it only invalidates.

use std::fmt;
use std::sync::Arc;

use thiserror::Error;
use weft_proto::limits::TAG_BYTES_MAX;
use weft_proto::wire::note::Note;
use weft_proto::wire::record::RecordKind;

use super::entry_options::EntryOptions;
use super::error::{PublishError, check_key, check_reason};
use super::handle::{Cache, Shared};
use super::publishing::{Call, Portion, Publishing};
use super::queue::{Outgoing, Place, Room};
use super::registry::OwnChange;
use super::reservation::Begun;
use crate::trace;
use weft_cache::{EntryMeta, NotStored, TAGS_MAX};

/// A write that is to begin: see [`Cache::begin_write`]. It waits for room in the publish queue in
/// one of these ways:
///
/// | | |
/// | --- | --- |
/// | `.await` | blocks no thread; needs no runtime of a certain kind |
/// | [`.try_now()`](Self::try_now) | refuses instead of waiting |
/// | [`.blocking()`](Self::blocking) | blocks the thread: for code outside a runtime |
///
/// # Errors
/// All ways fail with [`PublishError::KeyTooLong`], with [`PublishError::ReasonTooLong`], with
/// [`PublishError::TooManyWrites`], and with [`PublishError::Closed`] when the mesh was left.
#[must_use = "no write begins until it is awaited, or ended by `try_now` or `blocking`"]
pub struct BeginWrite<'a, V: Clone + Send + Sync + 'static, K> {
    shared: &'a Arc<Shared<V>>,
    key: K,
    note: Option<Arc<Note>>,
}

impl<'a, V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> BeginWrite<'a, V, K> {
    pub(super) fn new(shared: &'a Arc<Shared<V>>, key: K) -> Self {
        Self { shared, key, note: trace::note() }
    }

    /// Says why, in 128 bytes at most: see [`Invalidate::reason`](crate::Invalidate::reason).
    pub fn reason(mut self, reason: impl AsRef<str>) -> Self {
        if !reason.as_ref().is_empty() {
            let note = Arc::make_mut(self.note.get_or_insert_default());
            note.reason = Some(reason.as_ref().into());
        }
        self
    }

    /// Never waits.
    ///
    /// # Errors
    /// See [`BeginWrite`]; also [`PublishError::Backpressure`] while the publish queue is full.
    pub fn try_now(mut self) -> Result<Write<V>, PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Waits while the publish queue is full, and blocks the thread meanwhile. Not for asynchronous
    /// code: it would hold up everything that runs on this thread.
    ///
    /// # Errors
    /// See [`BeginWrite`].
    pub fn blocking(self) -> Result<Write<V>, PublishError> {
        self.block()
    }
}

impl<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> Call for BeginWrite<'_, V, K> {
    type Done = Write<V>;

    fn attempt(&mut self, _portion: Portion) -> Result<Write<V>, PublishError> {
        let key = self.key.as_ref();
        check_key(key)?;
        check_reason(self.note.as_deref())?;
        if !self.shared.store.is_here() {
            return Err(PublishError::Closed);
        }
        let stays = self.shared.keeps_to_itself(key);
        let place = if stays { None } else { self.shared.publisher.try_begin(1)? };
        let (begun, note) = (Begun::new(self.shared, key), self.note.clone());
        Ok(Write { begun, place, open: true, cascade: false, note })
    }

    fn room(&self) -> Option<Room> {
        self.shared.publisher.room()
    }
}

impl<'a, V: Clone + Send + Sync + 'static, K: AsRef<[u8]>> IntoFuture for BeginWrite<'a, V, K> {
    type Output = Result<Write<V>, PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl<V: Clone + Send + Sync + 'static, K> fmt::Debug for BeginWrite<'_, V, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BeginWrite").finish_non_exhaustive()
    }
}

/// A write under way: the source is about to change, or has changed, and the caches don't know yet.
///
/// [`insert`](Self::insert) ends it with the value that the source has now. Dropping it invalidates
/// the key here and everywhere: after an error, a panic or a cancelled future the change may have
/// happened. Only [`cancel`](Self::cancel) does nothing. None of these waits, or can fail: the place in
/// the publish queue was taken at the beginning.
#[must_use = "a write that is dropped only invalidates"]
pub struct Write<V: Clone + Send + Sync + 'static> {
    begun: Begun<V>,
    /// `None` in a mesh of one.
    place: Option<Place>,
    /// Whether it is to be ended yet.
    open: bool,
    /// What depends on the key goes too.
    cascade: bool,
    note: Option<Arc<Note>>,
}

/// What became of a written value, or of all values of a [group](crate::GroupWrite). Whatever it is, the key
/// was invalidated on the other peers, but for [`Unpublished`](Self::Unpublished).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Written {
    /// It is stored here.
    Stored,
    /// Another write of the key, or an invalidation that covers it, came here after this write had
    /// begun. Which of the two the source took last is not known, so the key is invalidated here too:
    /// the next read loads it.
    Overtaken,
    /// It weighs more than the whole namespace may. The key is invalidated here too.
    TooHeavy {
        /// What the value weighs.
        weight: u32,
        /// What all values of the namespace may weigh together.
        max: u64,
    },
    /// A value can't have so many tags. The key is invalidated here too.
    TooManyTags {
        /// How many it had, or one more than there can be.
        tags: usize,
        /// The most there can be.
        max: usize,
    },
    /// A tag is empty or longer than there can be. The key is invalidated here too.
    TagLength {
        /// The tag's length in bytes.
        len: usize,
        /// The longest tag there can be, in bytes.
        max: usize,
    },
    /// A lease that it was to hang on is not alive here, or was not when the write began. The key is
    /// invalidated here too.
    NoLease,
    /// Too many removed values wait to be dropped: see [`Cache`]. The key is invalidated here too.
    Clogged,
    /// The mesh was left before the write ended. The key is invalidated here, and **no other peer is
    /// told**: end writes before [`Mesh::leave`](crate::Mesh::leave).
    Unpublished,
}

impl From<Result<(), NotStored>> for Written {
    fn from(stored: Result<(), NotStored>) -> Self {
        match stored {
            Ok(()) => Self::Stored,
            Err(NotStored::Overtaken) => Self::Overtaken,
            Err(NotStored::TooHeavy { weight, max }) => Self::TooHeavy { weight, max },
            Err(NotStored::TooManyTags { tags }) => Self::TooManyTags { tags, max: TAGS_MAX },
            Err(NotStored::TagLength { len }) => Self::TagLength { len, max: TAG_BYTES_MAX },
            Err(NotStored::NoLease) => Self::NoLease,
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Write<V> {
    /// The source has changed and holds this value: stores it here, unless the write was overtaken,
    /// and invalidates the key on every other peer.
    pub fn insert(self, value: V) -> Written {
        self.insert_with_options(value, &EntryOptions::new())
    }

    /// As [`insert`](Self::insert), with a time to live, tags or leases of its own. An invalidation of one of
    /// the tags overtakes it too.
    pub fn insert_with_options(mut self, value: V, options: &EntryOptions) -> Written {
        let changing = OwnChange::begin(&self.begun.shared);
        let Begun { shared, key, hash, ticket } = &self.begun;
        if shared.store.is_clogged() {
            // The last to go.
            let _value = shared.store.hold(value);
            shared.store.remove(*hash);
            let published = self.publish(None);
            drop(changing);
            drop(self);
            return if published { Written::Clogged } else { Written::Unpublished };
        }
        let has_room = self.place.as_ref().is_some_and(Place::takes_text);
        let travels = has_room && !self.cascade && options.are_default();
        // Held, since the codec may panic.
        let value = shared.store.hold(value);
        let pushes = shared.pushes.as_ref().filter(|_| travels);
        let push = pushes.and_then(|pushes| pushes.text(key, value.value()));
        let value = value.into_value();
        let store = |meta: EntryMeta<'_>| shared.store.write(*ticket, *hash, key, value, meta);
        let lease = |name: &[u8]| shared.store.lease_tag(name, *ticket);
        let written = Written::from(options.hashed(&shared.publisher, lease, store));
        let push = push.filter(|_| written == Written::Stored);
        if self.publish(push) { written } else { Written::Unpublished }
    }

    /// Drops what depends on the key as well, on every peer, when the write ends: see
    /// [`Invalidate::cascade`](crate::Invalidate::cascade).
    pub const fn cascade(mut self) -> Self {
        self.cascade = true;
        self
    }

    /// The source has not changed, and will not: nothing is invalidated. Where that is not certain,
    /// drop the write instead.
    pub fn cancel(mut self) {
        self.open = false;
    }

    /// Whether [`insert`](Self::insert) would only invalidate by now. It may yet if this says no.
    #[must_use]
    pub fn is_overtaken(&self) -> bool {
        self.begun.is_overtaken()
    }

    /// Tells the other peers, after the change was applied here. If nobody hears of it, the key is
    /// removed, since nobody would tell of changes to come either. `push` is the text that has the new value.
    fn publish(&mut self, push: Option<Vec<u8>>) -> bool {
        self.open = false;
        let Begun { shared, key, hash, .. } = &self.begun;
        if self.cascade {
            shared.store.remove_tag(shared.publisher.dependents(*hash));
        }
        let Some(place) = self.place.take() else { return true };
        let kind = if self.cascade { RecordKind::Cascade } else { RecordKind::Key };
        let record = match push {
            Some(text) => shared.space.push_record(*hash, text),
            None => Outgoing { kind, ..shared.space.record(*hash, key) },
        };
        let scopes = &shared.registry().scopes;
        let note = scopes.for_one(
            shared.space.name.as_str(),
            (!self.cascade).then_some(&key[..]),
            self.note.take(),
        );
        let record = Outgoing { note, ..record };
        let published = place.push(record);
        if !published {
            shared.store.remove(*hash);
        }
        published
    }
}

impl<V: Clone + Send + Sync + 'static> Drop for Write<V> {
    fn drop(&mut self) {
        if self.open {
            let _changing = OwnChange::begin(&self.begun.shared);
            self.begun.shared.store.remove(self.begun.hash);
            self.publish(None);
        }
    }
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Write<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write")
            .field("hash", &self.begun.hash)
            .field("overtaken", &self.is_overtaken())
            .finish_non_exhaustive()
    }
}

/// Why [`Cache::write_through`] has no value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum WriteError<E> {
    /// The write did not begin, and the source was not touched.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// The source failed. It may have changed nonetheless, so the key was invalidated.
    #[error("the source failed")]
    Source(#[source] E),
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Begins a write of `key`. Call it before the source changes, and end the write after.
    ///
    /// ```
    /// # struct Db; impl Db { async fn save(&self, _: &str) -> Result<(), std::io::Error> { Ok(()) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("shop").start().await?, Db);
    /// let users = mesh.cache::<String>("users")?;
    /// let write = users.begin_write("ann").await?; // first,
    /// db.save("Ann").await?; // then the source; if this fails, the write is dropped and invalidates,
    /// write.insert("Ann".to_owned()); // then the cache
    /// assert_eq!(users.get("ann").as_deref(), Some("Ann"));
    /// # Ok(()) }
    /// ```
    ///
    /// **What holds.** When all writes have ended and their records have arrived, no peer holds a value
    /// that is older than the source's, in whatever order writers on any peers committed and ended.
    /// Until then a peer may still serve what it held before. Of writes of one key that overlap on
    /// one peer, the first to end is stored and the others only invalidate; so does a write that
    /// another peer's record overtakes. All who change the source must write like this, or call
    /// [`invalidate`](Self::invalidate) after the change.
    ///
    /// A write holds a place in the publish queue. At most half of the places can be held so: beyond
    /// it, begin fails with [`PublishError::TooManyWrites`] and does not wait, since it would wait for
    /// the application itself.
    pub fn begin_write<K: AsRef<[u8]>>(&self, key: K) -> BeginWrite<'_, V, K> {
        BeginWrite::new(&self.shared, key)
    }

    /// Changes the source and then the cache: [`begin_write`](Self::begin_write), `change`, and
    /// [`insert`](Write::insert) of what it returns, which is returned here as well.
    ///
    /// ```
    /// # struct Db; impl Db { async fn save(&self, _: &str) -> Result<(), std::io::Error> { Ok(()) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db) = (weft::Mesh::standalone("shop").start().await?, Db);
    /// # let users = mesh.cache::<String>("users")?;
    /// let save = async || db.save("Ann").await.map(|()| "Ann".to_owned());
    /// assert_eq!(users.write_through("ann", save).await?, "Ann");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`WriteError::Source`] with the error of `change`: the key was invalidated everywhere, as it is
    /// when `change` panics or this future is dropped. [`WriteError::Publish`] when the write could not
    /// begin: `change` was not called.
    pub async fn write_through<K, F, L, E>(&self, key: K, change: F) -> Result<V, WriteError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L,
        L: Future<Output = Result<V, E>>,
    {
        let write = self.begin_write(key).await?;
        let value = change().await.map_err(WriteError::Source)?;
        // Held, since a clone may panic: then the write ends before the value is dropped.
        let value = self.shared.store.hold(value);
        write.insert(value.value().clone());
        Ok(value.into_value())
    }
}
