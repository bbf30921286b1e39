//! A caller's handle to a load, and the rule that decides whether it may use the value.

use std::marker::PhantomData;
use std::time::Duration;

use super::deadlock::{LoadId, Recursive, Wait};
use super::shared_future::{SharedFuture, WeakSharedFuture};
use super::{LoadError, LoadFailure, LoadResult, Output, Validity};
use crate::sync::quietly;
use crate::{Store, Ticket};

/// A caller's handle to a shared load.
pub struct Share<V: Send + Sync + 'static, E> {
    pub(super) start: Start,
    pub(super) is_new: bool,
    pub(super) load: SharedFuture<LoadResult<V>>,
    pub(super) error: PhantomData<fn() -> E>,
}

/// The result of a successful load.
#[derive(Clone, Copy, Debug)]
pub struct Landed<V> {
    /// The value.
    pub value: V,
    /// Whether callers that joined the load must not use the value. It is too stale, or was not
    /// stored, for example because a tag was invalidated, and they may have joined after that.
    pub is_overtaken: bool,
}

/// A loaded value that reflects every invalidation before its caller's [`Arrival`].
#[derive(Debug)]
pub struct Usable<V> {
    /// The value.
    pub value: V,
    /// How long before the arrival the load began, if it is [fenced](super::Loads::is_fenced).
    pub age: Option<Duration>,
}

/// The moment of a cache miss. Any load that begins later can answer it.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub(super) id: LoadId,
    /// The fence number of the latest tag invalidation. Joining a load checks all other kinds.
    latest_tag: u64,
    at: Duration,
}

/// The moment at which a load began.
#[derive(Clone, Copy)]
pub(super) struct Start {
    pub(super) id: LoadId,
    pub(super) ticket: Ticket,
    pub(super) at: Duration,
}

/// A load that lasts as long as any caller has a [`Share`] of it.
pub(super) struct WeakShare<V: Send + Sync + 'static> {
    pub(super) start: Start,
    pub(super) load: WeakSharedFuture<LoadResult<V>>,
}

impl Arrival {
    /// Returns the present moment.
    pub fn now<V: Send + Sync + 'static>(store: &Store<V>) -> Self {
        let untimed = Self::untimed(store);
        Self { at: store.uptime(), ..untimed }
    }

    /// Saves a caller that ignores [`Usable::age`] from reading the clock.
    pub(super) fn untimed<V: Send + Sync + 'static>(store: &Store<V>) -> Self {
        Self { id: LoadId::new(), latest_tag: store.latest_tag(), at: Duration::ZERO }
    }
}

impl<V: Send + Sync + 'static> WeakShare<V> {
    pub(super) fn upgrade<E>(&self) -> Option<Share<V, E>> {
        let load = self.load.upgrade()?;
        Some(Share { start: self.start, is_new: false, load, error: PhantomData })
    }
}

impl<V: Clone + Send + Sync + 'static, E: Send + Sync + 'static> Share<V, E> {
    /// Stops waiting for the load. This may drop application state that the load owns.
    pub fn leave(self) {
        quietly(|| drop(self.load));
    }

    /// Returns `true` if this caller started the load.
    pub const fn is_new(&self) -> bool {
        self.is_new
    }

    /// Registers the caller for deadlock detection. A caller that may itself be a load must hold
    /// the result while it waits.
    ///
    /// # Errors
    /// Returns [`Recursive`] if the load is already waiting for the caller.
    pub fn wait(&self) -> Result<Option<Wait>, Recursive> {
        Wait::begin(self.start.id)
    }

    /// Polls the load to completion and returns its result.
    ///
    /// # Errors
    /// Returns [`LoadFailure`] if the load did not produce a value.
    pub async fn ended(self) -> Result<Landed<V>, LoadFailure<E>> {
        self.load.wait().await;
        let landed = value_if(self.load, |_| true).map_err(LoadError::typed)?;
        let (value, Validity { is_overtaken, .. }) = landed.expect("invariant: all are accepted");
        Ok(Landed { value, is_overtaken })
    }

    /// Like [`ended`](Self::ended), but returns `None` if the value may predate an invalidation
    /// that came before `arrival`. The next load that the caller joins then answers it.
    ///
    /// # Errors
    /// Returns [`LoadFailure`] if the load did not produce a value.
    pub async fn answer(self, arrival: Arrival) -> Result<Option<Usable<V>>, LoadFailure<E>> {
        self.load.wait().await;
        self.output(arrival).map_err(LoadError::typed)
    }

    pub(super) fn output(self, arrival: Arrival) -> Result<Option<Usable<V>>, LoadError> {
        let Self { start, is_new, load, .. } = self;
        let is_usable = |Validity { is_overtaken, is_fenced, is_private, as_of }| {
            let is_recent = !is_overtaken
                || as_of > arrival.id
                || is_fenced && start.ticket.seq >= arrival.latest_tag;
            is_new || is_recent && !is_private
        };
        Ok(value_if(load, is_usable)?.map(|(value, Validity { is_fenced, as_of, .. })| {
            let began_at = if as_of > arrival.id { arrival.at } else { start.at };
            Usable { value, age: is_fenced.then(|| arrival.at.saturating_sub(began_at)) }
        }))
    }

    pub(super) fn downgrade(&self) -> WeakShare<V> {
        WeakShare { start: self.start, load: self.load.downgrade() }
    }
}

/// Takes or clones the value of a load that has ended, unless `is_usable` rejects it.
fn value_if<V: Clone + Send + Sync + 'static>(
    load: SharedFuture<LoadResult<V>>,
    is_usable: impl Fn(Validity) -> bool,
) -> Result<Option<(V, Validity)>, LoadError> {
    load.output(
        |result| {
            let Output { value, validity } = result?;
            Ok(is_usable(validity).then(|| (value.into_value(), validity)))
        },
        |result| {
            let Output { value, validity } = result.as_ref().map_err(Clone::clone)?;
            Ok(is_usable(*validity).then(|| (value.value().clone(), *validity)))
        },
    )
}
