//! Tells joining peers which streams are gone, and corrects peers that still list retired ones.
//!
//! None of these messages is repaired: losing one costs a pull, a flush or a later retirement.

use std::net::SocketAddr;
use std::time::Duration;

use super::RetirementBug;
use super::apply::head_at;
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::{DIRECT_RECEIVERS_MAX, LISTED_MAX, LOST_MEMBER_AGE, MARKERS_COPIED_MAX};
use crate::node::{Node, PacketSource};
use crate::time::Now;
use crate::wire::section::{Departure, Head, Heads, Subject};

impl Node {
    /// Sends a joining peer the markers and absences that it would otherwise take for news, and
    /// the closed streams, because this peer may leave before it is first queried.
    pub(in crate::node) fn send_departures(&mut self, now: Now, to: SocketAddr) {
        let recent = Vec::from_iter(self.streams.last_retired(MARKERS_COPIED_MAX));
        self.send_retired(to, &recent);
        let (mut forgotten, mut absent, mut closed) = (Vec::new(), Vec::new(), Vec::new());
        for departed in self.horizon.departed(self.origin(), now.at).take(LISTED_MAX) {
            let entry = |number| Departure { origin: departed.origin, number, is_presumed: false };
            forgotten.extend(self.streams.forgotten(departed.origin).map(|last| entry(last.0)));
            let seconds = departed.absence.as_secs();
            if departed.closed.is_none() && (seconds > 0 || departed.is_replaced) {
                absent.push(Departure { is_presumed: departed.is_replaced, ..entry(seconds) });
            }
            if let Some(last) = departed.closed.filter(|_| !departed.origin.is_retirement()) {
                closed.push(Departure { is_presumed: !departed.has_farewell, ..entry(last.0) });
            }
        }
        self.control.departures(to, Subject::Forgotten, &forgotten);
        self.control.departures(to, Subject::Absent, &absent);
        self.control.departures(to, Subject::Closed, &closed);
    }

    /// Stops waiting for the origins whose addresses other processes have taken, and tells the
    /// members that are too new to notice.
    pub(in crate::node) fn review_replacements(&mut self, now: Now) {
        for origin in self.horizon.find_replaced(&self.streams, now.at) {
            self.horizon.set_replaced(origin, now.at);
            if self.retirements.has_bug(RetirementBug::ClosesReplaced) {
                self.horizon.close(origin, self.streams.position(origin));
            }
            let entry = Departure { origin, number: 0, is_presumed: true };
            let members = self.horizon.members_after(origin).take(DIRECT_RECEIVERS_MAX);
            for addr in members.filter_map(|peer| self.spread.addr_of(peer)) {
                self.control.departures(addr, Subject::Absent, &[entry]);
            }
        }
    }

    /// Sends the markers of those streams that are retired.
    pub(in crate::node) fn send_retired(&mut self, to: SocketAddr, origins: &[Origin]) {
        let entries = Vec::from_iter(origins.iter().filter_map(|&origin| {
            let marker = self.streams.marker(origin).filter(|marker| marker.is_retired)?;
            Some(Departure { origin, number: marker.last.0, is_presumed: marker.is_presumed })
        }));
        self.control.departures(to, Subject::Retired, &entries);
    }

    /// Returns `true` for the head of a retirement that reaches a joining peer without the markers
    /// of its streams. Adopting it would leave those listed, so the peer pulls it after joining.
    pub(in crate::node) fn is_early_retirement(&self, head: Head, flags: u8) -> bool {
        let has_markers = flags & (Heads::ALL | Heads::CONTINUED) != 0 && head.floor > head.head;
        head.origin.is_retirement() && !self.streams.pulls_from_start() && !has_markers
    }

    /// Adopts markers. The flush that completes joining covers their records.
    pub(super) fn copy_markers(&mut self, now: Now, subject: Subject, entries: &[Departure]) {
        for &Departure { origin, number, is_presumed } in entries {
            if self.is_live_origin(origin) {
                continue;
            }
            // Joiners would otherwise pass the stream on until no peer has its marker. The driver
            // looks up the streams of its outputs, and only ordinary streams have any.
            if subject == Subject::Retired && (origin.is_retirement() || self.outputs.are_applied())
            {
                self.streams.yield_to_marker(origin, Seq(number));
            }
            if !self.streams.copy_marker(origin, Seq(number), now.at) {
                continue;
            }
            if subject == Subject::Retired {
                self.streams.retire(
                    origin,
                    is_presumed,
                    now.at,
                    self.retirements.config.markers_max,
                );
                self.horizon.retire(origin, false);
            } else if !self.streams.is_retired(origin) {
                self.horizon.learn(origin, now.at);
            }
        }
    }

    pub(super) fn on_absences(&mut self, now: Now, entries: &[Departure]) {
        if self.retirements.has_bug(RetirementBug::RestartsTimers) {
            return;
        }
        for entry in entries.iter().filter(|entry| !self.streams.is_retired(entry.origin)) {
            let absence = Duration::from_secs(entry.number).min(LOST_MEMBER_AGE);
            self.horizon.learn_absence(entry.origin, absence, now.at);
            if entry.is_presumed && entry.origin != self.streams.own() {
                self.horizon.set_replaced(entry.origin, now.at);
            }
        }
    }

    pub(super) fn on_closures(&mut self, now: Now, entries: &[Departure]) {
        for &Departure { origin, number, is_presumed } in entries {
            let is_known = self.streams.is_retired(origin) || origin.peer == self.origin().peer;
            if is_known || self.is_live_origin(origin) || self.streams.marks(origin).1.0 > number {
                continue;
            }
            if is_presumed {
                self.horizon.learn(origin, now.at);
                self.horizon.close(origin, Seq(number));
            } else {
                self.horizon.farewell(origin, Seq(number), now.at);
            }
        }
    }

    /// Handles the news that streams which this peer lists are retired elsewhere. It may have
    /// skipped or flushed that retirement, and then publishes another.
    pub(super) fn on_retired(
        &mut self,
        now: Now,
        from: PacketSource,
        entries: &[Departure],
    ) -> Result<(), DropReason> {
        for &Departure { origin, number, is_presumed } in entries {
            let head = self.streams.marks(origin).1.max(self.streams.position(origin));
            if origin != self.origin() && self.horizon.is_departed(origin) && head.0 <= number {
                self.on_head(now, from.origin.peer, head_at(origin, number))?;
                self.retirements.outdated.insert(origin, is_presumed);
                if !is_presumed {
                    self.horizon.close(origin, Seq(number));
                }
            }
        }
        Ok(())
    }
}
