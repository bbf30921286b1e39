//! Write intents (W-36), which cover a writer that dies between its commit and its invalidation.
//!
//! A writer publishes each write's record before the commit, marked so that it invalidates nothing,
//! and resolves it afterwards. Every receiver holds the open intents. If their writer stops, the
//! receivers publish them as invalidations, on the schedule of a dropped write.

mod held;
mod own;

use std::sync::Arc;

use weft_proto::node::Node;
use weft_proto::time::Now;
use weft_proto::wire::note::Note;

pub(super) use self::held::HeldIntents;
pub(super) use self::own::OwnIntents;
use super::requests::Requests;
use crate::publish::Outgoing;
use crate::registry::Registry;

/// Publishes records that have not passed through the publish queue.
pub(super) struct Outlet<'a> {
    pub(super) node: &'a mut Node,
    pub(super) requests: &'a mut Requests,
    pub(super) registry: &'a Arc<Registry>,
    pub(super) now: Now,
}

impl Outlet<'_> {
    /// Publishes `record` with `note` in place of its own.
    fn publish(&mut self, record: &Outgoing, note: Option<&Note>) {
        let mut records = record.records();
        records.iter_mut().for_each(|record| record.note = note);
        self.node.publish_more_group(self.now, &records);
        self.requests.on_partly_published(records.len());
    }
}
