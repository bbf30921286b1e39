//! Read-through loading with single-flight deduplication of concurrent misses.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use weft_cache::flight::{
    Arrival, Brought, Caller, Flights, HEDGE_AFTER, HedgeLimit, LoadFailure, Loads, Outcome,
    Privacy, Stall,
};
use weft_cache::{EntryMeta, Store, Ticket, Usage};
use weft_proto::id::KeyHash;

use super::Shared;
use super::answer::{Answer, FillMode, Load};
use super::handle::Cache;
use crate::bugs::StalenessBug;
use crate::trace::LoadTrace;
use crate::types::LoadError;

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns the cached value for `key`, or calls `loader` and caches its result.
    ///
    /// Concurrent calls for one key share a single load and receive its value or its error
    /// (single-flight). Loads affect only the local cache and are never published.
    ///
    /// A value that replaces a stale one keeps its tags, dependencies and lease, but the loader
    /// cannot attach any. For such keys, use [`read_through_with`](Self::read_through_with).
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn user(&self, id: &str) -> std::io::Result<String> { Ok(format!("user {id}")) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (db, id) = (Db, "ann");
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache::<String>("users")?;
    /// let ann = users.read_through(id, || db.user(id)).await?;
    /// assert_eq!(users.get(id), Some(ann));
    /// # Ok(()) }
    /// ```
    ///
    /// # Execution and cancellation
    ///
    /// The loader runs within this call, on any executor, so it can borrow. If the call is
    /// cancelled, the newest waiter starts again with its own loader. If loads can take longer than
    /// any caller waits, use [`get_or_load`](Self::get_or_load).
    ///
    /// A load that hangs normally delays other callers for five seconds. See
    /// [`load_timeout`](super::CacheBuilder::load_timeout).
    ///
    /// # What is cached
    ///
    /// - If the key is invalidated during the load, the callers already waiting receive the value,
    ///   but it is not stored. Later callers start a new load.
    /// - A value's tags are known only when its load ends, so after a tag invalidation later
    ///   callers may wait for the old load first. They then use the next one, even if that cannot
    ///   be stored either, so a caller waits for two loads at most.
    /// - With [`max_staleness`](super::CacheBuilder::max_staleness), a caller does not join a load
    ///   whose result could be too stale for it.
    /// - A value that alone exceeds the cache's maximum weight is returned but not stored.
    /// - Errors are not cached. The next caller starts a new load.
    /// - A load [within a write](crate::Write#loads-during-a-write) of its key answers only its own
    ///   caller.
    ///
    /// Callers whose loaders have different error types do not share a load.
    ///
    /// # Nested loads
    ///
    /// A loader may load other keys, from this cache or others. If it waits for its own key,
    /// directly or through other loads, it gets [`LoadError::Recursive`]. A cycle that passes
    /// through a separate task or thread is not detected, and is treated as a hung load.
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if the key is too long, or if the loader fails, panics or times out.
    /// For loaders that return `anyhow::Error`, see [`FlattenErr`](super::FlattenErr).
    #[doc(alias("get_with", "try_get_with", "get_or_insert_with", "single_flight"))]
    pub async fn read_through<K, F, L, E>(&self, key: K, loader: F) -> Result<V, LoadError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L,
        L: Future<Output = Result<V, E>>,
        E: Send + Sync + 'static,
    {
        let key = key.as_ref();
        let shared = &self.shared;
        shared.begin_read(key)?;
        let hash = shared.hash(key);
        if let Some(found) = shared.store.with(hash, key, |entry| entry.value().clone()) {
            return Ok(found);
        }
        let caller = self.miss(hash, key).await;
        let options = FillMode::Plain(shared.store.tags_to_keep(hash, key));
        let load = move || loader().map_ok(|value| Brought { value, options });
        let trace = LoadTrace::current(self.namespace());
        // Boxing keeps the future of a hit small.
        self.result(Box::pin(caller.load_borrowed(move || trace.run(load))).await)
    }

    /// Like [`read_through`](Self::read_through), but lets the loader control how its value is
    /// cached.
    ///
    /// The loader receives a [`Load`] and returns an [`Answer`], which can set a time to live and
    /// tags, decline to store the value, or confirm that the previous one is still valid. A value from
    /// a call that cannot attach tags, such as `read_through`, is loaded again.
    ///
    /// # Examples
    ///
    /// ```
    /// # struct Db; impl Db { async fn team_of(&self, _: &str) -> std::io::Result<Option<String>> { Ok(None) } }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mesh, db, id) = (weft::Mesh::standalone("shop").start().await?, Db, "ann");
    /// use weft::{Answer, EntryOptions};
    /// let teams = mesh.cache::<Option<String>>("teams")?;
    /// let load = |_| async {
    ///     let Some(team) = db.team_of(id).await? else { return Ok(Answer::not_stored(None)) };
    ///     let options = EntryOptions::new().tag(&team);
    ///     std::io::Result::Ok(Answer::with_options(Some(team), options))
    /// };
    /// assert_eq!(teams.read_through_with(id, load).await?, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if the key is too long, or if the loader fails, panics or times out.
    pub async fn read_through_with<K, F, L, E>(&self, key: K, loader: F) -> Result<V, LoadError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce(Load<V>) -> L,
        L: Future<Output = Result<Answer<V>, E>>,
        E: Send + Sync + 'static,
    {
        let key = key.as_ref();
        let shared = &self.shared;
        shared.begin_read(key)?;
        let hash = shared.hash(key);
        if let Some(found) = shared.get_with_tags(hash, key) {
            return Ok(found);
        }
        let mut caller = self.miss(hash, key).await;
        caller.set_can_attach(!StalenessBug::ServesPlainValues.is_injected());
        let trace = LoadTrace::current(self.namespace());
        let load = move || trace.run(move || shared.answer((hash, key), loader));
        self.result(Box::pin(caller.load_borrowed(load)).await)
    }

    /// Like [`read_through`](Self::read_through), but the load can outlive the caller that started
    /// it, so callers that each give up sooner still fill the cache.
    ///
    /// The loader must own its data: clone what it needs and use `async move`. No task is spawned.
    /// The waiting callers poll the load, on their own threads and runtimes, and it is dropped with
    /// the last of them.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn from_database(id: &str) -> Result<String, std::io::Error> { Ok(format!("user {id}")) }
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let users = mesh.cache::<String>("users")?;
    /// let id = "ann".to_owned();
    /// let ann = users.get_or_load("ann", async move || from_database(&id).await).await?;
    /// assert_eq!(users.get("ann"), Some(ann));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if the key is too long, or if the loader fails, panics or times out.
    pub async fn get_or_load<K, F, L, E>(&self, key: K, loader: F) -> Result<V, LoadError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<V, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let key = key.as_ref();
        let shared = &self.shared;
        shared.begin_read(key)?;
        let hash = shared.hash(key);
        if let Some(found) = shared.store.with(hash, key, |entry| entry.value().clone()) {
            return Ok(found);
        }
        self.load_with_old_tags(hash, key, loader).await
    }

    /// Records a miss, and waits for a loading cache's load of `key`, which may store the value.
    async fn miss<'a, E: Send + Sync + 'static>(
        &'a self,
        hash: KeyHash,
        key: &'a [u8],
    ) -> Caller<'a, Shared<V>, E, V> {
        let never = StalenessBug::JoinsHungLoads.is_injected().then_some(Duration::MAX);
        let mut caller =
            Caller::new(&self.shared, hash, key, self.shared.config.load_timeout.or(never));
        if self.shared.has_had_loader.load(Relaxed) {
            caller.observe::<LoaderError>().await;
        }
        caller
    }

    fn result<E>(&self, outcome: Outcome<V, E>) -> Result<V, LoadError<E>> {
        let Some(result) = outcome else {
            let error = LoadError::TimedOut(self.shared.config.load_timeout.unwrap_or_default());
            self.shared.note_stall(&error);
            return Err(error);
        };
        Ok(result?)
    }

    /// Runs a loader that cannot set tags. Its value takes those of the stale entry, if there is one.
    async fn load_with_old_tags<F, L, E>(
        &self,
        hash: KeyHash,
        key: &[u8],
        loader: F,
    ) -> Result<V, LoadError<E>>
    where
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<V, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let caller = self.miss(hash, key).await;
        let kept = self.shared.store.tags_to_keep(hash, key);
        let load =
            move || loader().map_ok(|value| Brought { value, options: FillMode::Plain(kept) });
        let trace = LoadTrace::current(self.namespace());
        self.result(Box::pin(caller.load(move || trace.run(load))).await)
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Like [`read_through_with`](Self::read_through_with), but the load can outlive its caller, as
    /// that of [`get_or_load`](Self::get_or_load) does.
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if the key is too long, or if the loader fails, panics or times out.
    pub async fn get_or_load_with<K, F, L, E>(&self, key: K, loader: F) -> Result<V, LoadError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce(Load<V>) -> L + Send + 'static,
        L: Future<Output = Result<Answer<V>, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let key = key.as_ref();
        let shared = &self.shared;
        shared.begin_read(key)?;
        let hash = shared.hash(key);
        if let Some(found) = shared.get_with_tags(hash, key) {
            return Ok(found);
        }
        let mut caller = self.miss(hash, key).await;
        caller.set_can_attach(!StalenessBug::ServesPlainValues.is_injected());
        let (owned_key, owner): (Box<[u8]>, _) = (key.into(), Arc::clone(shared));
        let load = move || owner.answer((hash, &owned_key), loader);
        let trace = LoadTrace::current(self.namespace());
        self.result(Box::pin(caller.load(move || trace.run(load))).await)
    }
}

