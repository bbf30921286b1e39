//! Checks which records a peer holds back, from the times of its calls and of its batches.

use std::time::Duration;

use super::Checker;
use crate::sim::options::PeerAt;
use crate::sim::world::Sim;

/// The longest pause after a burst, which peers without a send interval make too.
const BURST_PAUSE: Duration = Duration::from_millis(4);

impl Checker {
    /// Records that a caller waits for everything that `peer` has published so far.
    pub(in crate::sim) fn awaited(&mut self, peer: PeerAt) {
        self.state_mut(peer).awaited_order = self.order;
    }

    /// Checks that a peer that could send holds back no awaited or high-priority write, and no
    /// other for longer than `interval` after its last batch. Its due iterations must have run.
    pub(in crate::sim) fn check_held(&mut self, sim: &Sim, peer: PeerAt, interval: Duration) {
        let state = self.state_mut(peer);
        let Some(oldest) = state.pending.front() else { return };
        let is_busy = Duration::from_nanos(sim.processes[peer.0].busy_until) > sim.now();
        if sim.is_paused(peer) || is_busy || !sim.node(peer).has_room() {
            return;
        }
        let silence = sim.now() - state.issued_at;
        // A slewed clock loses up to a tenth.
        let silence_max = interval.max(BURST_PAUSE) * 9 / 8;
        if oldest.order <= state.awaited_order
            || state.pending.iter().any(|write| write.options.high_priority)
        {
            self.report(sim, &format!("{peer:?} holds back an awaited or high-priority record"));
        } else if silence > silence_max {
            self.report(sim, &format!("{peer:?} holds back a record {silence:?} after a batch"));
        }
    }
}
