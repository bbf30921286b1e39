//! The error of a fetch.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use weft_cache::flight::LoadFailure;

use super::loader::LoaderError;
use crate::types::KeyTooLong;

/// An error from fetching a value through a [`LoadingCache`](super::LoadingCache).
/// Nothing was cached.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum FetchError {
    /// The key is too long. The loader was not called.
    Key(KeyTooLong),
    /// The loader returned an error, which all callers waiting for the load share.
    Source(Arc<dyn Error + Send + Sync>),
    /// The load exceeded the [hard timeout](super::LoadingBuilder::hard_timeout) and was
    /// cancelled.
    TimedOut(Duration),
    /// All [load slots](super::LoadingBuilder::max_loads) stayed in use until the hard timeout.
    Busy(Duration),
    /// The loader panicked.
    Panicked,
    /// A loader fetched its own key, directly or through other loads, which would deadlock.
    Recursive,
    /// The runtime has shut down, or [`Loader::load_many`](super::Loader::load_many) returned
    /// results for only some keys.
    NoAnswer,
}

impl From<LoadFailure<LoaderError>> for FetchError {
    fn from(failure: LoadFailure<LoaderError>) -> Self {
        match failure {
            LoadFailure::Panicked => Self::Panicked,
            LoadFailure::Recursive => Self::Recursive,
            LoadFailure::Loader(error) => match &*error {
                LoaderError::Source(error) => Self::Source(Arc::clone(error)),
                LoaderError::TimedOut(after) => Self::TimedOut(*after),
                LoaderError::Busy(after) => Self::Busy(*after),
                LoaderError::Panicked => Self::Panicked,
                LoaderError::NoAnswer => Self::NoAnswer,
            },
        }
    }
}

impl From<KeyTooLong> for FetchError {
    fn from(error: KeyTooLong) -> Self {
        Self::Key(error)
    }
}

impl fmt::Display for FetchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Key(error) => error.fmt(f),
            Self::Source(error) => write!(f, "the loader failed: {error}"),
            Self::TimedOut(after) => write!(
                f,
                "the load timed out after {after:?}; check the source or raise `hard_timeout`"
            ),
            Self::Busy(after) => {
                write!(f, "no load slot became free within {after:?}; raise `max_loads`")
            }
            Self::Panicked => f.write_str("the loader panicked"),
            Self::Recursive => f.write_str(
                "recursive load: a loader fetched a key whose load is waiting for that loader",
            ),
            Self::NoAnswer => f.write_str(
                "the load has no result: the runtime shut down or `load_many` returned too few \
                 results",
            ),
        }
    }
}

impl Error for FetchError {
    /// Returns the cause of the loader's error, which is itself part of the message.
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        if let Self::Source(error) = self { error.source() } else { None }
    }
}
