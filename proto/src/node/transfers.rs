//! An optional journal of the batches that a node issues, sends and receives, for diagnostics.
//!
//! While it is disabled, each batch costs one branch.

use super::Node;
use crate::id::{Origin, PeerId};
use crate::spread::{Destination, Job};
use crate::wire::batch::Batch;

/// How a batch travelled between two peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// Its origin sent it on issuing it.
    Direct,
    /// A relay forwarded it (W-14).
    Relayed,
    /// It was sent in response to a pull.
    Repaired,
}

/// The part that this node had in a [`Transfer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hop {
    /// It numbered the batch.
    Issued,
    /// It sent the batch to these destinations.
    Sent(Route, Vec<Destination>),
    /// It received the batch from this peer, and output it to be applied. Duplicates are omitted.
    Received(Route, PeerId),
}

/// An entry in the journal.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Transfer {
    /// The batch's origin.
    pub origin: Origin,
    /// The batch, which is valid.
    pub batch: Batch,
    /// This node's part.
    pub hop: Hop,
}

impl Node {
    /// Enables or disables the journal of transfers.
    ///
    /// While it is enabled, call [`Node::take_transfers`] in every iteration. The journal then
    /// holds no more than the output, relay and pull queues do.
    pub fn record_transfers(&mut self, is_enabled: bool) {
        self.transfers = is_enabled.then(|| self.transfers.take().unwrap_or_default());
    }

    /// Empties the journal and returns its entries, oldest first.
    pub fn take_transfers(&mut self) -> Vec<Transfer> {
        self.transfers.as_mut().map(std::mem::take).unwrap_or_default()
    }

    #[inline]
    pub(super) fn journal(&mut self, origin: Origin, batch: &Batch, hop: impl FnOnce() -> Hop) {
        if let Some(transfers) = &mut self.transfers {
            transfers.push(Transfer { origin, batch: batch.clone(), hop: hop() });
        }
    }

    /// Records a send. Consecutive sends of one batch share an entry.
    #[inline]
    pub(super) fn journal_send(&mut self, job: &Job, route: Route) {
        let Some(transfers) = &mut self.transfers else { return };
        match transfers.last_mut() {
            Some(Transfer { origin, batch, hop: Hop::Sent(last_route, to) })
                if (*origin, batch.first, *last_route) == (job.origin, job.batch.first, route) =>
            {
                to.push(job.to.clone());
            }
            _ => self.journal(job.origin, &job.batch, || Hop::Sent(route, vec![job.to.clone()])),
        }
    }
}