/// A value returned by a read that accepts stale values, and whether it is stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loaded<V> {
    /// The cached or loaded value.
    pub value: V,
    /// The reason why a stale value was returned, or `None` if it is not known to be stale.
    ///
    /// A stale value was [softly invalidated](crate::Invalidate::soft), or has expired and is
    /// within its [grace period](super::CacheBuilder::grace).
    pub stale: Option<Stale>,
}

/// The reason why a read returned a stale value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stale {
    /// Another caller is loading the new value.
    Loading,
    /// The load is taking longer than the soft timeout.
    SourceSlow,
    /// Loading from the source failed.
    SourceFailed,
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Like [`get_or_load`](Self::get_or_load), but returns a stale value instead of waiting for
    /// another caller's load (stale-while-revalidate).
    ///
    /// After a [soft invalidation](crate::Invalidate::soft), the first caller reloads the key and
    /// waits for the result. Concurrent callers get the old value, marked as stale, until its
    /// time to live ends. This requires
    /// [`stale_while_revalidate`](super::CacheBuilder::stale_while_revalidate). Expired values
    /// within their [grace period](super::CacheBuilder::grace) are served in the same way.
    ///
    /// If the load fails, the first caller gets the error and the next caller retries. Only the
    /// first caller drives the load: if it hangs, the others get the old value until the load is
    /// [overdue](super::CacheBuilder::load_timeout). The reloaded entry keeps the tags,
    /// dependencies and lease of the stale one.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # async fn render() -> Result<String, std::io::Error> { Ok("<h1>News</h1>".to_owned()) }
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let pages = mesh.cache_builder::<String>("pages").stale_while_revalidate(true).build()?;
    /// pages.get_or_load_stale("/", render).await?;
    /// pages.invalidate_all().soft().await?;
    /// let page = pages.get_or_load_stale("/", render).await?; // The first caller reloads.
    /// assert_eq!(page.stale, None);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns a [`LoadError`] if the key is too long, or if the loader fails, panics or times out.
    pub async fn get_or_load_stale<K, F, L, E>(
        &self,
        key: K,
        loader: F,
    ) -> Result<Loaded<V>, LoadError<E>>
    where
        K: AsRef<[u8]>,
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<V, E>> + Send + 'static,
        E: Send + Sync + 'static,
    {
        let key = key.as_ref();
        let shared = &self.shared;
        shared.begin_read(key)?;
        let hash = shared.hash(key);
        let is_loading = || {
            shared.flights.is_loading::<E>(&shared.store, hash, key)
                || shared.flights.is_loading::<LoaderError>(&shared.store, hash, key)
        };
        let found = shared.store.with_stale(hash, key, |entry, is_stale| {
            let stale = is_stale.then_some(Stale::Loading);
            (!is_stale || is_loading()).then(|| Loaded { value: entry.value().clone(), stale })
        });
        if let Some(found) = found.flatten() {
            if found.stale.is_some() {
                shared.store.count_stale();
            }
            return Ok(found);
        }
        let value = self.load_with_old_tags(hash, key, loader).await?;
        Ok(Loaded { value, stale: None })
    }

    /// Calls `read` with the value of `key`, even a stale one, without counting a hit or a miss.
    ///
    /// The Python package runs its own loads, and falls back on this value if one fails.
    #[doc(hidden)]
    pub fn with_fallback<R>(&self, key: &[u8], read: impl FnOnce(&V) -> Option<R>) -> Option<R> {
        let store = &self.shared.store;
        store.peek_stale(self.shared.hash(key), key, |entry, is_stale| {
            read(entry.value()).inspect(|_| {
                if is_stale {
                    store.count_stale();
                }
            })
        })?
    }
}

