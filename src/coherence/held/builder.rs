//! How a held namespace is set up and opened.

use std::fmt;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio::sync::{oneshot, watch};
use weft_cache::sync::woken;
use weft_proto::id::{Boot, Origin, PeerId};

use super::codec::Codec;
use super::error::ReplicatedError;
use super::handle::{Inner, Replicated};
use super::history::History;
use super::map::Map;
use super::maps::ReplicatedMaps;
use super::merge::Merge;
use super::share::Own;
use super::snapshot::{Noted, restore};
use super::space::{Space, Standing};
use super::write::Place;
use crate::coherence::builder::CacheBuilder;
use crate::coherence::publisher::Publisher;
use crate::coherence::registry::Registry;

/// A number that nobody else has.
fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Unless the application says otherwise.
const LIMIT_BYTES_DEFAULT: usize = 256 << 20;
const READY_VALUES_DEFAULT: usize = 16_384;
/// The name of a codec, or of a merge: a word.
const NAME_BYTES_MAX: usize = 32;

/// Sets up a held namespace; from [`Mesh::replicated`](crate::Mesh::replicated).
#[must_use = "nothing is held before open()"]
pub struct ReplicatedBuilder<V> {
    name: String,
    codec: Arc<dyn Codec<V>>,
    merge: Merge<V>,
    limit: usize,
    ready_values: usize,
    history: Option<(usize, usize)>,
    restored: Option<PathBuf>,
    registry: Arc<Registry>,
    publisher: Publisher,
}

