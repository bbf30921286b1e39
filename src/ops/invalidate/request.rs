//! Applies an invalidation to the local cache and queues its records for the other peers.
//!
//! Each key becomes one record, and so does a tag, prefix, pattern or namespace. Queue slots are
//! reserved first, so a rejected call changes nothing and an applied change is always published.

use std::array;
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use weft_cache::Pattern;
use weft_proto::id::KeyHash;
#[cfg(feature = "regions")]
use weft_proto::id::Label;
use weft_proto::limits::TARGETS_MAX;
use weft_proto::wire::note::{Note, Priority, Targets};
use weft_proto::wire::record::RecordKind;

use crate::mailbox::Intent;
use crate::ops::refusal::Refusal;
use crate::publish::{Outgoing, Portion, Publisher, RUN_KEYS_MAX, Slots};
use crate::registry::{AnyCache, ChangeGuard, Held, Invalidation, NamespaceRef, Record, Registry};
use crate::trace::{self, Span};
use crate::types::{PublishError, check_key, check_reason, check_tag};

/// A key, tag, prefix or pattern. A UUID with a short prefix fits without allocating.
pub(super) type Text = SmallVec<u8, 48>;

/// How many keys ahead of its removal a key's memory is prefetched. Each needs two cache lines, and
/// a core tracks about two dozen outstanding misses.
const PREFETCH_KEYS: usize = 8;

/// An invalidation that has not been published yet.
pub(super) struct Request<'a> {
    pub(super) target: Target<'a>,
    selector: Selector,
    pub(super) options: Options,
    /// Cleared once the caller has the result, or has opted out.
    pub(super) publishes_on_drop: bool,
    /// Set while the invalidation guards a commit: until it succeeds or is cancelled.
    pub(super) held: Option<Box<Guard>>,
    pub(super) refusal: Option<Refusal>,
    /// The publish span, from the first attempt on.
    pub(super) span: Option<Span>,
}

/// The state of an invalidation that guards a commit: until it succeeds or is cancelled.
pub(super) struct Guard {
    /// Has the peer publish the invalidation if it leaves.
    pub(super) held: Held,
    pub(super) intent: Option<Intent>,
    /// This process's cache, and the ID under which it tracks the loads that overlap the guard.
    pub(super) loads: Option<(Arc<dyn AnyCache>, u64)>,
    pub(super) had_cache: bool,
    pub(super) task: Option<u32>,
    /// `false` until the application has the guard, and so can change the source.
    pub(super) is_committing: bool,
}

/// The namespace to invalidate, and the mesh it belongs to.
#[derive(Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) publisher: &'a Publisher,
    pub(crate) registry: &'a Arc<Registry>,
    pub(crate) namespace: NamespaceOrCache<'a>,
}

/// A namespace, given by its cache or by its name.
#[derive(Clone, Copy)]
pub(crate) enum NamespaceOrCache<'a> {
    Cache(&'a dyn AnyCache, &'a NamespaceRef),
    /// This process may have no cache of that name.
    Name(&'a str),
}

/// The entries that an invalidation covers.
pub(super) enum Selector {
    Key(Text),
    /// The number of keys already published, and all keys.
    Keys(usize, Vec<Text>),
    /// A tag, prefix or pattern, or the whole namespace if there is no text.
    Broad(RecordKind, Option<Text>),
}

#[derive(Default)]
pub(super) struct Options {
    note: Option<Arc<Note>>,
    /// Whether values that depend on the keys are invalidated too.
    pub(super) cascade: bool,
    /// Whether records carry their keys even if those of the namespace do not.
    pub(super) full_keys: bool,
    /// Whether records may use the queue's reserve for dropped invalidations.
    pub(super) uses_reserve: bool,
    /// How long the call waits for queue capacity, if that is limited.
    pub(super) timeout: Option<Duration>,
    /// The error for an unknown peer or zone, or for an invalid region name.
    pub(super) bad_target: Option<Box<PublishError>>,
}

impl<'a> Request<'a> {
    #[inline]
    pub(super) fn new(target: Target<'a>, selector: Selector) -> Self {
        let options = Options { note: trace::note(), ..Options::default() };
        Self {
            target,
            selector,
            options,
            publishes_on_drop: true,
            held: None,
            refusal: None,
            span: None,
        }
    }

    /// Returns the error for a request that stops now, if it has already published some keys.
    pub(super) fn incomplete(&self) -> Option<PublishError> {
        let Selector::Keys(published @ 1.., keys) = &self.selector else { return None };
        Some(PublishError::Incomplete { published: *published, total: keys.len() })
    }

