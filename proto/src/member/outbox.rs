//! Buffer for the packets, timers and notifications that one call into foca produces.

use std::collections::VecDeque;
use std::time::Duration;

use foca::{Notification, Runtime, Timer};

use super::identity::FocaIdentity;

/// An owned copy of a foca notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Notice {
    Up(FocaIdentity),
    Down(FocaIdentity),
    Renamed(FocaIdentity, FocaIdentity),
    /// This peer was declared down, or can no longer refute a suspicion.
    Defunct,
}

/// The outputs of one call into foca. Drained immediately after the call.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pub(super) sends: VecDeque<(FocaIdentity, Vec<u8>)>,
    pub(super) timers: VecDeque<(Timer<FocaIdentity>, Duration)>,
    pub(super) notices: VecDeque<Notice>,
}

impl Runtime<FocaIdentity> for Outbox {
    fn notify(&mut self, notification: Notification<'_, FocaIdentity>) {
        self.notices.push_back(match notification {
            Notification::MemberUp(id) => Notice::Up(id.clone()),
            Notification::MemberDown(id) => Notice::Down(id.clone()),
            Notification::Rename(old, new) => Notice::Renamed(old.clone(), new.clone()),
            Notification::Defunct => Notice::Defunct,
            // Whether this peer is alone does not matter here, and `Membership` handles rejoining
            // itself.
            Notification::Active | Notification::Idle | Notification::Rejoin(_) => return,
        });
    }

    fn send_to(&mut self, to: FocaIdentity, data: &[u8]) {
        self.sends.push_back((to, data.to_vec()));
    }

    fn submit_after(&mut self, event: Timer<FocaIdentity>, after: Duration) {
        self.timers.push_back((event, after));
    }
}
