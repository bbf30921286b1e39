//! Reporting and garbage collection of streams whose origins are gone.

use super::{Node, PacketSource};
use crate::admit::Standing;
use crate::error::DropReason;
use crate::event::FlushReason;
use crate::id::{Origin, PeerId, Seq};
use crate::limits::AWAY_MAX;
use crate::member::{MemberState, Membership};
use crate::stream::OriginState;
use crate::time::Now;
use crate::wire::section::{Endings, Head};

/// Returns an origin's state according to the member list.
fn origin_state(members: &Membership, origin: Origin) -> OriginState {
    let Some((identity, state)) = members.record(origin.peer) else { return OriginState::Down };
    if identity.boot != origin.boot {
        return if identity.boot > origin.boot {
            OriginState::Superseded
        } else {
            OriginState::Open
        };
    }
    match state {
        MemberState::Alive | MemberState::Suspect => OriginState::Open,
        MemberState::Down => OriginState::Down,
        MemberState::Left => OriginState::Closed,
    }
}

impl Node {
    /// Reports ended streams to their collectors, and forgets those that every peer has fully
    /// applied.
    pub(super) fn review_endings(&mut self, now: Now) {
        for range in self.streams.take_lost() {
            self.flush_everything(FlushReason::Gone(range));
        }
        if now.at >= self.driven_at + AWAY_MAX {
            self.flush_for_forgotten(now);
        }
        self.driven_at = now.at;
        let (own, live) = (self.streams.own().peer, self.spread.members());
        let (streams, members) = (&mut self.streams, &self.membership);
        let mut closed = Vec::new();
        let round = self.repair.endings.turn(now.at, own, live, || {
            let departed = self.horizon.departed(streams.own(), now.at);
            closed.extend(departed.filter(|it| it.closed.is_some()).map(|it| it.origin));
            streams.review(now.at, |origin| origin_state(members, origin));
            // The margin covers the time of a join, and some difference between wall clocks.
            let age_ms = u64::try_from(self.config.log_age.as_millis()).unwrap_or(u64::MAX) / 8 * 7;
            streams.mark_history(now.wall.as_millis().saturating_sub(age_ms));
            streams.ended(now.at).collect()
        });
        closed.into_iter().for_each(|origin| self.repair.on_closed(origin));
        for (collector, endings) in round.reports {
            if let Some(addr) = self.spread.addr_of(collector) {
                self.control.endings(addr, false, &endings);
            }
        }
        for origin in round.forget {
            self.forget_stream(origin, now);
        }
    }

    fn forget_stream(&mut self, origin: Origin, now: Now) {
        self.streams.forget(origin, now.at);
        self.repair.forget_stream(origin);
        self.stats.streams_forgotten += 1;
    }

    /// Handles a member's return. Flushes everything if it was down for at least [`AWAY_MAX`],
    /// because either side may then have forgotten streams that the other never saw.
    pub(super) fn on_member_returned(&mut self, peer: PeerId, now: Now) {
        let down_since = self.repair.endings.found(peer);
        if down_since.is_some_and(|since| now.at >= since + AWAY_MAX) {
            self.flush_for_forgotten(now);
        }
    }

    pub(super) fn on_endings(
        &mut self,
        now: Now,
        from: PacketSource,
        endings: &Endings,
    ) -> Result<(), DropReason> {
        let peer = from.origin.peer;
        for &(origin, last_seq) in &endings.endings {
            // A retirement is never forgotten, whatever a peer reports (W-32).
            if origin == self.streams.own() || origin.is_retirement() && self.tracks(origin) {
                continue;
            }
            if self.streams.forgotten(origin).is_some_and(|final_seq| last_seq <= final_seq) {
                if !endings.forgotten {
                    self.send_forgotten(from, [origin]);
                }
                continue;
            }
            let head = Head { origin, head: last_seq, floor: last_seq.next() };
            self.on_head(now, peer, head)?;
            if !endings.forgotten {
                self.repair.endings.reported(peer, origin, last_seq);
            } else if self.streams.marks(origin) == (last_seq, last_seq)
                && self.streams.origin_state(origin).is_some_and(|state| state != OriginState::Open)
            {
                self.forget_stream(origin, now);
            }
        }
        Ok(())
    }

    /// Notifies a peer that still tracks these streams that they are forgotten or retired.
    pub(super) fn send_forgotten(
        &mut self,
        to: PacketSource,
        origins: impl IntoIterator<Item = Origin>,
    ) {
        if to.verification != Standing::Proven {
            return;
        }
        let mut origins = Vec::from_iter(origins);
        self.send_retired(to.addr, &origins);
        origins.retain(|&origin| !self.streams.is_retired(origin));
        let ending_of =
            |origin| Some((origin, self.streams.forgotten(origin).filter(|it| it.0 > 0)?));
        let endings: Vec<(Origin, Seq)> = origins.into_iter().filter_map(ending_of).collect();
        if !endings.is_empty() {
            self.control.endings(to.addr, true, &endings);
        }
    }
}
