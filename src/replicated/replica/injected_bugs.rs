//! Injected bugs in the causal context, which the simulator must detect.

use weft_proto::node::Node;

use super::Replica;
use crate::replicated::InjectedBugs;
use crate::replicated::causal_context::CausalContext;
use crate::replicated::message::Message;

/// The number of records per stream that the responder is assumed to apply during a round.
const RECORDS_DURING_ROUND: u64 = 8;

impl Replica {
    /// Enables injected bugs when the namespace is opened.
    pub(in crate::replicated) fn inject_bugs(&mut self, bugs: InjectedBugs, node: &Node) {
        self.bugs = bugs;
        if bugs.trusts_restored_deadlines {
            let everything = self.context.clone();
            std::mem::take(&mut self.restored_deadlines).confirm(&mut self.context, &everything);
        }
        if bugs.adopted_counts_as_seen {
            node.greatest_applied()
                .for_each(|(origin, seq)| self.context.insert((origin, 1, seq.0)));
        }
    }

    /// Applies the injected bugs to a response.
    pub(super) fn corrupt_response(&self, mut message: Message) -> Message {
        if let Message::ContextResponse { highest_version, cleared_version, ranges, .. } =
            &mut message
        {
            if self.bugs.clear_not_copied {
                (*highest_version, *cleared_version) = (0, 0);
            }
            if self.bugs.overstates_remote_context {
                ranges.iter_mut().for_each(|(.., hi)| *hi += RECORDS_DURING_ROUND);
            }
        }
        message
    }

    /// Applies the injected bugs to the remote causal context, before remote entries are merged.
    pub(super) fn corrupt_remote_context(&mut self) {
        let Some(round) = &mut self.round else { return };
        if self.bugs.ignores_remote_context {
            round.remote_context = CausalContext::default();
        }
        if self.bugs.merges_contexts {
            round.remote_context.merge(self.context.clone());
        }
    }
}
