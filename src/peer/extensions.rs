//! Shares the send window between the publish queue and the batches of extensions.

use weft_proto::time::Now;

use super::{Driver, Peer};

impl Peer {
    /// Publishes queued records and the records of extensions. If either fills the send window, the
    /// other goes first when it reopens.
    pub(super) fn publish_with_extensions(&mut self, now: Now, driver: &mut impl Driver) {
        if self.extensions_go_first || self.leave_deadline.is_some() {
            // A large value cannot begin within a batch of the queue, so finish that first.
            self.publish_batch(now);
            self.extensions_go_first = !self.node.has_room();
            self.publish_extension_batches(now, driver);
            self.dequeue_records(now, driver);
        } else {
            let had_room = self.node.has_room();
            self.dequeue_records(now, driver);
            self.extensions_go_first = had_room && !self.node.has_room();
            self.publish_extension_batches(now, driver);
        }
    }

    /// Publishes and applies each extension's records apart from all others, which tells its feed
    /// exactly which changes are its own.
    fn publish_extension_batches(&mut self, now: Now, driver: &mut impl Driver) {
        for index in 0..self.extensions.count() {
            if !self.node.has_room() || !self.extensions.can_publish(index, &self.replicas) {
                continue;
            }
            self.node.close_batch(now);
            self.handle_outputs(now.at, driver);
            let count = self.extensions.publish(index, &mut self.replicas, &mut self.node, now);
            self.requests.on_partly_published(count);
            self.node.close_batch(now);
            self.handle_outputs(now.at, driver);
            self.extensions.end_publishing(index);
        }
    }
}