impl<V: Clone + Send + Sync + 'static> ReplicatedBuilder<V> {
    pub(crate) fn new(
        name: &str,
        codec: Arc<dyn Codec<V>>,
        registry: Arc<Registry>,
        publisher: Publisher,
    ) -> Self {
        let (limit, ready_values) = (LIMIT_BYTES_DEFAULT, READY_VALUES_DEFAULT);
        Self {
            name: name.to_owned(),
            codec,
            merge: Merge::Newest,
            limit,
            ready_values,
            history: None,
            restored: None,
            registry,
            publisher,
        }
    }

    /// Values that peers write at the same time are joined, and what is set is joined with what is there: a
    /// maximum, a union. `join` must come to the same in any order, and when it is given a value twice; see
    /// [`check_join`](crate::check_join). All peers give it the same name, of 1 to 32 bytes.
    ///
    /// It is called on the threads that write and read values. Should it panic, they are told.
    pub fn join(
        mut self,
        name: &'static str,
        join: impl Fn(V, V) -> V + Send + Sync + 'static,
    ) -> Self {
        self.merge = Merge::Join(name, Arc::new(join));
        self
    }

    /// Whatever is set is added to what is there by `fold`, which is given the old value and the new one: counters,
    /// sums, lists. Nothing is lost and nothing counts twice, in whatever order it arrives. Each process has a share
    /// of its own in a value, and the shares are folded in an order that is the same everywhere. All peers give
    /// `fold` the same name, of 1 to 32 bytes.
    ///
    /// A share takes 140 bytes beside key and value. A peer that has been restarted under its name goes on with its
    /// share.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let visits = mesh.replicated("visits", weft::Raw).fold("sum", |old: u64, new| old + new).open().await?;
    /// visits.set("home", &10).await?;
    /// visits.set("home", &5).await?; // on any peer
    /// assert_eq!(visits.get("home")?, Some(15));
    /// visits.reset("home", &0).await?;
    /// assert_eq!(visits.get("home")?, Some(0));
    /// # Ok(()) }
    /// ```
    pub fn fold(
        mut self,
        name: &'static str,
        fold: impl Fn(V, V) -> V + Send + Sync + 'static,
    ) -> Self {
        self.merge = Merge::Fold(name, Arc::new(fold));
        self
    }

    /// Bytes that the namespace may hold: keys, values, and 120 for each entry; 256 MiB unless set. Writes
    /// beyond it are refused. Set it alike on all peers: one that may hold less than those who are there is refused.
    /// To raise it, open the namespace anew on one after another.
    pub const fn limit_bytes(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// How many values are kept ready for readers, decoded; 16,384 unless set.
    pub const fn ready_values(mut self, values: usize) -> Self {
        self.ready_values = values;
        self
    }

    /// Keeps what keys were before, on this peer: of each so many versions, in so many bytes altogether, with 150 for
    /// each version; the oldest go first. See [`Replicated::history`] and [`Replicated::at`]. Merged values have none.
    pub const fn history(mut self, versions: usize, bytes: usize) -> Self {
        self.history = Some((versions, bytes));
        self
    }

    /// Takes up a [snapshot](Replicated::snapshot) first, if there is a file of this name. What others have that is newer,
    /// or have deleted since, is as they have it: so after an end of all holders each may take up its own.
    pub fn restore(mut self, path: impl Into<PathBuf>) -> Self {
        self.restored = Some(path.into());
        self
    }

    /// Waits until this peer holds all that the others do. The first peer of a mesh knows after some seconds that
    /// there are none. While handles of this name are held in this mesh, it is that namespace, and these settings
    /// have no effect.
    ///
    /// # Errors
    /// [`ReplicatedError::Namespace`], [`ReplicatedError::NameLength`], [`ReplicatedError::Terms`], [`ReplicatedError::Limit`],
    /// [`ReplicatedError::Snapshot`], [`ReplicatedError::Over`]. Nothing is held then.
    pub async fn open(self) -> Result<Replicated<V>, ReplicatedError> {
        self.settle().await.map(Replicated::new)
    }

    /// As [`open`](Self::open), for keys that have fields with a value each: maps and sets. It takes the place of
    /// [`join`](Self::join) and [`fold`](Self::fold).
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_maps(mut self) -> Result<ReplicatedMaps<V>, ReplicatedError> {
        self.merge = Merge::Fields;
        self.settle().await.map(ReplicatedMaps::new)
    }

    async fn settle(self) -> Result<Arc<Inner<V>>, ReplicatedError> {
        let inner = if let Some(path) = self.restored.clone() {
            // Gigabytes may take seconds to read.
            let (done, begun) = oneshot::channel();
            let thread = std::thread::Builder::new().name("weft-restore".to_owned());
            let started = thread.spawn(move || drop(done.send(self.begin_inner())));
            started.map_err(|error| ReplicatedError::Snapshot { path, error })?;
            woken(begun).await.map_err(|_| ReplicatedError::Over)??
        } else {
            self.begin_inner()?
        };
        let mut standing = inner.place.space().standing.subscribe();
        let settled = woken(standing.wait_for(|standing| *standing != Standing::Copying)).await;
        let settled = settled.map_or(Standing::Over, |standing| standing.clone());
        inner.check(&settled)?;
        Ok(inner)
    }

    /// As [`open`](Self::open), without waiting.
    #[cfg(feature = "sim")]
    pub(crate) fn begin(self) -> Result<Replicated<V>, ReplicatedError> {
        self.begin_inner().map(Replicated::new)
    }

    /// As [`open_maps`](Self::open_maps), without waiting.
    #[cfg(feature = "planted")]
    pub(crate) fn begin_maps(mut self) -> Result<ReplicatedMaps<V>, ReplicatedError> {
        self.merge = Merge::Fields;
        self.begin_inner().map(ReplicatedMaps::new)
    }

    /// How the values are written and merged, for others to compare.
    fn terms(&self) -> Result<String, ReplicatedError> {
        let (codec, (word, merge)) = (self.codec.name(), self.merge.terms());
        let max = NAME_BYTES_MAX;
        for name in [codec].into_iter().chain(merge) {
            if !(1..=max).contains(&name.len()) {
                return Err(ReplicatedError::NameLength { len: name.len(), max });
            }
        }
        Ok([codec, word, merge.unwrap_or_default()].concat())
    }

    fn begin_inner(self) -> Result<Arc<Inner<V>>, ReplicatedError> {
        let terms = self.terms()?;
        let Self { name, codec, merge, limit, ready_values, history, .. } = self;
        let Self { restored, registry, publisher, .. } = self;
        let history = history.filter(|_| matches!(merge, Merge::Newest));
        let history = history.map(|(versions, bytes)| History::new(versions.max(1), bytes));
        let builder = CacheBuilder::new(&name, Arc::clone(&registry), publisher.clone());
        let ready = builder.capacity(ready_values).build()?;
        let (is_alone, map) = (!publisher.has_queue(), Map::new(history));
        let mut noted = Noted::default();
        if let Some(path) = restored.filter(|path| path.exists()) {
            let (into, now) = ((&map, &*terms), registry.time().now().as_nanos());
            noted = restore(&path, publisher.hasher(), into, now)
                .map_err(|error| ReplicatedError::Snapshot { path, error })?;
        }
        let standing = if is_alone { Standing::Whole } else { Standing::Copying };
        let make = || Space {
            name: ready.name().clone(),
            terms: terms.clone(),
            limit,
            map,
            standing: watch::Sender::new(standing),
            holders: 0.into(),
            conflicts: 0.into(),
            ignored: 0.into(),
            own: Own { writer: random(), ..Own::default() }.into(),
            // Its snapshot may come to others.
            alone_as: Origin { peer: PeerId(random()), boot: Boot(random()) },
            alone: noted.greatest.into(),
            restored: noted.into(),
            learned: Mutex::default(),
            asking: Mutex::default(),
            saving: Mutex::default(),
        };
        let opened = registry.spaces().open(ready.name(), make);
        if opened.space.terms != terms {
            let (peer, theirs) = ("this process".to_owned(), opened.space.terms.clone());
            return Err(ReplicatedError::Terms { peer, theirs, ours: terms });
        }
        publisher.wake();
        let place = Place { opened, publisher, registry };
        Ok(Arc::new(Inner { ready, codec, merge, place }))
    }
}

impl<V> fmt::Debug for ReplicatedBuilder<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicatedBuilder").field("name", &self.name).finish_non_exhaustive()
    }
}
