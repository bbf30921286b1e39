//! Error types for creating, loading and publishing.
//!
//! The documentation of each type states whether the failed call had an effect.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use weft_cache::{InvalidPattern, NoMemory};
use weft_proto::id::InvalidName;
use weft_proto::limits::{KEY_BYTES_MAX, REASON_BYTES_MAX, TAG_BYTES_MAX};
use weft_proto::wire::note::Note;

use super::policy::PolicyError;
use super::tier::Tier;

/// The maximum number of caches that one mesh can have at a time in a process.
///
/// This bounds the memory of a program that derives namespace names from its input. Dropped caches
/// do not count.
pub const NAMESPACES_MAX: usize = 65_536;

/// An error returned when a key is longer than 64 KiB. The call had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("key is too long: {len} bytes, the limit is {max}")]
pub struct KeyTooLong {
    /// The key's length in bytes.
    pub len: usize,
    /// The maximum key length in bytes.
    pub max: usize,
}

/// Checks that a key is within the length limit.
pub(crate) fn check_key(key: &[u8]) -> Result<(), KeyTooLong> {
    if key.len() > KEY_BYTES_MAX {
        return Err(KeyTooLong { len: key.len(), max: KEY_BYTES_MAX });
    }
    Ok(())
}

/// Checks that a tag has a length that the wire format allows.
pub(crate) fn check_tag(tag: &[u8]) -> Result<(), PublishError> {
    if (1..=TAG_BYTES_MAX).contains(&tag.len()) {
        return Ok(());
    }
    Err(PublishError::TagLength { len: tag.len(), max: TAG_BYTES_MAX })
}

/// Checks that an annotation's reason is short enough for a log line.
pub(crate) fn check_reason(note: Option<&Note>) -> Result<(), PublishError> {
    let len = note.and_then(|note| note.reason.as_ref()).map_or(0, |reason| reason.len());
    if len > REASON_BYTES_MAX {
        return Err(PublishError::ReasonTooLong { len, max: REASON_BYTES_MAX });
    }
    Ok(())
}

/// An error returned when a namespace cannot be used. The call had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NamespaceError {
    /// The name is empty, too long, or not printable ASCII.
    #[error(transparent)]
    Invalid(#[from] InvalidName),
    /// The mesh already has [`NAMESPACES_MAX`] caches in this process.
    #[error("too many caches: the limit is {max}; drop unused caches")]
    TooMany {
        /// The maximum number of caches.
        max: usize,
    },
}

