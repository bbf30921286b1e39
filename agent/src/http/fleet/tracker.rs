//! The latest report of each member, and the schedule on which members are asked.

use std::collections::BTreeMap;

use weft::inspect::{InspectError, Summary};

use super::history::History;
use super::rates::Rates;
use crate::http::types::{Broker, EventRow, MemberRow, Report};

/// The number of ticks between two requests to one member, which is one second.
pub(super) const ROUND_TICKS: u64 = 5;
/// The number of requests per tick, which is 60 a second. Larger fleets are asked less often.
const ASKS_PER_TICK: usize = 12;
const EVENTS_MAX: usize = 100;

pub(super) struct Tracker {
    pub(super) cluster: String,
    pub(super) region: String,
    pub(super) broker: Option<Broker>,
    pub(super) peers: BTreeMap<String, Peer>,
    pub(super) history: History,
    /// The newest first.
    pub(super) events: Vec<EventRow>,
    ticks: u64,
}

/// One member and what it has reported.
pub(super) struct Peer {
    pub(super) member: MemberRow,
    pub(super) report: Report,
    /// The number of consecutive requests without a reply.
    pub(super) silences: u32,
    pub(super) latest: Option<Latest>,
    /// The tick of the latest request, or zero before the first.
    asked_at: u64,
    is_asking: bool,
    has_result: bool,
    has_history: bool,
}

/// A member's latest summary.
pub(super) struct Latest {
    pub(super) at_ms: u64,
    pub(super) summary: Summary,
    pub(super) rates: Rates,
    last_event_id: u64,
}

impl Peer {
    pub(super) fn is_live(&self) -> bool {
        matches!(self.member.state.as_str(), "alive" | "suspect")
    }

    /// Returns the latest summary, unless the member has fallen silent since.
    pub(super) fn current(&self) -> Option<&Latest> {
        self.latest.as_ref().filter(|_| matches!(self.report, Report::Ok | Report::Pending))
    }
}

impl Tracker {
    pub(super) fn new(cluster: &str, region: &str, now_ms: u64) -> Self {
        Self {
            cluster: cluster.to_owned(),
            region: region.to_owned(),
            broker: None,
            peers: BTreeMap::new(),
            history: History::new(now_ms),
            events: Vec::new(),
            ticks: 0,
        }
    }

    pub(super) const fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Starts the next tick with this member list. Returns `true` if a member or its state changed.
    pub(super) fn tick(&mut self, members: Vec<MemberRow>) -> bool {
        self.ticks += 1;
        let mut previous = std::mem::take(&mut self.peers);
        let mut has_changed = false;
        for member in members {
            let known = previous.remove(&member.name).filter(|old| old.member.boot == member.boot);
            has_changed |= known.as_ref().is_none_or(|old| old.member.state != member.state);
            let mut peer = match known {
                Some(old) => Peer { member, ..old },
                None => Peer {
                    member,
                    report: Report::Pending,
                    silences: 0,
                    latest: None,
                    asked_at: 0,
                    is_asking: false,
                    has_result: false,
                    has_history: false,
                },
            };
            if !peer.is_live() && !peer.member.is_self {
                (peer.report, peer.silences) = (Report::Silent, 0);
            }
            self.peers.insert(peer.member.name.clone(), peer);
        }
        has_changed || !previous.is_empty()
    }

    /// Returns the members to ask now, and whether to request their history.
    pub(super) fn take_due(&mut self) -> Vec<(String, bool)> {
        let now = self.ticks;
        let is_due = |peer: &&mut Peer| {
            peer.is_live()
                && !peer.is_asking
                && (peer.asked_at == 0 || now >= peer.asked_at + ROUND_TICKS)
        };
        let mut due: Vec<_> = self.peers.values_mut().filter(is_due).collect();
        due.sort_by_key(|peer| (peer.asked_at, !peer.member.is_self));
        let ask = |peer: &mut Peer| {
            (peer.asked_at, peer.is_asking) = (now, true);
            (peer.member.name.clone(), !peer.has_history)
        };
        due.into_iter().take(ASKS_PER_TICK).map(ask).collect()
    }

    /// Returns `true` once every live member has been asked and the second round is over.
    pub(super) fn is_settled(&self) -> bool {
        self.ticks > ROUND_TICKS + 1
            && self.peers.values().all(|peer| peer.has_result || !peer.is_live())
    }

    /// Records the result of a request to the member `name`.
    pub(super) fn record(&mut self, name: &str, reply: Result<Summary, InspectError>, now_ms: u64) {
        let Some(peer) = self.peers.get_mut(name) else { return };
        (peer.is_asking, peer.has_result, peer.report) = (false, true, Report::of(&reply));
        peer.silences = if peer.report == Report::Silent { peer.silences + 1 } else { 0 };
        let Ok(mut summary) = reply else { return };
        let previous = peer.latest.take().filter(|latest| latest.summary.boot == summary.boot);
        let (rates, mut seen) =
            previous.map(|latest| (latest.rates, latest.last_event_id)).unwrap_or_default();
        if !summary.history.is_empty() && !std::mem::replace(&mut peer.has_history, true) {
            self.history.backfill(&summary, now_ms, peer.member.is_self);
            // The history comes with older events, so all are added again.
            let is_own = |row: &EventRow| {
                if is_recovery(&row.kind) { row.peer == name } else { peer.member.is_self }
            };
            self.events.retain(|row| !is_own(row));
            seen = 0;
        }
        summary.history = Vec::new();
        let last_event_id = summary.events.last().map_or(seen, |event| event.id.max(seen));
        for event in std::mem::take(&mut summary.events) {
            // Every member sees the same membership changes, so only this peer's are listed.
            if event.id > seen && (is_recovery(&event.kind) || peer.member.is_self) {
                self.events.push(EventRow {
                    at_ms: now_ms.saturating_sub(event.age_ms),
                    peer: event.peer.unwrap_or_else(|| name.to_owned()),
                    kind: event.kind,
                    count: event.count,
                });
            }
        }
        self.events.sort_by_key(|row| std::cmp::Reverse(row.at_ms));
        self.events.truncate(EVENTS_MAX);
        let rates = rates.update(&summary);
        peer.latest = Some(Latest { at_ms: now_ms, summary, rates, last_event_id });
    }

    /// Returns when this peer saw `member` enter its current state, if the event is still listed.
    pub(super) fn state_at_ms(&self, member: &MemberRow) -> Option<u64> {
        let is_about = |row: &&EventRow| row.peer == member.name && !is_recovery(&row.kind);
        let event = self.events.iter().find(is_about)?;
        let state = match event.kind.as_str() {
            "joined" | "restarted" => "alive",
            kind => kind,
        };
        (state == member.state).then_some(event.at_ms)
    }
}

fn is_recovery(kind: &str) -> bool {
    matches!(kind, "flush" | "repair")
}
