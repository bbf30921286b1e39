//! One cache miss whose caller brings a loader: which load it waits for, and for how long.
//!
//! A hung load looks like a slow one. Without a timeout, an overdue load is therefore *hedged*: the
//! newest waiter starts another, if the cache's [budget](super::hedging) allows. All waiters poll
//! both, and the first value answers them.

use std::any::TypeId;
use std::future::{Pending, poll_fn};
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use weft_proto::id::KeyHash;

use super::deadlock::{Recursive, Wait};
use super::handover::Candidate;
use super::hedging::{HEDGE_AFTER, pause};
use super::lead::Lead;
use super::observer::Observer;
use super::share::{Arrival, Share};
use super::{
    Brought, Flight, HedgeLimit, LoadError, LoadFailure, Loads, Privacy, Stall, Terms, alone,
};

/// How long new callers keep an overdue load running. It doubles for the next one, so that a hung
/// load releases its connection and yet a load of any duration can finish.
const TENURE: Duration = Duration::from_secs(60);
/// How long waiters leave the next load to the newest of them, whose task may not be polling.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(250);
/// After this many abandoned loads, a waiter no longer relies on callers that came after it.
const ABANDONED_MAX: u32 = 2;
/// The overdue loads that one waiter keeps. The second began after its arrival, so can answer it.
const OVERDUE_MAX: usize = 2;

/// A value or a failure, or `None` if the load timed out.
pub type Outcome<V, E> = Option<Result<V, LoadFailure<E>>>;

/// A miss of one key, whose loader fails with `E`.
///
/// The futures of a load name `V` and never `C::Value`. The compiler could not prove them `Send`
/// through that projection if the type has a lifetime, as `&'static str` does.
pub struct Caller<'a, C, E, V: Send + Sync + 'static = <C as Loads>::Value> {
    cache: &'a Arc<C>,
    hash: KeyHash,
    key: &'a [u8],
    timeout: Option<Duration>,
    arrival: Arrival,
    /// The number of loads that were abandoned while it waited for them.
    abandoned: u32,
    /// Whether it has waited for a value that it could not use.
    was_refused: bool,
    /// Whether its loader can attach tags.
    can_attach: bool,
    overdue: Vec<Awaited<V, E>>,
    /// A load that was overdue before this caller could join it. Only its stored value is usable.
    elder: Option<Box<Awaited<V, E>>>,
}

/// A load that is registered for deadlock detection.
struct Awaited<V: Send + Sync + 'static, E> {
    share: Share<V, E>,
    _wait: Option<Wait>,
}

/// The newest load that a caller has joined or started.
struct Joined<V: Send + Sync + 'static, E> {
    load: Awaited<V, E>,
    overdue_at: Duration,
    /// `None` for the caller that started the load.
    candidate: Option<Candidate>,
    is_restart: bool,
}

/// The end of a wait for the newest load.
enum Event<V> {
    Ended,
    Overdue,
    /// Another load has produced this value.
    Answered(V),
}

/// The mutex is never locked. It only keeps the caller's future `Sync`.
struct Timer(Mutex<Pin<Box<dyn Future<Output = ()> + Send>>>);

/// A joined load, and the duty to lead it if it is new.
type Joining<C, V, E> = Result<(Joined<V, E>, Option<Lead<C, V>>), Recursive>;
type Leading<C, V, E> = (Joined<V, E>, Lead<C, V>);

