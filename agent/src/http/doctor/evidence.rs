//! The answers that one run collects, and the wording that the checks share.

use std::collections::{BTreeMap, BTreeSet};

use weft::inspect::{Canary, InspectError, Links};

use crate::http::types::Broker;

/// The number of peers that one message names.
const NAMES_MAX: usize = 4;

/// Everything that the checks may use.
#[derive(Clone, Debug)]
pub(super) struct Evidence {
    /// The name of the peer that ran the diagnosis.
    pub(super) serving: String,
    /// The reason why it has not joined the mesh, if it has not.
    pub(super) not_joined: Option<String>,
    /// Its broker at the end of the run, if the mesh runs over one.
    pub(super) broker: Option<Broker>,
    /// The serving peer and its members, except those that have left or been forgotten.
    pub(super) peers: BTreeMap<String, Peer>,
    /// The commit of each peer that has announced one.
    pub(super) commits: BTreeMap<String, String>,
}

#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) addr: String,
    /// `None` if the peer was not asked. A receiver counts if it acknowledged either attempt.
    pub(super) canary: Option<Result<Canary, InspectError>>,
    pub(super) report: Result<Links, InspectError>,
    /// `None` without a report.
    pub(super) clock: Option<Clock>,
    /// The time from the start of the repeated canaries until the report arrived. Both ends of
    /// every doubtful link sent packets to each other in this time.
    pub(super) window_ms: u64,
}

/// A peer's wall clock minus that of the serving peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Clock {
    pub(super) offset_us: i64,
    /// Half the round trip: the clock was read at an unknown time between request and response.
    pub(super) error_us: u64,
}

impl Peer {
    /// Returns `true` if the peer answered no request, directly or through another peer.
    pub(super) const fn is_silent(&self) -> bool {
        matches!(self.report, Err(InspectError::NoReply))
            && !matches!(self.canary, Some(Ok(_) | Err(InspectError::Unsupported)))
    }
}

impl Evidence {
    pub(super) fn reports(&self) -> impl Iterator<Item = (&str, &Links)> {
        self.peers.iter().filter_map(|(name, peer)| Some((&**name, peer.report.as_ref().ok()?)))
    }

    /// Returns `true` if `name` is a member that answered a request.
    pub(super) fn responds(&self, name: &str) -> bool {
        self.peers.get(name).is_some_and(|peer| !peer.is_silent())
    }

    /// Returns whether `listener` received a packet from `sender` in its window, if that is known.
    pub(super) fn hears(&self, listener: &str, sender: &str) -> Option<bool> {
        let listener = self.peers.get(listener)?;
        let report = listener.report.as_ref().ok()?;
        let link = report.links.iter().find(|link| link.name == sender && link.is_live())?;
        Some(link.heard_ms.is_some_and(|age_ms| age_ms < listener.window_ms))
    }
}

/// Returns `true` if `receiver` acknowledged the canary.
pub(super) fn has_ack(canary: &Canary, receiver: &str) -> bool {
    matches!(canary.round_trip_us.get(receiver), Some(Some(_)))
}

/// Sets of peer names, by a common property.
pub(super) type Groups<'a, K> = BTreeMap<K, BTreeSet<&'a str>>;

/// Lists a few names, and counts the rest.
pub(super) fn list(names: &BTreeSet<&str>) -> String {
    let shown = Vec::from_iter(names.iter().copied().take(NAMES_MAX)).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Formats a duration with a unit that suits its size.
pub(super) fn duration(us: u64) -> String {
    match us {
        0..1_000_000 => format!("{}.{} ms", us / 1_000, us / 100 % 10),
        1_000_000..600_000_000 => format!("{}.{} s", us / 1_000_000, us / 100_000 % 10),
        _ => format!("{} min", (us / 1_000_000 + 30) / 60),
    }
}
