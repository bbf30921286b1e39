//! Invalidations of what the whole mesh holds: one builder for all of them.
//!
//! In: what to drop, of which namespace. Out: dropped here, and a record for each key, or one for all that
//! a tag, a prefix or a pattern covers, in the publish queue. Places in the queue are taken first, so what
//! is refused has changed nothing, and what has changed something is on its way to the others.

use std::fmt;
use std::sync::Arc;

use weft_proto::id::{KeyHash, Label, PeerName};
use weft_proto::limits::TARGETS_MAX;
use weft_proto::wire::note::{Note, Priority, Targets};
use weft_proto::wire::record::RecordKind;

use super::acks::Acked;
use super::error::{PublishError, check_key, check_reason, check_tag};
use super::publisher::Publisher;
use super::publishing::{Call, Portion, Publishing};
use super::queue::{Outgoing, Room};
use super::registry::{AnyCache, Changing, Invalidation, Registry, Space};
use super::token::ConsistencyToken;
use crate::trace;
use weft_cache::Pattern;

/// Drops values here and on every other peer; loads and writes of them that are under way, here or
/// there, are not stored. Made by [`Cache::invalidate`](crate::Cache::invalidate) and its likes.
///
/// Nothing happens before it is ended in one of these ways, which differ while the publish queue is
/// full:
///
/// | | |
/// | --- | --- |
/// | `.await` | waits, and blocks no thread; needs no runtime of a certain kind |
/// | [`.try_now()`](Self::try_now) | refuses |
/// | [`.blocking()`](Self::blocking) | blocks the thread: for code outside a runtime |
/// | [`.token()`](Self::token)`.await` | waits, and returns a [`ConsistencyToken`] |
/// | [`.acked(n)`](Self::acked)`.await` | waits until `n` other peers have applied it |
/// | `.wait(&regions, stage).await` | waits until other regions have it; with the feature `regions` |
/// | [`.local()`](Self::local) | drops values here only, and never waits |
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.invalidate("ann").await?;
/// users.invalidate_keys(["ann", "bob"]).try_now()?;
/// users.invalidate_tag("staff").reason("roles were changed").await?;
/// users.invalidate_all().blocking()?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// All ways fail with [`PublishError::KeyTooLong`], [`PublishError::TagLength`],
/// [`PublishError::Pattern`], [`PublishError::Cascade`], [`PublishError::ReasonTooLong`],
/// [`PublishError::UnknownTarget`], [`PublishError::TooManyTargets`] or [`PublishError::Namespace`], and, but
/// for `local`, with [`PublishError::Closed`] when the mesh was left. Nothing was changed then, but that the
/// first of several keys may be invalidated when the mesh is left meanwhile.
#[must_use = "nothing is invalidated until it is awaited, or ended by `try_now` or `blocking`"]
pub struct Invalidate<'a, K = &'static str> {
    target: Target<'a>,
    what: What<K>,
    options: Options,
}

/// Whose values are dropped.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) publisher: &'a Publisher,
    pub(crate) registry: &'a Registry,
    pub(crate) space: Named<'a>,
}

/// How the namespace is known.
#[derive(Clone, Copy)]
pub(crate) enum Named<'a> {
    Cache(&'a dyn AnyCache, &'a Space),
    /// Perhaps there is no cache of it here.
    Name(&'a str),
}

enum What<K> {
    Key(K),
    /// How many are done, and all.
    Keys(usize, Vec<K>),
    /// A tag, a prefix, a pattern, or without a text the namespace.
    Broad(RecordKind, Option<K>),
}

/// How it is to be done.
#[derive(Default)]
struct Options {
    note: Option<Arc<Note>>,
    /// What depends on the keys goes too.
    cascade: bool,
    /// A peer or a zone that nobody knows.
    unknown: Option<Box<str>>,
}

impl<'a, K: AsRef<[u8]>> Invalidate<'a, K> {
    fn new(target: Target<'a>, what: What<K>) -> Self {
        let options = Options { note: trace::note(), cascade: false, unknown: None };
        Self { target, what, options }
    }

    pub(crate) fn key(target: Target<'a>, key: K) -> Self {
        Self::new(target, What::Key(key))
    }

    pub(crate) fn keys(target: Target<'a>, keys: Vec<K>) -> Self {
        Self::new(target, What::Keys(0, keys))
    }