/// An error returned when a write, invalidation, lease operation or message cannot be published.
///
/// The call had no effect, on other peers or on the local cache, unless the error is
/// [`Incomplete`](Self::Incomplete) or [`NoToken`](Self::NoToken).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The key is longer than 64 KiB. See [`struct@KeyTooLong`].
    #[error("key is too long: {len} bytes, the limit is {max}")]
    KeyTooLong {
        /// The key's length in bytes.
        len: usize,
        /// The maximum key length in bytes.
        max: usize,
    },
    /// A tag or lease name is empty or too long.
    #[error("tag or lease name must be 1 to {max} bytes long, got {len}")]
    TagLength {
        /// The length of the tag or lease name in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// A lease's lifetime is shorter than 1 ms or longer than 30 days.
    #[error("lease lifetime must be between 1ms and {}, got {}", crate::text::duration::format(*.max), crate::text::duration::format(*.lifetime))]
    Lifetime {
        /// The requested lifetime.
        lifetime: Duration,
        /// The maximum lifetime.
        max: Duration,
    },
    /// The lease cannot be renewed because it has ended or this peer has not seen it granted.
    #[error("cannot renew the lease: it has ended or is unknown to this peer; grant it first")]
    NoLease,
    /// The namespace has reached its limit of active leases.
    #[error("cannot grant the lease: the namespace has reached its limit of {max} active leases")]
    TooManyLeases {
        /// The maximum number of active leases.
        max: usize,
    },
    /// An entry has too many tags. Dependencies and leases count as tags.
    #[error("too many tags: {tags}, the limit is {max}, including dependencies and leases")]
    TooManyTags {
        /// The number of tags given.
        tags: usize,
        /// The maximum number of tags per entry.
        max: usize,
    },
    /// The glob pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] InvalidPattern),
    /// A group write or transaction has no keys, or too many.
    #[error("a group write or transaction must have 1 to {max} keys, got {keys}")]
    GroupKeys {
        /// The number of keys given.
        keys: usize,
        /// The maximum number of keys.
        max: usize,
    },
    /// The keys of a group are too long in total to be delivered atomically in one batch.
    #[error("keys of a group write or transaction are too long: {len} bytes, the limit is {max}")]
    GroupBytes {
        /// The total length of the keys in bytes.
        len: usize,
        /// The maximum total length in bytes.
        max: usize,
    },
    /// A group write or transaction changes the same key more than once.
    #[error("duplicate key in a group write or transaction")]
    KeyTwice,
    /// [`cascade`](crate::Invalidate::cascade) was used with a tag, prefix or pattern.
    #[error("cannot cascade an invalidation by tag, prefix or pattern; invalidate by key instead")]
    Cascade,
    /// The [`reason`](crate::Invalidate::reason) is too long.
    #[error("reason is too long: {len} bytes, the limit is {max}")]
    ReasonTooLong {
        /// The reason's length in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// A message and its key are too long in total.
    #[error("message is too long: {len} bytes including the key, the limit is {max}")]
    MessageTooLong {
        /// The total length of the key and the message in bytes.
        len: usize,
        /// The maximum total length in bytes.
        max: usize,
    },
    /// A target matches the name or zone of no known member, live or down.
    #[error("unknown target {name:?}: no known peer or zone has this name")]
    UnknownTarget {
        /// The unknown name.
        name: String,
    },
    /// A name passed to [`only_regions`](crate::Invalidate::only_regions) is not a valid region
    /// name.
    #[error(
        "invalid region name {name:?}: it must be 1 to {max} bytes of printable ASCII without spaces",
        max = weft_proto::limits::LABEL_BYTES_MAX
    )]
    InvalidRegion {
        /// The invalid name.
        name: String,
    },
    /// An invalidation targets too many peers and zones, or too many regions.
    #[error("too many target peers, zones or regions: {targets}, the limit is {max}")]
    TooManyTargets {
        /// The number of targets given.
        targets: usize,
        /// The maximum number of targets.
        max: usize,
    },
    /// The publish queue is full.
    ///
    /// Returned by `try_now` and by calls with a timeout. Other calls wait for capacity instead. A
    /// request for a consistency token also returns this when too many requests are pending.
    #[error("the publish queue is full; retry later, or wait for capacity")]
    Backpressure,
    /// Unfinished writes occupy half of the publish queue, which is their limit.
    ///
    /// The call fails instead of waiting, because only the application can finish those writes and
    /// waiting could deadlock.
    #[error("too many writes in flight: the limit is {max}; finish or cancel some first")]
    TooManyWrites {
        /// The maximum number of writes in flight.
        max: usize,
    },
    /// This peer has left the mesh, its event loop has stopped, or the caller is a forked child of
    /// the process that started the mesh.
    #[error("cannot publish: this peer has left the mesh or is no longer running")]
    Closed,
    /// Only the first keys of the call were invalidated, here and on other peers.
    ///
    /// The publish queue stayed full until the call's timeout, or this peer left the mesh. It is
    /// safe to repeat the call with all keys.
    #[error(
        "only the first {published} of {total} keys were invalidated: the publish queue stayed \
         full or this peer left the mesh"
    )]
    Incomplete {
        /// The number of keys that were invalidated.
        published: usize,
        /// The number of keys in the call.
        total: usize,
    },
    /// The invalidation took effect, but its consistency token or operation ID was not issued.
    ///
    /// Too many requests were pending, the call's timeout expired or this peer is leaving the mesh.
    #[error(
        "invalidated, but no consistency token or operation ID could be issued: this peer is \
         overloaded or leaving the mesh"
    )]
    NoToken,
    /// The namespace cannot be used.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// The write's tier is disabled by [`allow_sync`](crate::MeshBuilder::allow_sync) or
    /// [`allow_async`](crate::MeshBuilder::allow_async).
    #[error(
        "cannot write: this mesh disables the {tier} tier; give the key another tier, or enable \
         `MeshBuilder::{}`",
        if *tier == Tier::Immediate { "allow_sync" } else { "allow_async" }
    )]
    TierDisabled {
        /// The tier that the write would have used.
        tier: Tier,
    },
    /// The cache's [write guard](crate::CacheBuilder::write_guard) refused the write or panicked.
    #[error("the write guard refused the write: {reason}")]
    Refused {
        /// The reason that the guard returned.
        reason: String,
    },
}

