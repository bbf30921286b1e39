//! Injected bugs in the causal context, which the simulator must detect.

use weft_proto::node::Node;

use super::Holding;
use crate::replicated::Planted;
use crate::replicated::causal_context::Seen;
use crate::replicated::message::Says;

/// The number of records per stream that the responder is assumed to apply during a round.
const RECORDS_MEANWHILE: u64 = 8;

impl Holding {
    /// Enables injected bugs when the namespace is opened.
    pub(in crate::replicated) fn plant(&mut self, planted: Planted, node: &Node) {
        self.planted = planted;
        if planted.adopted_counts_as_seen {
            node.greatest_applied().for_each(|(origin, seq)| self.seen.insert((origin, 1, seq.0)));
        }
    }

    /// Applies the injected bugs to a response.
    pub(super) fn mishear(&self, mut says: Says) -> Says {
        if let Says::Seen { greatest, cleared, ranges, .. } = &mut says {
            if self.planted.clear_not_copied {
                (*greatest, *cleared) = (0, 0);
            }
            if self.planted.seen_late {
                ranges.iter_mut().for_each(|(.., hi)| *hi += RECORDS_MEANWHILE);
            }
        }
        says
    }

    /// Applies the injected bugs to the remote causal context, before remote entries are merged.
    pub(super) fn mistake_shown(&mut self) {
        let Some(round) = &mut self.round else { return };
        if self.planted.no_context {
            round.shown = Seen::default();
        }
        if self.planted.seen_united {
            round.shown.merge(self.seen.clone());
        }
    }
}
