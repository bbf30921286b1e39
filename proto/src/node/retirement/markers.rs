//! Tells joining peers which streams are gone, and corrects peers that still list retired ones.
//!
//! None of these messages is repaired: losing one costs a pull, a flush or a later retirement.

use std::net::SocketAddr;
use std::time::Duration;

use super::RetirementBug;
use super::apply::head_at;
use crate::error::DropReason;
use crate::id::{Origin, Seq};
use crate::limits::{LISTED_MAX, LOST_MEMBER_AGE, MARKERS_COPIED_MAX};
use crate::node::{Node, PacketSource};
use crate::time::Now;
use crate::wire::section::{Departure, Subject};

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
            if let (None, seconds @ 1..) = (departed.closed, departed.absence.as_secs()) {
                absent.push(entry(seconds));
            }
            if let Some(last) = departed.closed.filter(|_| !departed.origin.is_retirement()) {
                closed.push(Departure { is_presumed: !departed.has_farewell, ..entry(last.0) });
            }
        }
        self.control.departures(to, Subject::Forgotten, &forgotten);
        self.control.departures(to, Subject::Absent, &absent);
        self.control.departures(to, Subject::Closed, &closed);
    }

    /// Sends the markers of those streams that are retired.
    pub(in crate::node) fn send_retired(&mut self, to: SocketAddr, origins: &[Origin]) {
        let entries = Vec::from_iter(origins.iter().filter_map(|&origin| {
            let marker = self.streams.marker(origin).filter(|marker| marker.is_retired)?;
            Some(Departure { origin, number: marker.last.0, is_presumed: marker.is_presumed })
        }));
        self.control.departures(to, Subject::Retired, &entries);
    }

    /// Adopts markers. The flush that completes joining covers their records.
    pub(super) fn copy_markers(&mut self, now: Now, subject: Subject, entries: &[Departure]) {
        for &Departure { origin, number, is_presumed } in entries {
            if self.is_live_origin(origin) || !self.streams.copy_marker(origin, Seq(number), now.at)
            {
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