impl From<KeyTooLong> for PublishError {
    fn from(KeyTooLong { len, max }: KeyTooLong) -> Self {
        Self::KeyTooLong { len, max }
    }
}

impl From<NoMemory> for CacheError {
    fn from(NoMemory { bytes }: NoMemory) -> Self {
        Self::Memory { bytes }
    }
}

/// An error returned by [`read_through`](crate::Cache::read_through) and its variants. Nothing was
/// stored.
///
/// This type implements [`Error`](std::error::Error) if the loader's error `E` does, so `?`
/// converts it to `Box<dyn Error + Send + Sync>` or `anyhow::Error`. Those two types do not
/// implement `Error` themselves. If the loader returns one of them, call
/// [`flatten_err`](crate::FlattenErr::flatten_err):
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> anyhow::Result<()> {
/// # let mesh = weft::Mesh::standalone("shop").start().await?;
/// # let users = mesh.cache::<u32>("users")?;
/// use weft::FlattenErr as _;
///
/// async fn from_database() -> anyhow::Result<u32> {
///     Ok("seven".parse()?)
/// }
///
/// async fn user(users: &weft::Cache<u32>) -> anyhow::Result<u32> {
///     users.read_through("7", from_database).await.flatten_err()
/// }
///
/// let error = user(&users).await.unwrap_err();
/// assert_eq!(format!("{error:#}"), "the loader failed: invalid digit found in string");
/// assert!(error.chain().any(|cause| cause.is::<std::num::ParseIntError>()));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LoadError<E> {
    /// The key is too long. The loader was not called.
    Key(KeyTooLong),
    /// The loader returned an error.
    ///
    /// All callers that shared the load receive the same error, so it may come from another
    /// caller's loader.
    Loader(Arc<E>),
    /// The loader, the value's `Clone` implementation or the weigher panicked.
    Panicked,
    /// A loader requested a key whose load is waiting for that loader, which would deadlock.
    Recursive,
    /// The load exceeded this [`load_timeout`](crate::CacheBuilder::load_timeout).
    TimedOut(Duration),
}

impl<E> fmt::Display for LoadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Key(error) => return fmt::Display::fmt(error, f),
            Self::TimedOut(after) => {
                let remedy = "check the source or raise `load_timeout`";
                return write!(f, "the load timed out after {after:?}; {remedy}");
            }
            Self::Loader(_) => "the loader failed",
            Self::Panicked => "the loader panicked",
            Self::Recursive => "recursive load: a loader requested a key that is waiting for it",
        })
    }
}

impl<E: std::error::Error + 'static> std::error::Error for LoadError<E> {
    /// Returns the loader's own error, not the `Arc` around it, so that it can be downcast.
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Loader(error) => Some(&**error),
            _ => None,
        }
    }
}

impl<E> LoadError<E> {
    /// Converts this into a type that implements [`Error`](std::error::Error).
    ///
    /// This is for wrappers such as `anyhow::Error`, which do not implement `Error` themselves. The
    /// result's `source` is the loader's error. On a `Result`, prefer
    /// [`flatten_err`](crate::FlattenErr::flatten_err).
    pub fn into_error(self) -> impl std::error::Error + Send + Sync + 'static
    where
        E: AsRef<dyn std::error::Error + Send + Sync> + fmt::Debug + Send + Sync + 'static,
    {
        Referring(self)
    }
}

/// The error type returned by [`LoadError::into_error`].
#[derive(Debug)]
pub struct Referring<E>(pub(crate) LoadError<E>);

impl<E> fmt::Display for Referring<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl<E: AsRef<dyn std::error::Error + Send + Sync> + fmt::Debug> std::error::Error
    for Referring<E>
{
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match &self.0 {
            LoadError::Loader(error) => Some((**error).as_ref()),
            _ => None,
        }
    }
}

impl<E> From<KeyTooLong> for LoadError<E> {
    fn from(error: KeyTooLong) -> Self {
        Self::Key(error)
    }
}

