//! Shares the send window between the publish queue and the services' writers.

use weft_proto::time::Now;

use super::{Driver, Peer};

impl Peer {
    /// Publishes queued records and those of the writers. If either fills the send window, the
    /// other goes first when it reopens.
    pub(super) fn share_window(&mut self, now: Now, driver: &mut impl Driver) {
        if self.writers_go_first || self.leave_deadline.is_some() {
            // A large value cannot begin within a batch of the queue, so finish that first.
            self.publish_batch(now);
            self.writers_go_first = !self.node.has_room();
            self.give_writers_turns(now, driver);
            self.dequeue_records(now, driver);
        } else {
            let had_room = self.node.has_room();
            self.dequeue_records(now, driver);
            self.writers_go_first = had_room && !self.node.has_room();
            self.give_writers_turns(now, driver);
        }
    }

    /// Publishes and applies each writer's records apart from all others, which tells its feed
    /// exactly which changes are its own.
    fn give_writers_turns(&mut self, now: Now, driver: &mut impl Driver) {
        for writer in 0..self.services.writers() {
            if !self.node.has_room() || !self.services.is_waiting(writer) {
                continue;
            }
            self.node.close_batch(now);
            self.handle_outputs(now.at, driver);
            let count = self.services.begin_turn(writer, &mut self.node, now);
            self.requests.on_partly_published(count);
            self.node.close_batch(now);
            self.handle_outputs(now.at, driver);
            self.services.end_turn(writer);
        }
    }
}
