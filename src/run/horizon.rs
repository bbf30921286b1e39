//! Converts the protocol's horizon state to the public [`HorizonStatus`].

use weft_proto::horizon::Policy;

use super::event_loop::EventLoop;
use crate::view::{HorizonPolicy, HorizonStatus};

impl EventLoop {
    /// How it stands; the age is measured by whoever asks.
    pub(super) fn horizon_status(&self) -> HorizonStatus {
        let view = self.peer.node.horizon_view();
        HorizonStatus {
            age: None,
            policy: match view.policy {
                Policy::Available => HorizonPolicy::Available,
                Policy::Strict => HorizonPolicy::Strict,
            },
            among_reachable: view.excluded > 0,
            held_back_by: view.held_by.map(|origin| self.name_of(origin.peer)),
        }
    }
}