/// An error returned when a cache cannot be created. The call had no effect.
#[derive(Clone, Debug, PartialEq, Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The namespace cannot be used.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// The capacity is zero or too large.
    #[error("capacity must be 1 to {max} entries, got {capacity}")]
    Capacity {
        /// The requested capacity.
        capacity: usize,
        /// The maximum capacity.
        max: usize,
    },
    /// The cache's fixed tables could not be allocated.
    #[error("cannot allocate {bytes} bytes for the cache's tables; raise the memory limit")]
    Memory {
        /// The requested address space in bytes.
        bytes: usize,
    },
    /// The jitter is not between 0 and 1.
    #[error("jitter must be between 0 and 1, got {jitter}")]
    Jitter {
        /// The requested jitter.
        jitter: f32,
    },
    /// The time-to-live growth factor is not a finite number greater than 1.
    #[error("the time_to_live_grows factor must be finite and greater than 1, got {factor}")]
    Growth {
        /// The requested factor.
        factor: f32,
    },
    /// The [`dynamic_ttl`](crate::CacheBuilder::dynamic_ttl) or
    /// [`hot_ttl`](crate::CacheBuilder::hot_ttl) setting is invalid.
    #[error("{what}")]
    AdaptiveTtl {
        /// A description of the parameter and its valid range.
        what: &'static str,
    },
    /// [`max_staleness`](crate::CacheBuilder::max_staleness) was combined with a setting that
    /// serves stale values.
    #[error("max_staleness cannot be combined with stale_while_revalidate or grace")]
    StaleAndBounded,
    /// A policy is invalid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A cache with a loader was built outside a tokio runtime.
    #[error("no tokio runtime: build a cache with a loader inside the runtime that runs its loads")]
    NoRuntime,
    /// The limit on concurrent loads is zero, or larger than tokio's semaphore supports.
    #[error("max_loads must be 1 to 2,305,843,009,213,693,951, got {max_loads}")]
    MaxLoads {
        /// The requested limit.
        max_loads: usize,
    },
    /// The refresh-ahead fraction is not between 0 and 1.
    #[error("refresh_ahead must be between 0 and 1, got {part}")]
    RefreshAhead {
        /// The requested fraction.
        part: f32,
    },
    /// The namespace already has a cache with a different [`local`](crate::CacheBuilder::local)
    /// setting.
    #[error(
        "namespace {namespace:?} already has a {} cache; use the same `local` setting or another \
         namespace",
        if *is_local { "local" } else { "shared" }
    )]
    Local {
        /// The namespace's name.
        namespace: String,
        /// Whether the existing cache is local.
        is_local: bool,
    },
    /// The namespace is already open in this mesh, and the builder sets a different value for one
    /// of its settings.
    #[error(
        "namespace {namespace:?} is already open with a different `{setting}` ({existing}, not \
         {requested}); open it with the same settings, or drop its other handles first"
    )]
    SettingMismatch {
        /// The namespace's name.
        namespace: String,
        /// The name of the builder method, such as `time_to_live`.
        setting: &'static str,
        /// A description of the value that is in effect.
        existing: String,
        /// A description of the rejected value.
        requested: String,
    },
    /// The namespace already has a cache with a different value type.
    #[error("namespace {namespace:?} holds values of type {held}, not {wanted}")]
    TypeMismatch {
        /// The namespace's name.
        namespace: String,
        /// The value type of the existing cache.
        held: &'static str,
        /// The requested value type.
        wanted: &'static str,
    },
    /// The cache's [tier](crate::CacheBuilder::tier) is [`Tier::Async`] or [`Tier::Auto`], but it
    /// cannot send values.
    #[error("the async and auto tiers need `CacheBuilder::push`; add a codec or use another tier")]
    NeedsPush,
    /// The [timeout of immediate writes](crate::CacheBuilder::immediate_timeout) is zero.
    #[error("immediate_timeout must be greater than zero")]
    ZeroTimeout,
    /// The delay of [`repeat_after`](crate::CacheBuilder::repeat_after) is out of range.
    #[error("repeat_after must be zero or 100 ms to 60 s, got {delay:?}")]
    RepeatAfter {
        /// The requested delay.
        delay: Duration,
    },
    /// This cache or mesh does not support [`repeat_after`](crate::CacheBuilder::repeat_after).
    #[error("repeat_after cannot be used with {reason}, or leave repeat_after unset")]
    CannotRepeat {
        /// The unsupported setting and its remedy.
        reason: &'static str,
    },
}
