//! The watermark's view of streams whose origins are not live, until they are retired.

use std::time::Duration;

use super::{Horizon, Policy};
use crate::id::{Origin, Seq};
use crate::time::Instant;

/// A listed stream whose origin is not a live member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Departed {
    pub(crate) origin: Origin,
    /// For how long the origin has not been live.
    pub(crate) absence: Duration,
    /// The final sequence number, if the stream is closed.
    pub(crate) closed: Option<Seq>,
    /// Whether the origin itself announced that number.
    pub(crate) has_farewell: bool,
    /// Whether another process has taken the origin's address.
    pub(crate) is_replaced: bool,
}

impl Horizon {
    pub(crate) fn departed(&self, own: Origin, now: Instant) -> impl Iterator<Item = Departed> {
        let departed = self.listable().filter(move |(origin, it)| !it.live && *origin != own);
        departed.map(move |(origin, proofs)| Departed {
            origin,
            absence: proofs.absence(now),
            closed: proofs.closed,
            has_farewell: proofs.has_farewell,
            is_replaced: proofs.is_replaced(),
        })
    }

    /// Returns the absent origins that the watermark excludes or waits for, with their absence.
    pub(crate) fn absent(&self, now: Instant) -> impl Iterator<Item = (Origin, Duration)> {
        let absent = self.tracked.iter().filter(move |(_, it)| {
            !it.live
                && it.closed.is_none()
                && !it.is_replaced()
                && (it.counted || it.is_live_or_may_return(now))
        });
        absent.map(move |(&origin, proofs)| (origin, proofs.absence(now)))
    }

    /// Returns `true` if the stream is listed and its origin is not a live member.
    pub(crate) fn is_departed(&self, origin: Origin) -> bool {
        self.tracked.get(&origin).is_some_and(|proofs| !proofs.live && proofs.is_listed)
    }

    /// Returns the latest time at which an origin is known to have been in contact with the mesh.
    pub(crate) fn last_contact(&self, origin: Origin) -> Option<Instant> {
        self.tracked.get(&origin)?.latest
    }

    /// Closes a stream at the head that its leaving origin announced.
    pub(crate) fn farewell(&mut self, origin: Origin, head: Seq, now: Instant) {
        self.learn(origin, now);
        self.close(origin, head);
        if let Some(proofs) = self.tracked.get_mut(&origin) {
            proofs.has_farewell = true;
        }
    }

    /// Takes over another peer's measure of an origin's absence, so that its timers do not restart.
    pub(crate) fn learn_absence(&mut self, origin: Origin, absence: Duration, now: Instant) {
        self.learn(origin, now);
        if let Some(proofs) = self.tracked.get_mut(&origin).filter(|proofs| !proofs.live) {
            proofs.absent_before += absence.saturating_sub(proofs.absence(now));
        }
    }

    /// Excludes an ended stream whose origin has just reappeared as a member, until its next proof.
    /// The usual cause is the outdated member list of a peer that was paused.
    pub(crate) fn doubt_revival(&mut self, origin: Origin, now: Instant) {
        let proofs = self.tracked.get_mut(&origin);
        if let Some(proofs) = proofs.filter(|it| it.revived.is_some_and(|(_, at)| at == now)) {
            (proofs.counted, proofs.proven) = (false, None);
        }
    }

    /// Suspends the watermark until `until`, while a flush is pending for streams that it does not
    /// know. A later call replaces that time.
    pub(crate) const fn suspend(&mut self, until: Instant) {
        self.recomputed_at = until;
    }

    /// Stops listing a retired stream. A strict watermark presumes nothing, and keeps waiting.
    pub(crate) fn retire(&mut self, origin: Origin, is_presumed: bool) {
        let is_awaited = is_presumed && self.config.policy == Policy::Strict;
        match self.tracked.get_mut(&origin) {
            Some(proofs) if is_awaited && proofs.closed.is_none() => proofs.is_listed = false,
            _ => self.dirty |= self.tracked.remove(&origin).is_some(),
        }
    }
}