    /// Records on the publish span that the caller receives `error`, and returns it.
    #[cold]
    pub(super) fn fail(&self, error: PublishError) -> PublishError {
        let error = self.incomplete().unwrap_or(error);
        self.span.iter().for_each(|span| span.fail(&error));
        error
    }

    pub(super) fn check(&self) -> Result<(), PublishError> {
        check_reason(self.options.note.as_deref())?;
        if let Some(error) = &self.options.bad_target {
            return Err(PublishError::clone(error));
        }
        let targets = self.options.note.as_ref().and_then(|note| note.targets.as_ref());
        let regions = self.options.note.as_ref().and_then(|note| note.regions.as_ref());
        let largest = targets.map(|list| list.len()).max(regions.map(|list| list.len()));
        if let Some(targets) = largest.filter(|&count| count > TARGETS_MAX) {
            return Err(PublishError::TooManyTargets { targets, max: TARGETS_MAX });
        }
        match &self.selector {
            Selector::Key(key) => check_key(key)?,
            Selector::Keys(_, keys) => keys.iter().try_for_each(|key| check_key(key))?,
            Selector::Broad(kind, text) => {
                let text = text.as_deref().unwrap_or_default();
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

    pub(super) fn apply_locally(&self) -> Result<(), PublishError> {
        self.check()?;
        let Self { target, selector, options, .. } = self;
        let invalidate_local = |cache: &dyn AnyCache, key: &Text| {
            options.invalidate_local_key(cache, target.publisher.hash(key));
        };
        target.with_namespace(|_, cache| {
            cache.into_iter().for_each(AnyCache::mark_local_invalidation);
            match (cache, selector) {
                (None, _) => {}
                (Some(cache), Selector::Key(key)) => invalidate_local(cache, key),
                (Some(cache), Selector::Keys(_, keys)) => {
                    keys.iter().for_each(|key| invalidate_local(cache, key));
                }
                (Some(cache), Selector::Broad(kind, text)) => {
                    let text = text.as_deref().unwrap_or_default();
                    Record::of_text(*kind, text, options.note.as_deref()).apply(cache);
                }
            }
            cache.into_iter().for_each(AnyCache::void_snapshots);
            Ok(())
        })
    }

    /// Applies and publishes the invalidation if the queue has capacity.
    pub(super) fn attempt(&mut self, portion: Portion) -> Result<(), PublishError> {
        if !matches!(self.selector, Selector::Keys(1.., _)) {
            self.check()?;
        }
        let Self { target, selector, options, span, .. } = self;
        if options.note.is_some() && span.is_none() && target.publisher.has_queue() {
            let kind = match selector {
                Selector::Broad(kind, _) => *kind,
                _ => options.key_kind(),
            };
            *span = Some(trace::publishing(&mut options.note, target.namespace(), kind));
        }
        if options.note.as_ref().is_some_and(|note| note.targets.is_some()) {
            target.with_namespace(|_, cache| {
                cache.into_iter().for_each(AnyCache::mark_local_invalidation);
                Ok(())
            })?;
        }
        match selector {
            Selector::Key(key) => target.invalidate_keys(array::from_ref(key), options),
            Selector::Broad(kind, text) => target.invalidate_broad(*kind, text.as_deref(), options),
            Selector::Keys(published, keys) => {
                if portion == Portion::Whole {
                    return target.invalidate_keys(&keys[*published..], options);
                }
                let mut keys_max = RUN_KEYS_MAX;
                while let Some(part) = keys[*published..].chunks(keys_max).next() {
                    match target.invalidate_keys(part, options) {
                        Ok(()) => *published += part.len(),
                        // Fewer keys may still fit.
                        Err(PublishError::Backpressure) if part.len() > 1 => {
                            keys_max = part.len() / 2;
                        }
                        Err(error) => return Err(error),
                    }
                }
                Ok(())
            }
        }
    }

    /// Returns the records at normal priority, each with whether other peers receive it.
    pub(super) fn records(&self) -> Result<Vec<(Outgoing, bool)>, PublishError> {
        self.check()?;
        let Self { target, selector, options, .. } = self;
        let (note, cascade, full_keys) = (options.note.clone(), options.cascade, options.full_keys);
        let mut options = Options { note, cascade, full_keys, ..Options::default() };
        options.set_priority(Priority::Normal);
        let has_queue = target.publisher.takes_records();
        target.with_namespace(|namespace, cache| {
            let of_key = |key: &Text| {
                let is_shared =
                    options.involves_peers() || cache.is_none_or(|it| it.publishes(key));
                let record = options.record(target, namespace, target.publisher.hash(key), key);
                (record, has_queue && is_shared)
            };
            Ok(match selector {
                _ if cache.is_none() && !has_queue => Vec::new(),
                Selector::Key(key) => vec![of_key(key)],
                Selector::Keys(_, keys) => keys.iter().map(of_key).collect(),
                Selector::Broad(kind, text) => {
                    let note = options.scoped_note(target, namespace.name.as_str(), None);
                    let record = namespace.broad_record(*kind, text.as_deref());
                    vec![(Outgoing { note, ..record }, has_queue)]
                }
            })
        })
    }

    #[cfg(feature = "regions")]
    pub(super) fn regions(&self) -> std::collections::BTreeSet<Option<Arc<[Label]>>> {
        let Self { target, selector, options, .. } = self;
        let regions_for = |key: Option<&Text>| {
            let key = key.map(Text::as_slice);
            let is_local = target.with_namespace(|namespace, cache| {
                Ok(namespace.is_local
                    || cache.zip(key).is_some_and(|(cache, key)| !cache.publishes(key)))
            });
            let note = options.scoped_note(target, target.namespace(), key);
            let has_targets = note.as_ref().is_some_and(|note| note.targets.is_some());
            if is_local == Ok(true) || has_targets {
                Some([].into())
            } else {
                note?.regions.clone()
            }
        };
        match selector {
            Selector::Key(key) => [regions_for(Some(key))].into(),
            Selector::Keys(_, keys) => keys.iter().map(Some).map(regions_for).collect(),
            Selector::Broad(..) => [regions_for(None)].into(),
        }
    }
}

impl Options {
    pub(super) fn reject(&mut self, error: PublishError) {
        self.bad_target = Some(Box::new(error));
    }

    pub(super) fn note(&mut self) -> &mut Note {
        Arc::make_mut(self.note.get_or_insert_default())
    }

    pub(super) fn targets(&mut self) -> &mut Targets {
        Arc::make_mut(self.note().targets.get_or_insert_default())
    }

    const fn key_kind(&self) -> RecordKind {
        if self.cascade { RecordKind::Cascade } else { RecordKind::Key }
    }

    fn is_soft(&self) -> bool {
        self.note.as_ref().is_some_and(|note| note.soft)
    }

    /// Returns whether the invalidation names other peers or waits for them.
    fn involves_peers(&self) -> bool {
        self.note.as_ref().is_some_and(|note| note.urgent || note.targets.is_some())
    }

    pub(super) fn set_priority(&mut self, priority: Priority) {
        if priority != Priority::Normal || self.note.is_some() {
            self.note().priority = priority;
        }
    }

    pub(super) fn priority(&self) -> Priority {
        self.note.as_ref().map_or(Priority::Normal, |note| note.priority)
    }

    /// Removes a key from the local cache.
    #[inline]
    fn invalidate_local_key(&self, cache: &dyn AnyCache, hash: KeyHash) {
        if self.cascade {
            cache.note_cascade();
            cache.apply_as(self.is_soft(), Invalidation::Cascade(hash));
        } else {
            cache.apply_as(self.is_soft(), Invalidation::Keys(&[hash.0]));
        }
    }

    /// Returns the annotation for a record, with the scope of `key` or of the whole namespace.
    #[inline]
    fn scoped_note(
        &self,
        target: &Target<'_>,
        namespace: &str,
        key: Option<&[u8]>,
    ) -> Option<Arc<Note>> {
        target.registry.scopes.for_one(namespace, key.filter(|_| !self.cascade), self.note.clone())
    }

    /// Returns `true` if the [record](Self::record) of every key is a plain one.
    #[inline]
    fn is_plain(&self, target: &Target<'_>, namespace: &NamespaceRef) -> bool {
        matches!(self, Self { note: None, cascade: false, full_keys: false, .. })
            && !namespace.sends_keys(&target.registry.key_requests)
            && !target.registry.scopes.covers(namespace.name.as_str())
    }

    /// Returns the record that invalidates `key` on other peers.
    fn record(
        &self,
        target: &Target<'_>,
        namespace: &NamespaceRef,
        hash: KeyHash,
        key: &[u8],
    ) -> Outgoing {
        let kind = self.key_kind();
        let note = self.scoped_note(target, namespace.name.as_str(), Some(key));
        let mut record =
            Outgoing { kind, note, ..namespace.record(hash, key, &target.registry.key_requests) };
        if self.full_keys {
            record.text.get_or_insert_with(|| key.into());
        }
        record
    }
}

impl Target<'_> {
    pub(crate) fn namespace(&self) -> &str {
        match self.namespace {
            NamespaceOrCache::Cache(_, namespace) => namespace.name.as_str(),
            NamespaceOrCache::Name(name) => name,
        }
    }

    /// Returns this process's cache of the namespace, if it has one.
    pub(super) fn cache(&self) -> Option<Arc<dyn AnyCache>> {
        match self.namespace {
            // In a fork, the registry's lock may be held forever.
            _ if !self.registry.mailbox().is_here() => None,
            NamespaceOrCache::Cache(_, namespace) => {
                self.registry.any_cache(namespace.name.as_str())
            }
            NamespaceOrCache::Name(name) => self.registry.cache_named(name),
        }
    }

    #[inline]
    fn reserve(
        &self,
        records: usize,
        options: &Options,
    ) -> Result<Option<Slots<'_>>, PublishError> {
        if options.uses_reserve {
            self.publisher.try_reserve_for_dropped(records)
        } else {
            self.publisher.try_reserve(records, options.priority())
        }
    }

    /// Invalidates all of the keys, or none. Generic, so that the loops vanish for a single key.
    fn invalidate_keys<K>(&self, keys: &K, options: &Options) -> Result<(), PublishError>
    where
        K: AsRef<[Text]> + ?Sized,
    {
        self.with_namespace(|namespace, cache| {
            let (keys, mut single, mut several) = (keys.as_ref(), [0], Vec::new());
            let hashes = if keys.len() == 1 {
                &mut single[..]
            } else {
                several.resize(keys.len(), 0);
                &mut several[..]
            };
            hashes.iter_mut().zip(keys).for_each(|(hash, key)| *hash = self.publisher.hash(key).0);
            let mut ahead = hashes.iter().map(|&hash| KeyHash(hash));
            if let Some(cache) = cache {
                // Overlaps the memory accesses with the reservation.
                ahead.by_ref().take(PREFETCH_KEYS).for_each(|hash| cache.prefetch(hash));
            }
            let is_published =
                |key: &Text| options.involves_peers() || cache.is_none_or(|it| it.publishes(key));
            let count = keys.iter().filter(|key| is_published(key)).count();
            let slots = if count == 0 { None } else { self.reserve(count, options)? };
            if let Some(cache) = cache {
                // One at a time, because the value of a later key may be loaded from an earlier
                // one, and only the event loop may freeze the cache.
                for &hash in &*hashes {
                    ahead.next().into_iter().for_each(|later| cache.prefetch(later));
                    options.invalidate_local_key(cache, KeyHash(hash));
                }
            }
            let Some(mut slots) = slots else { return Ok(()) };
            if count == keys.len() && options.is_plain(self, namespace) {
                slots.push_keys(&namespace.name, hashes);
                return Ok(());
            }
            for (key, &hash) in keys.iter().zip(&*hashes) {
                if count == keys.len() || is_published(key) {
                    slots.push(options.record(self, namespace, KeyHash(hash), key));
                }
            }
            Ok(())
        })
    }

    fn invalidate_broad(
        &self,
        kind: RecordKind,
        text: Option<&[u8]>,
        options: &Options,
    ) -> Result<(), PublishError> {
        self.with_namespace(|namespace, cache| {
            let slots = self.reserve(1, options)?;
            if let Some(cache) = cache {
                Record::of_text(kind, text.unwrap_or_default(), options.note.as_deref())
                    .apply(cache);
            }
            if let Some(mut slots) = slots {
                let record = namespace.broad_record(kind, text);
                let note = options.scoped_note(self, namespace.name.as_str(), None);
                slots.push(Outgoing { note, ..record });
            }
            Ok(())
        })
    }

    /// Calls `call` with the namespace and its local cache, if there is one.
    #[inline]
    pub(crate) fn with_namespace<R>(
        &self,
        call: impl FnOnce(&NamespaceRef, Option<&dyn AnyCache>) -> Result<R, PublishError>,
    ) -> Result<R, PublishError> {
        let by_name;
        let (namespace, cache) = match self.namespace {
            NamespaceOrCache::Cache(cache, namespace) => (namespace, Some(cache)),
            NamespaceOrCache::Name(name) => {
                by_name = (self.registry.namespace(name)?, self.registry.cache_named(name));
                if by_name.1.is_none() {
                    self.registry.resumption().mark_missed(name);
                }
                (&by_name.0, by_name.1.as_deref())
            }
        };
        let _changing = cache.map(ChangeGuard::begin);
        call(namespace, cache)
    }
}