    pub(crate) fn tag(target: Target<'a>, tag: K) -> Self {
        Self::new(target, What::Broad(RecordKind::Tag, Some(tag)))
    }

    pub(crate) fn prefix(target: Target<'a>, prefix: K) -> Self {
        Self::new(target, What::Broad(RecordKind::Prefix, Some(prefix)))
    }

    pub(crate) fn pattern(target: Target<'a>, pattern: K) -> Self {
        Self::new(target, What::Broad(RecordKind::Pattern, Some(pattern)))
    }

    /// Says why, in 128 bytes at most: whoever [watches](crate::Mesh::watch) on any peer reads it.
    pub fn reason(mut self, reason: impl AsRef<str>) -> Self {
        let reason = reason.as_ref();
        if !reason.is_empty() {
            self.options.note().reason = Some(reason.into());
        }
        self
    }

    /// Lets caches that keep stale values show them, marked, while they are loaded anew: see
    /// [`Cache::get_or_load_stale`](crate::Cache::get_or_load_stale). All others drop them as ever. For
    /// changes that may be seen late: when much goes at once, its source is not asked for all of it at once.
    pub fn soft(mut self) -> Self {
        self.options.note().soft = true;
        self
    }

    /// Whether it goes ahead of those that wait in the publish queue, also when that is full. Once numbered, all
    /// are equal. 1,024 records of a high priority can wait at a time.
    pub fn priority(mut self, priority: Priority) -> Self {
        if priority != Priority::Normal || self.options.note.is_some() {
            self.options.note().priority = priority;
        }
        self
    }

    /// Drops it here and on these peers only, and on those [of some zones](Self::only_zones). At most 32 can be
    /// named. One that is down drops it when it is back.
    pub fn only_peers<P: AsRef<str>>(mut self, peers: impl IntoIterator<Item = P>) -> Self {
        let requests = Arc::clone(self.target.registry.token_requests());
        for peer in peers {
            let peer = peer.as_ref();
            match PeerName::new(peer).ok().map(|name| name.id()) {
                Some(id) if requests.knows_peer(id) => self.options.targets().peers.push(id),
                _ => self.options.unknown = Some(peer.into()),
            }
        }
        self
    }

    /// Drops it here and on the peers in these zones only: see [`only_peers`](Self::only_peers).
    pub fn only_zones<Z: AsRef<str>>(mut self, zones: impl IntoIterator<Item = Z>) -> Self {
        let requests = Arc::clone(self.target.registry.token_requests());
        for zone in zones {
            let zone = zone.as_ref();
            match Label::new(zone) {
                Ok(label) if requests.knows_zone(&label) => {
                    self.options.targets().zones.push(label)
                }
                _ => self.options.unknown = Some(zone.into()),
            }
        }
        self
    }

    /// Drops it in this region and in these others only, of those that [gateways](crate::MeshBuilder::separate_regions) carry the
    /// namespace to: at most 32. With none it does not leave this one. Unless this is called, the [scope](crate::Scope) of
    /// each key decides. Regions that are not named pass it on, and drop nothing.
    pub fn only_regions<R: AsRef<str>>(mut self, regions: impl IntoIterator<Item = R>) -> Self {
        let mut labels = Vec::new();
        for region in regions {
            match Label::new(region.as_ref()) {
                Ok(label) if !label.as_str().is_empty() => labels.push(label),
                _ => self.options.unknown = Some(region.as_ref().into()),
            }
        }
        self.options.note().regions = Some(labels.into());
        self
    }

    /// Drops what depends on the keys as well, on every peer: the values that were stored with
    /// [`EntryOptions::depends_on`](crate::EntryOptions::depends_on) one of them. What depends on those in
    /// turn stays, unless it names the key itself. For keys only: which ones a tag, a prefix or a pattern
    /// covers no peer knows, so [`PublishError::Cascade`] refuses it there.
    pub const fn cascade(mut self) -> Self {
        self.options.cascade = true;
        self
    }

    /// Waits until so many other peers have applied it: see [`Acked`], which says in how many zones, and for
    /// how long. If there are fewer, it is refused before anything is dropped. Where it names peers or zones,
    /// only these count.
    pub fn acked(self, peers: usize) -> Acked<'a>
    where
        K: Send + 'a,
    {
        self.urgent(Some(peers))
    }

