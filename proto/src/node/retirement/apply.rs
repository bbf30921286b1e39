//! Receives, serves and applies retirements.

use super::{Applied, RetirementBug};
use crate::error::DropReason;
use crate::id::{Origin, PeerId, Seq};
use crate::node::{Node, PacketSource};
use crate::rng::mix;
use crate::shards::Touched;
use crate::time::Now;
use crate::wire::section::{Departure, Head, Pull, Pulled, StreamRange};

/// Returns the stream of the retirement with these entries. It is named by their hash, so
/// retirements cannot form a cycle, and two peers that retire the same streams agree.
pub(super) fn retirement_id(entries: &[Departure]) -> Origin {
    let words = entries
        .iter()
        .flat_map(|it| [it.origin.peer.0, it.origin.boot.0, it.number, it.is_presumed.into()]);
    Origin::retirement(words.fold(entries.len() as u64, |hash, word| mix(hash ^ word)))
}

pub(super) const fn head_at(origin: Origin, number: u64) -> Head {
    Head { origin, head: Seq(number), floor: Seq(1) }
}

impl Node {
    pub(super) fn on_retirement(
        &mut self,
        now: Now,
        from: PacketSource,
        entries: Vec<Departure>,
    ) -> Result<(), DropReason> {
        let id = retirement_id(&entries);
        // A joining peer adopts the retirements of its member, together with their markers.
        if !self.streams.pulls_from_start() || self.retirements.is_pending(id) {
            return Ok(());
        }
        self.check_claim(now, &from, id, Seq(1))?;
        self.on_head(now, from.origin.peer, head_at(id, 1))?;
        // Beyond the limit, the pull ends as unrecoverable, and its flush covers all of them.
        let has_capacity = self.retirements.pending.len() < self.retirements.config.retirements_max;
        if has_capacity && self.streams.is_missing(id) {
            self.pull_entries(now, from.origin.peer, &entries)?;
            self.repair.forget_stream(id);
            self.retirements.pending.push((id, entries));
        }
        Ok(())
    }

    pub(super) fn pull_entries(
        &mut self,
        now: Now,
        from: PeerId,
        entries: &[Departure],
    ) -> Result<(), DropReason> {
        entries.iter().try_for_each(|it| self.on_head(now, from, head_at(it.origin, it.number)))
    }

    /// Answers a pull for a retirement whose entries this peer has. Returns `false` for any other.
    pub(in crate::node) fn serve_retirement(&mut self, to: PacketSource, pull: &Pull) -> bool {
        let [range] = pull.ranges[..] else { return false };
        let applied = self.retirements.applied.get(&range.origin).map(|applied| &applied.entries);
        let pending = self.retirements.pending.iter().find(|(id, _)| *id == range.origin);
        let Some(entries) = applied.or_else(|| Some(&pending?.1)) else { return false };
        // A requester that cannot use the entries flushes instead.
        let end = Pulled { nonce: pull.nonce, gone: vec![range], absent: Vec::new() };
        self.control.pulled_retirement(to.addr, entries, &end);
        self.stats.pulls_answered += 1;
        true
    }

    /// Applies the pending retirements whose streams are all applied.
    pub(super) fn apply_retirements(&mut self, now: Now) {
        if self.retirements.has_bug(RetirementBug::SkipsRecords) {
            self.skip_pending_streams(now);
        }
        // A peer that catches up receives the oldest retirement last.
        while let Some(index) = self.retirements.pending.iter().rposition(|(_, entries)| {
            let is_applied = |it: &Departure| self.streams.position(it.origin).0 >= it.number;
            entries.iter().all(|it| it.origin == self.origin() || is_applied(it))
        }) {
            let (id, entries) = self.retirements.pending.remove(index);
            self.apply_retirement(now, id, entries);
        }
    }

    /// Replaces the named streams with the retirement, whose stream must be tracked.
    pub(super) fn apply_retirement(&mut self, now: Now, id: Origin, entries: Vec<Departure>) {
        let mut removed = Vec::new();
        for &Departure { origin, number, is_presumed } in &entries {
            let marker = self.streams.forgotten(origin);
            let head = marker.unwrap_or_else(|| self.streams.marks(origin).1);
            if head.0 > number || origin == self.origin() || self.is_live_origin(origin) {
                continue;
            }
            if marker.is_none() && number > 0 {
                removed.push((origin, head));
                self.stats.streams_forgotten += u64::from(!origin.is_retirement());
            }
            self.streams.retire(origin, is_presumed, now.at, self.retirements.config.markers_max);
            self.repair.forget_stream(origin);
            self.horizon.retire(origin, is_presumed);
        }
        self.skip_through(now, id, 1);
        // This peer may have the only copy of a named stream.
        self.streams.vouch(id, Seq(1));
        let retirements = &mut self.retirements;
        retirements.applied_total += 1;
        retirements.applied.insert(id, Applied { entries, removed });
        retirements.order.push_back(id);
        if retirements.order.len() > retirements.config.retirements_max
            && let Some(oldest) = retirements.order.pop_front()
        {
            retirements.applied.remove(&oldest);
        }
    }

    /// Returns `true` if a stream is a retirement, or a pending one names it.
    pub(in crate::node) fn is_retiring(&self, origin: Origin) -> bool {
        let mut named = self.retirements.pending.iter().flat_map(|(_, entries)| entries);
        origin.is_retirement() || named.any(|entry| entry.origin == origin)
    }

    /// Counts the streams of all pending retirements as applied, which needs a full flush.
    pub(in crate::node) fn skip_pending_streams(&mut self, now: Now) {
        let named = self.retirements.pending.iter().flat_map(|(_, entries)| entries);
        // Pending retirements are then applied in order, which removes their streams.
        let named = named.filter(|entry| !self.retirements.is_pending(entry.origin));
        for entry in Vec::from_iter(named.copied()) {
            self.skip_through(now, entry.origin, entry.number);
        }
    }

    /// Counts the records of a stream up to `last` as applied.
    fn skip_through(&mut self, now: Now, origin: Origin, last: u64) {
        let range = StreamRange { origin, lo: Seq(1), hi: Seq(last) };
        self.streams.give_up(range, &Touched::everything(), now.at);
        self.repair.cancel_flush(origin);
        self.horizon.applied(origin);
    }
}
