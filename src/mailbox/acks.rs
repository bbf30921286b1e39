//! The messages with which a caller waits for acknowledgements.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::id::{Label, PeerName, Seq};
use weft_proto::wire::note::{Priority, Targets};

use super::ack_log::AckLog;

/// Who has to have confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wanted {
    /// So many peers; `None` for every member that is live when the record is numbered.
    pub(crate) peers: Option<usize>,
    /// In so many zones.
    pub(crate) zones: usize,
}

/// What the loop is asked.
#[derive(Debug)]
pub(crate) struct AckRequest {
    /// When it is enough.
    pub(crate) wanted: Wanted,
    /// Who counts; all, if there are none.
    pub(crate) targets: Option<Arc<Targets>>,
    /// The record, by the boot and the number of its stream; `None` for the last that was queued.
    pub(crate) record: Option<(u64, Seq)>,
    /// With a high one, only what went ahead is waited for.
    pub(crate) priority: Priority,
    /// From when the record is numbered.
    pub(crate) patience: Duration,
    /// Whether the record itself asks for confirmations.
    pub(crate) is_urgent: bool,
    /// Dropped when there can't be an answer any more.
    pub(crate) answer: oneshot::Sender<AckReport>,
    /// Held until nobody waits.
    pub(crate) place: AckPlace,
}

/// What the loop answers.
#[derive(Debug)]
pub(crate) struct AckReport {
    pub(crate) boot: u64,
    pub(crate) seq: u64,
    /// Names, zones, and after how long.
    pub(crate) by: Vec<(PeerName, Label, Duration)>,
    /// Names, and whether they are live.
    pub(crate) missing: Vec<(PeerName, bool)>,
    pub(crate) is_met: bool,
}

/// A place among those who wait for acknowledgements.
#[derive(Debug)]
pub(crate) struct AckPlace(pub(crate) Arc<AckLog>);

impl Drop for AckPlace {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}