    /// As [`acked`](Self::acked), by every member that is live when the record is numbered.
    pub fn acked_by_all(self) -> Acked<'a>
    where
        K: Send + 'a,
    {
        self.urgent(None)
    }

    fn urgent(mut self, peers: Option<usize>) -> Acked<'a>
    where
        K: Send + 'a,
    {
        self.options.note().urgent = true;
        let (targets, priority) = (self.options.note().targets.clone(), self.options.priority());
        let acked = Acked::new(self.target.registry, peers);
        acked.of(Box::pin(self.into_future()), targets, priority)
    }

    /// Tells now what would otherwise be refused at the end for what it says.
    ///
    /// # Errors
    /// See [`Invalidate`].
    pub fn check(&self) -> Result<(), PublishError> {
        check_reason(self.options.note.as_deref())?;
        if let Some(name) = &self.options.unknown {
            return Err(PublishError::UnknownTarget { name: name.to_string() });
        }
        let targets = self.options.note.as_ref().and_then(|note| note.targets.as_ref());
        let regions = self.options.note.as_ref().and_then(|note| note.regions.as_ref());
        let most = targets.map(|all| all.len()).max(regions.map(|all| all.len()));
        if let Some(targets) = most.filter(|&all| all > TARGETS_MAX) {
            return Err(PublishError::TooManyTargets { targets, max: TARGETS_MAX });
        }
        match &self.what {
            What::Key(key) => check_key(key.as_ref())?,
            What::Keys(_, keys) => keys.iter().try_for_each(|key| check_key(key.as_ref()))?,
            What::Broad(kind, text) => {
                let text = text.as_ref().map(AsRef::as_ref).unwrap_or_default();
                if self.options.cascade && *kind != RecordKind::Namespace {
                    return Err(PublishError::Cascade);
                }
                match kind {
                    RecordKind::Tag => check_tag(text)?,
                    RecordKind::Pattern => drop(Pattern::new(text)?),
                    _ => check_key(text)?,
                }
            }
        }
        Ok(())
    }

    /// Drops the values here only, and publishes nothing.
    ///
    /// # Errors
    /// See [`Invalidate`].
    pub fn local(self) -> Result<(), PublishError> {
        self.check()?;
        let Self { target, what, options } = &self;
        let drop_key =
            |cache: &dyn AnyCache, key: &K| options.drop_key(target, cache, key.as_ref());
        target.within(|_, cache| {
            cache.into_iter().for_each(AnyCache::drops_alone);
            match (cache, what) {
                (None, _) => {}
                (Some(cache), What::Key(key)) => drop_key(cache, key),
                (Some(cache), What::Keys(_, keys)) => {
                    keys.iter().for_each(|key| drop_key(cache, key));
                }
                (Some(cache), What::Broad(kind, text)) => {
                    let text = text.as_ref().map(AsRef::as_ref).unwrap_or_default();
                    cache.apply_text(options.is_soft(), *kind, text);
                }
            }
            Ok(())
        })
    }

    /// Never waits.
    ///
    /// # Errors
    /// See [`Invalidate`]; also [`PublishError::Backpressure`] while the publish queue has no room for
    /// a record of each key. Nothing was changed then.
    pub fn try_now(mut self) -> Result<(), PublishError> {
        self.attempt(Portion::Whole)
    }

    /// Waits while the publish queue is full, and blocks the thread meanwhile. Not for asynchronous
    /// code: it would hold up everything that runs on this thread.
    ///
    /// # Errors
    /// See [`Invalidate`].
    pub fn blocking(self) -> Result<(), PublishError> {
        self.block()
    }

    /// As `.await`, and returns a token by which a reader on any peer can ask not to see the time
    /// before: see [`Cache::get_at_least`](crate::Cache::get_at_least). Costs a turn of the mesh's
    /// loop more.
    ///
    /// # Errors
    /// See [`Invalidate`]. Two can also be about the token alone, with everything invalidated:
    /// [`PublishError::Backpressure`] when too many ask for tokens at once, and
    /// [`PublishError::Closed`] when the mesh is just being left.
    pub async fn token(self) -> Result<ConsistencyToken, PublishError> {
        let requests = self.target.registry.token_requests();
        self.await?;
        requests.issue().await
    }
}