impl<'a, C, E, V> Caller<'a, C, E, V>
where
    C: Loads<Value = V>,
    E: Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    /// Records a miss. With a `timeout`, loads fail at that age instead of being hedged.
    pub fn new(cache: &'a Arc<C>, hash: KeyHash, key: &'a [u8], timeout: Option<Duration>) -> Self {
        let arrival = Arrival::untimed(cache.store());
        let (abandoned, was_refused, overdue, elder) = Default::default();
        let can_attach = false;
        Self {
            cache,
            hash,
            key,
            timeout,
            arrival,
            abandoned,
            was_refused,
            can_attach,
            overdue,
            elder,
        }
    }

    /// Declares that the loader can attach tags, so the caller takes no value from one that cannot.
    pub const fn set_can_attach(&mut self, can_attach: bool) {
        self.can_attach = can_attach;
    }

    /// Waits until a load with the error type `O` ends or may be hedged, unless one can be joined.
    pub async fn observe<O: 'static>(&mut self) {
        let Self { cache, hash, key, .. } = *self;
        if let Some(other) = Observer::find(cache, hash, key, |error| error == TypeId::of::<O>())
            && !cache.flights().is_loading::<E>(cache.store(), hash, key)
        {
            // If that leaves no value, a wait for a private load would be the caller's second.
            self.was_refused = true;
            let limit = self.timeout.unwrap_or_else(|| self.hedge_after());
            let (mut wait, mut ended) = (Some(other.time_left(limit)), pin!(other.ended()));
            while let Some(mut timer) = wait.map(|wait| self.timer(wait)) {
                let has_ended = poll_fn(|task| match ended.as_mut().poll(task) {
                    Poll::Ready(()) => Poll::Ready(true),
                    Poll::Pending => ready_if(timer.is_due(task)).map(|()| false),
                });
                if has_ended.await || self.timeout.is_some() {
                    return;
                }
                wait = other.postponement::<E>(key, Duration::MAX);
            }
        }
    }

    /// Joins a load, or starts one that continues for other waiters if this caller is cancelled.
    pub async fn load<F, L, B>(mut self, loader: F) -> Outcome<V, E>
    where
        F: FnOnce() -> L + Send + 'static,
        L: Future<Output = Result<B, E>> + Send + 'static,
        B: Into<Brought<V, C::Options>>,
    {
        if !self.cache.store().is_here() {
            return Box::pin(self.load_in_fork(loader)).await;
        }
        let (joined, lead) = match self.join(false) {
            Ok((joined, Some(lead))) => (joined, lead),
            joined => match Box::pin(self.follow(joined, false)).await {
                Break(outcome) => return outcome,
                Continue(leading) => leading,
            },
        };
        lead.share(loader);
        let event = self.lead(&joined, None::<Pin<&mut Pending<()>>>).await;
        self.finish(joined, event)
    }

    /// Joins a load, or runs one that the newest waiter restarts if this caller is cancelled.
    pub async fn load_borrowed<L, B>(mut self, loader: impl FnOnce() -> L) -> Outcome<V, E>
    where
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<V, C::Options>>,
    {
        if !self.cache.store().is_here() {
            return Box::pin(self.load_in_fork(loader)).await;
        }
        let (joined, lead) = match self.join(true) {
            Ok((joined, Some(lead))) => (joined, lead),
            joined => match Box::pin(self.follow(joined, true)).await {
                Break(outcome) => return outcome,
                Continue(leading) => leading,
            },
        };
        let event = self.lead(&joined, Some(pin!(lead.run(loader)))).await;
        self.finish(joined, event)
    }

    async fn load_in_fork<L, B>(&self, loader: impl FnOnce() -> L) -> Outcome<V, E>
    where
        L: Future<Output = Result<B, E>>,
        B: Into<Brought<V, C::Options>>,
    {
        let loaded = alone((Arc::as_ptr(self.cache).addr(), self.hash), loader).await;
        Some(loaded.map(|output| output.into().value))
    }

    /// Waits for the loads of other callers, until one answers or this caller must start its own.
    ///
    /// Most callers start the first load, so this future is boxed to keep theirs small.
    async fn follow(
        &mut self,
        first: Joining<C, V, E>,
        borrows: bool,
    ) -> ControlFlow<Outcome<V, E>, Leading<C, V, E>> {
        let (mut first, mut turn) = (Some(first), None);
        loop {
            let Ok((joined, lead)) = first.take().unwrap_or_else(|| self.join(borrows)) else {
                return Break(Some(Err(LoadFailure::Recursive)));
            };
            turn.take().into_iter().for_each(Candidate::release_others);
            if let Some(lead) = lead {
                return Continue((joined, lead));
            }
            // Another load may have finished between the miss and the join.
            if let Some(value) = self.cached() {
                joined.load.share.leave();
                return Break(Some(Ok(value)));
            }
            let mut timer = self.timer(self.time_left(&joined));
            match poll_fn(|task| self.poll(&joined, Some(&mut timer), task)).await {
                Event::Answered(value) => return Break(Some(Ok(value))),
                Event::Overdue if self.timeout.is_some() => return Break(None),
                Event::Overdue => {
                    self.overdue.push(joined.load);
                    self.overdue.truncate(OVERDUE_MAX);
                    turn = joined.candidate;
                }
                Event::Ended => turn = self.conclude(joined)?,
            }
            if let Some(candidate) = &turn {
                let mut timer = self.timer(HANDOVER_TIMEOUT);
                poll_fn(|task| ready_if(candidate.has_turn(task) || timer.is_due(task))).await;
            }
            // A hedge that is admitted and then not needed would waste the budget.
            if let Some(value) = self.cached() {
                return Break(Some(Ok(value)));
            }
        }
    }

    /// Waits for this caller's own load, and runs it if it is `borrowed`.
    async fn lead(
        &mut self,
        joined: &Joined<V, E>,
        mut borrowed: Option<Pin<&mut impl Future<Output = ()>>>,
    ) -> Event<V> {
        // Another load may have finished between the miss and the join.
        if let Some(value) = self.cached() {
            return Event::Answered(value);
        }
        let mut timer = self.timeout.map(|_| self.timer(self.time_left(joined)));
        poll_fn(|task| {
            if borrowed.as_mut().is_some_and(|load| load.as_mut().poll(task).is_ready()) {
                return Poll::Ready(Event::Ended);
            }
            loop {
                match self.poll(joined, timer.as_mut(), task) {
                    // The caller may go on using the connection that its loader has borrowed.
                    Poll::Ready(Event::Answered(_)) if borrowed.is_some() => {}
                    polled => return polled,
                }
            }
        })
        .await
    }

    /// Ends the call of a caller that has led a load.
    fn finish(&mut self, joined: Joined<V, E>, event: Event<V>) -> Outcome<V, E> {
        match event {
            Event::Answered(value) => {
                joined.load.share.leave();
                Some(Ok(value))
            }
            Event::Overdue => None,
            Event::Ended => {
                self.conclude(joined).break_value().expect("invariant: a load answers its starter")
            }
        }
    }

    /// Takes the result of a load that has ended. Continues if the caller needs another load, with
    /// its position in the handover if there is one.
    fn conclude(&mut self, joined: Joined<V, E>) -> ControlFlow<Outcome<V, E>, Option<Candidate>> {
        let has_timed_out = self.timeout.is_some() && self.time_left(&joined).is_zero();
        match joined.load.share.output(self.arrival) {
            Ok(Some(usable)) => Break(Some(Ok(usable.value))),
            Ok(None) => {
                self.was_refused = true;
                Continue(None)
            }
            Err(LoadError::Abandoned) if has_timed_out => Break(None),
            Err(LoadError::Abandoned) => {
                if joined.is_restart {
                    self.cache.report(Stall::Abandoned);
                }
                self.abandoned = self.abandoned.saturating_add(1);
                Continue(joined.candidate)
            }
            Err(error) => Break(Some(Err(error.typed()))),
        }
    }

    /// Polls all of the caller's loads. The failure of an overdue one is ignored.
    fn poll(
        &mut self,
        joined: &Joined<V, E>,
        timer: Option<&mut Timer>,
        task: &mut Context<'_>,
    ) -> Poll<Event<V>> {
        let has_ended = |load: &Awaited<V, E>| load.share.load.poll(task).is_ready();
        while let Some(index) = self.overdue.iter().position(has_ended) {
            if let Ok(Some(usable)) = self.overdue.remove(index).share.output(self.arrival) {
                return Poll::Ready(Event::Answered(usable.value));
            }
        }
        if let Some(value) = self.elder.take_if(|it| has_ended(it)).and_then(|_| self.cached()) {
            Poll::Ready(Event::Answered(value))
        } else if has_ended(&joined.load) {
            Poll::Ready(Event::Ended)
        } else {
            ready_if(timer.is_some_and(|timer| timer.is_due(task))).map(|()| Event::Overdue)
        }
    }

    /// Joins the key's newest load, or enters a new one that the caller must lead.
    fn join(&mut self, borrows: bool) -> Joining<C, V, E> {
        let Self { cache, hash, key, timeout, abandoned, .. } = *self;
        let (store, mut table) = (cache.store(), cache.flights().shard(hash));
        let mut current = table.get::<E>(hash, key).filter(|it| it.is_current(store, hash, key));
        let overdue = current.as_deref_mut().filter(|flight| flight.is_overdue(store));
        let is_overdue = overdue.is_some_and(|it| timeout.is_some() || !self.postpone_hedge(it));
        let is_reliable = |terms: &Terms<V>| {
            (matches!(terms.privacy, Privacy::Shared | Privacy::Watched(_)) || !self.was_refused)
                && (terms.can_attach || !self.can_attach || !store.refuses_plain())
                && (!terms.is_borrowed || abandoned < ABANDONED_MAX || abandoned <= terms.abandoned)
        };
        let (share, lead, candidate, elder, overdue_after, is_restart);
        if let Some(Flight { load, terms, .. }) = &mut current
            && is_reliable(terms)
            && !is_overdue
            && let Some(joined) = load.upgrade()
        {
            (share, lead, overdue_after, is_restart) =
                (joined, None, terms.overdue_after, terms.abandoned > 0);
            candidate = Some(terms.handover.get_or_insert_default().add(self.arrival.id));
            elder = terms.elder.as_ref().and_then(|(elder, _)| elder.upgrade());
            drop(table);
        } else {
            let mut terms = Terms::new(timeout.unwrap_or_else(|| self.hedge_after()));
            terms.privacy = cache.privacy(hash, key);
            terms.can_attach = self.can_attach;
            (terms.is_borrowed, terms.abandoned) = (borrows, abandoned);
            let hedged = current.filter(|_| is_overdue && timeout.is_none());
            elder = hedged.and_then(|flight| hedge(flight, store.uptime(), &mut terms));
            (candidate, overdue_after, is_restart) = (None, terms.overdue_after, abandoned > 0);
            let entered = Lead::enter(cache, table, (hash, key), terms);
            (lead, share) = (Some(entered.0), entered.1);
        }
        if share.start.id.is_hedge() || timeout.is_none() && overdue_after > self.hedge_after() {
            cache.report(Stall::Overdue);
        }
        // The waiters of a load whose hedge was postponed join it again.
        self.overdue.retain(|it| it.share.start.id != share.start.id);
        self.elder = elder.map(Awaited::new).transpose()?.map(Box::new);
        let overdue_at = share.start.at.saturating_add(overdue_after);
        Ok((Joined { load: Awaited::new(share)?, overdue_at, candidate, is_restart }, lead))
    }

    /// Makes an overdue load joinable for a little longer, unless it may be hedged.
    fn postpone_hedge(&self, flight: &mut Flight<V>) -> bool {
        let (start, now) = (flight.load.start, self.cache.store().uptime());
        let (age, hedge_after) = (now.saturating_sub(start.at), self.hedge_after());
        flight.terms.overdue_after = if age < hedge_after {
            hedge_after
        } else if let Err(wait) = self.cache.flights().hedging.admit(start, now)
            && !C::lacks(HedgeLimit::Budget)
        {
            age + wait
        } else {
            return false;
        };
        flight.terms.handover = None;
        true
    }

    fn hedge_after(&self) -> Duration {
        let hedging = &self.cache.flights().hedging;
        if C::lacks(HedgeLimit::SlowLoads) { HEDGE_AFTER } else { hedging.hedge_after() }
    }

    fn cached(&self) -> Option<V> {
        let store = self.cache.store();
        store.peek(self.hash, self.key, |entry| {
            (!(self.can_attach && store.lacks_tags(&entry))).then(|| entry.value().clone())
        })?
    }

    fn time_left(&self, joined: &Joined<V, E>) -> Duration {
        joined.overdue_at.saturating_sub(self.cache.store().uptime())
    }

    fn timer(&self, duration: Duration) -> Timer {
        Timer(Mutex::new(self.cache.sleep(duration)))
    }
}

