//! The messages with which a caller waits for acknowledgements.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::id::{Label, PeerName, Seq};
use weft_proto::wire::note::{Priority, Targets};

use super::ack_log::AckLog;

/// The acknowledgements that a wait requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quorum {
    /// The number of peers, or `None` for every member that is live when the record gets its
    /// sequence number.
    pub(crate) peers: Option<usize>,
    /// The number of distinct zones.
    pub(crate) zones: usize,
}

/// A request to wait for acknowledgements.
#[derive(Debug)]
pub(crate) struct AckRequest {
    pub(crate) quorum: Quorum,
    /// The peers that count, or `None` for all.
    pub(crate) targets: Option<Arc<Targets>>,
    /// The record's generation and sequence number, or `None` for the last record queued.
    pub(crate) record: Option<(u64, Seq)>,
    /// With high priority, the wait covers only high-priority records.
    pub(crate) priority: Priority,
    /// Measured from when the record gets its sequence number.
    pub(crate) timeout: Duration,
    /// Replaces `timeout`, and also ends the wait while its records are still queued.
    pub(crate) deadline: Option<weft_proto::time::Instant>,
    /// Whether the record itself requests acknowledgements.
    pub(crate) is_urgent: bool,
    /// Dropped if the wait is interrupted.
    pub(crate) reply: oneshot::Sender<AckReport>,
    /// Held until the wait ends.
    pub(crate) slot: AckSlot,
}

/// The result of an [`AckRequest`].
#[derive(Debug)]
pub(crate) struct AckReport {
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// The name, zone and latency of each peer that acknowledged.
    pub(crate) by: Vec<(PeerName, Label, Duration)>,
    /// The name of each missing peer, and what is known of it.
    pub(crate) missing: Vec<(PeerName, Reach)>,
    pub(crate) is_satisfied: bool,
}

/// The state of a member that did not acknowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Live,
    /// It is live and answers other peers, but not this one.
    LinkCut,
    Down,
}

/// A permit for one acknowledgement wait, released on drop.
#[derive(Debug)]
pub(crate) struct AckSlot(pub(crate) Arc<AckLog>);

impl Drop for AckSlot {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