#[cfg(feature = "regions")]
impl<K: AsRef<[u8]>> Invalidate<'_, K> {
    pub(crate) fn namespace(&self) -> &str {
        match self.target.space {
            Named::Cache(_, space) => space.name.as_str(),
            Named::Name(name) => name,
        }
    }

    /// The regions that its parts go to, where its namespace is carried; `None` for all.
    pub(crate) fn regions(&self) -> std::collections::BTreeSet<Option<Arc<[Label]>>> {
        let Self { target, what, options } = self;
        let of = |key: Option<&K>| {
            let key = key.map(AsRef::as_ref);
            let stays = target.within(|space, cache| {
                Ok(space.is_local
                    || cache.zip(key).is_some_and(|(cache, key)| !cache.publishes(key)))
            });
            let note = options.scoped(target, self.namespace(), key);
            let is_for_some = note.as_ref().is_some_and(|note| note.targets.is_some());
            if stays == Ok(true) || is_for_some { Some([].into()) } else { note?.regions.clone() }
        };
        match what {
            What::Key(key) => [of(Some(key))].into(),
            What::Keys(_, keys) => keys.iter().map(Some).map(of).collect(),
            What::Broad(..) => [of(None)].into(),
        }
    }
}

impl<'a> Invalidate<'a> {
    pub(crate) fn all(target: Target<'a>) -> Self {
        Self::new(target, What::Broad(RecordKind::Namespace, None))
    }
}

impl<K: AsRef<[u8]>> Call for Invalidate<'_, K> {
    type Done = ();

    fn attempt(&mut self, portion: Portion) -> Result<(), PublishError> {
        if !matches!(self.what, What::Keys(1.., _)) {
            self.check()?;
        }
        let Self { target, what, options } = self;
        if options.note.as_ref().is_some_and(|note| note.targets.is_some()) {
            target.within(|_, cache| {
                cache.into_iter().for_each(AnyCache::drops_alone);
                Ok(())
            })?;
        }
        match what {
            What::Key(key) => target.drop_key(key.as_ref(), options),
            What::Broad(kind, text) => {
                target.drop_broad(*kind, text.as_ref().map(AsRef::as_ref), options)
            }
            What::Keys(done, keys) => {
                if portion == Portion::Whole {
                    return target.drop_keys(&keys[*done..], options);
                }
                while let Some(key) = keys.get(*done) {
                    target.drop_key(key.as_ref(), options)?;
                    *done += 1;
                }
                Ok(())
            }
        }
    }

    fn room(&self) -> Option<Room> {
        self.target.publisher.room()
    }
}

impl<'a, K: AsRef<[u8]>> IntoFuture for Invalidate<'a, K> {
    type Output = Result<(), PublishError>;
    type IntoFuture = Publishing<Self>;

    fn into_future(self) -> Publishing<Self> {
        Publishing::new(self)
    }
}

impl<K> fmt::Debug for Invalidate<'_, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Invalidate").finish_non_exhaustive()
    }
}

impl Options {
    fn note(&mut self) -> &mut Note {
        Arc::make_mut(self.note.get_or_insert_default())
    }

    fn targets(&mut self) -> &mut Targets {
        Arc::make_mut(self.note().targets.get_or_insert_default())
    }

    fn is_soft(&self) -> bool {
        self.note.as_ref().is_some_and(|note| note.soft)
    }

    /// Whether it names other peers, or waits for them.
    fn needs_others(&self) -> bool {
        self.note.as_ref().is_some_and(|note| note.urgent || note.targets.is_some())
    }

    fn priority(&self) -> Priority {
        self.note.as_ref().map_or(Priority::Normal, |note| note.priority)
    }

    /// Drops a key here.
    #[inline]
    fn drop_key(&self, target: &Target<'_>, cache: &dyn AnyCache, key: &[u8]) {
        let hash = target.publisher.hash(key);
        if self.cascade {
            cache.apply_as(self.is_soft(), Invalidation::Cascade(hash));
        } else {
            cache.apply_as(self.is_soft(), Invalidation::Keys(&[hash.0]));
        }
    }