/// Sets the `terms` of a load that hedges `overdue`, and returns the load to keep running with it.
fn hedge<V: Clone + Send + Sync + 'static, E: Send + Sync + 'static>(
    overdue: &Flight<V>,
    now: Duration,
    terms: &mut Terms<V>,
) -> Option<Share<V, E>> {
    terms.hedges = overdue.terms.hedges.saturating_add(1);
    terms.overdue_after = terms.overdue_after.max(pause(terms.hedges));
    let (kept, tenure) = match &overdue.terms.elder {
        None => (None, TENURE),
        Some((it, tenure)) if now.saturating_sub(it.start.at) < *tenure => (it.upgrade(), *tenure),
        Some((_, tenure)) => (None, tenure.saturating_mul(2)),
    };
    let elder = kept.or_else(|| overdue.load.upgrade())?;
    terms.elder = Some((elder.downgrade(), tenure));
    Some(elder)
}

impl<V: Clone + Send + Sync + 'static, E: Send + Sync + 'static> Awaited<V, E> {
    fn new(share: Share<V, E>) -> Result<Self, Recursive> {
        Ok(Self { _wait: share.wait()?, share })
    }
}

impl Timer {
    fn is_due(&mut self, task: &mut Context<'_>) -> bool {
        self.0.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll(task).is_ready()
    }
}

const fn ready_if(is_ready: bool) -> Poll<()> {
    if is_ready { Poll::Ready(()) } else { Poll::Pending }
}