impl<V: Clone + Send + Sync + 'static> Loads for Shared<V> {
    type Value = V;
    type Options = FillMode;

    fn store(&self) -> &Store<V> {
        &self.store
    }

    fn flights(&self) -> &Flights<V> {
        &self.flights
    }

    fn fill(&self, ticket: Ticket, hash: KeyHash, key: &[u8], value: &V, mode: FillMode) -> bool {
        // A value from another peer may predate the load, and so be too stale for callers that
        // joined late.
        let predates_load = matches!(&mode, FillMode::Remote { age, .. } if !age.is_zero());
        let needs_validation = mode.has_tags()
            || self.store.has_usage(Usage::Stripped)
            || predates_load && self.store.is_bounded();
        if self.rejects_values() {
            return needs_validation;
        }
        let ticket = match &mode {
            FillMode::Remote { tags, age, .. } => {
                let Some(ticket) = self.store.backdate(ticket, *age) else { return true };
                self.store.ticket_for_copy(ticket, tags)
            }
            FillMode::Renewed(tags, _) => self.store.ticket_for_copy(ticket, tags),
            _ => ticket,
        };
        let value = value.clone();
        // Any waiter may be polling a shared load, so the current task says nothing about it.
        self.open_writes.end_load(hash);
        let store = |ticket, meta: EntryMeta<'_>| self.store.fill(ticket, hash, key, value, meta);
        // A rejected fill is not an error: the waiting callers still receive the value.
        let stored = match mode {
            FillMode::Uncached => return false,
            FillMode::RemoteUncached { .. } => return true,
            FillMode::Options(options) => {
                self.with_load_meta((Some(&options), &[]), (ticket, hash), store)
            }
            FillMode::Plain(kept) => self.with_load_meta((None, &kept), (ticket, hash), store),
            FillMode::Remote { tags, ttl, .. } if !tags.is_empty() => {
                store(ticket, EntryMeta { tags: &tags, ttl, refused: None })
            }
            FillMode::Renewed(tags, ttl) | FillMode::Remote { tags, ttl, .. } => {
                let ticket = self.store.ticket_for_load(ticket, (hash, &tags), true);
                store(ticket, EntryMeta { tags: &tags, ttl, refused: None })
            }
        };
        stored.unwrap_or_else(|error| self.trace_fill(hash, error));
        needs_validation
    }

    fn is_fenced(mode: &FillMode) -> bool {
        mode.is_fenced()
    }

    fn requested_at(mode: &FillMode) -> Option<Arrival> {
        match mode {
            FillMode::Remote { requested_at, .. } | FillMode::RemoteUncached { requested_at } => {
                Some(*requested_at)
            }
            _ => None,
        }
    }

    #[inline]
    fn privacy(&self, hash: KeyHash, key: &[u8]) -> Privacy {
        self.begin_load(hash, key)
    }

    #[inline]
    fn is_private(&self, key: (KeyHash, &[u8]), mode: &FillMode, privacy: Privacy) -> bool {
        self.end_load(key, mode.attachments(), privacy)
    }

    fn lacks(limit: HedgeLimit) -> bool {
        match limit {
            HedgeLimit::SlowLoads => StalenessBug::ForgetsSlowLoads.is_injected(),
            _ => StalenessBug::HedgesEveryLoad.is_injected(),
        }
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let has_timeout = self.config.load_timeout.is_some();
        if has_timeout { self.registry.timeout(duration) } else { self.registry.sleep(duration) }
    }

    fn report(&self, stall: Stall) {
        match stall {
            Stall::Abandoned => self.note_stall(
                &"their callers are cancelled first; check the source, or use `get_or_load`",
            ),
            _ => self.note_stall(&format_args!(
                "they take over {} s, and longer than earlier ones; check the source, or set \
                 `load_timeout` to end them",
                HEDGE_AFTER.as_secs()
            )),
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Calls a loader that returns an [`Answer`]. The load must have begun, so that the fence covers
    /// the stale value.
    fn answer<F, L, E>(
        &self,
        (hash, key): (KeyHash, &[u8]),
        loader: F,
    ) -> impl Future<Output = Result<Brought<V, FillMode>, E>> + use<V, F, L, E>
    where
        F: FnOnce(Load<V>) -> L,
        L: Future<Output = Result<Answer<V>, E>>,
    {
        let kept = self.store.tags_to_keep(hash, key);
        loader(load_request(self, hash, key)).map_ok(|it| it.into_load_result(kept))
    }

    /// Counts a load that did not finish. If that keeps happening, it becomes a finding.
    pub(crate) fn note_stall(&self, cause: &dyn fmt::Display) {
        self.registry.note_refusal(&format!("loads of the cache {}", self.namespace.name), cause);
    }
}

/// The reason why the load of a loading cache failed.
#[derive(Clone, Debug)]
pub(crate) enum LoaderError {
    Source(Arc<dyn Error + Send + Sync>),
    TimedOut(Duration),
    Busy(Duration),
    Panicked,
    /// The loader returned fewer results than it was given keys, or its runtime has shut down.
    NoAnswer,
}

impl<E> From<LoadFailure<E>> for LoadError<E> {
    fn from(failure: LoadFailure<E>) -> Self {
        match failure {
            LoadFailure::Loader(error) => Self::Loader(error),
            LoadFailure::Panicked => Self::Panicked,
            LoadFailure::Recursive => Self::Recursive,
        }
    }
}

/// Creates the loader's request for `key`, including the cached value if there is one.
pub(crate) fn load_request<V: Clone + Send + Sync + 'static>(
    shared: &Shared<V>,
    hash: KeyHash,
    key: &[u8],
) -> Load<V> {
    // A loader that confirmed a plain value would never name its tags.
    let cached = shared.store.peek_stale(hash, key, |entry, _| {
        let tags = if entry.is_plain() { entry.tags().into() } else { entry.tags_of_copy().into() };
        (!shared.lacks_tags(&entry)).then(|| (entry.value().clone(), tags))
    });
    Load::new(key, cached.flatten())
}