    /// The note of a record about a key, or about any.
    #[inline]
    fn scoped(
        &self,
        target: &Target<'_>,
        namespace: &str,
        key: Option<&[u8]>,
    ) -> Option<Arc<Note>> {
        target.registry.scopes.for_one(namespace, key.filter(|_| !self.cascade), self.note.clone())
    }

    /// What tells the others to drop a key.
    fn record(&self, target: &Target<'_>, space: &Space, hash: KeyHash, key: &[u8]) -> Outgoing {
        let kind = if self.cascade { RecordKind::Cascade } else { RecordKind::Key };
        let note = self.scoped(target, space.name.as_str(), Some(key));
        Outgoing { kind, note, ..space.record(hash, key) }
    }
}

impl Target<'_> {
    #[inline]
    fn drop_key(&self, key: &[u8], options: &Options) -> Result<(), PublishError> {
        let hash = self.publisher.hash(key);
        self.within(|space, cache| {
            if let Some(cache) = cache {
                cache.prefetch(hash); // it comes while a slot is reserved
                if !options.needs_others() && !cache.publishes(key) {
                    options.drop_key(self, cache, key);
                    return Ok(());
                }
            }
            let slots = self.publisher.try_reserve(1, options.priority())?;
            if let Some(cache) = cache {
                options.drop_key(self, cache, key);
            }
            if let Some(mut slots) = slots {
                slots.push(options.record(self, space, hash, key));
            }
            Ok(())
        })
    }

    fn drop_keys<K: AsRef<[u8]>>(&self, keys: &[K], options: &Options) -> Result<(), PublishError> {
        self.within(|space, cache| {
            // Keys are asked for their bytes before anything changes: that is the application's code.
            let record = |key: &K| {
                options.record(self, space, self.publisher.hash(key.as_ref()), key.as_ref())
            };
            let records: Vec<Outgoing> = keys.iter().map(record).collect();
            let all = options.needs_others();
            let publishes = |cache: &dyn AnyCache, key: &K| all || cache.publishes(key.as_ref());
            let is_published = |key: &K| cache.is_none_or(|cache| publishes(cache, key));
            let published: Vec<bool> = keys.iter().map(is_published).collect();
            let count = published.iter().filter(|is| **is).count();
            let slots = match count {
                0 => None,
                _ => self.publisher.try_reserve(count, options.priority())?,
            };
            if let Some(cache) = cache {
                let hashes = records.iter().map(|record| record.hash);
                let soft = options.is_soft();
                if options.cascade {
                    hashes.for_each(|hash| cache.apply_as(soft, Invalidation::Cascade(hash)));
                } else {
                    let hashes: Vec<u64> = hashes.map(|hash| hash.0).collect();
                    cache.apply_as(soft, Invalidation::Keys(&hashes));
                }
            }
            if let Some(mut slots) = slots {
                let records =
                    records.into_iter().zip(published).filter(|(_, published)| *published);
                records.for_each(|(record, _)| slots.push(record));
            }
            Ok(())
        })
    }

    fn drop_broad(
        &self,
        kind: RecordKind,
        text: Option<&[u8]>,
        options: &Options,
    ) -> Result<(), PublishError> {
        self.within(|space, cache| {
            let slots = self.publisher.try_reserve(1, options.priority())?;
            if let Some(cache) = cache {
                cache.apply_text(options.is_soft(), kind, text.unwrap_or_default());
            }
            if let Some(mut slots) = slots {
                let record = space.broad_record(kind, text);
                let note = options.scoped(self, space.name.as_str(), None);
                slots.push(Outgoing { note, ..record });
            }
            Ok(())
        })
    }

    /// With the namespace, and its cache if there is one here.
    #[inline]
    pub(super) fn within<R>(
        &self,
        call: impl FnOnce(&Space, Option<&dyn AnyCache>) -> Result<R, PublishError>,
    ) -> Result<R, PublishError> {
        match self.space {
            Named::Cache(cache, space) => {
                let _changing = Changing::begin(cache);
                call(space, Some(cache))
            }
            Named::Name(name) => {
                let space = self.registry.space(name)?;
                let cache = self.registry.cache_named(name);
                if cache.is_none() {
                    self.registry.resumption().unheard_of(name);
                }
                let _changing = cache.as_deref().map(Changing::begin);
                call(&space, cache.as_deref())
            }
        }
    }
}
