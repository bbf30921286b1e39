//! Applies the rules for [doubtful](crate::replicated::doubtful) writes to records and rounds.

use std::mem::take;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::PeerId;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::Replica;
use super::compatibility::name_of;
use crate::log;
use crate::replicated::causal_context::Dot;
use crate::replicated::doubtful::Doubtful;
use crate::replicated::entry::Entry;

impl Replica {
    /// Returns whether a record may add a value that this replica deleted long ago.
    pub(super) fn is_doubtful(&self, dot: Dot, record: &ValueRecord<'_>) -> bool {
        if !self.context.may_have_pruned(dot, record.version) {
            return false;
        }
        match record.change {
            ValueChange::Set { .. } => {
                let bucket = self.shared.storage.bucket(self.hasher.hash(record.key).0);
                bucket.iter().all(|entry| entry.key() != record.key)
            }
            change => change.adds(),
        }
    }

    /// Takes the doubtful entries out of a response. A replica that has not served yet also drops
    /// those of its own that the responder doubts.
    pub(super) fn screen_entries(
        &mut self,
        hashes: (u64, u64),
        remote: &mut Vec<Entry>,
        now: Instant,
    ) {
        let (Some(round), storage) = (&mut self.round, &self.shared.storage) else { return };
        let (local, remote) = ((storage, &self.context), (remote, &mut round.remote_context));
        let doubted = round.doubtful.screen(local, remote, hashes, now.as_nanos());
        if self.lifecycle.is_synced() {
            return round.doubtful.keep(&doubted);
        }
        for entry in doubted {
            self.shared.needs_backup.fetch_or(self.lifecycle.is_restored, Relaxed);
            storage.remove_if((entry.hash, entry.hash), entry.key(), |it| it.dot() == entry.dot());
            self.context.exclude(entry.dot());
            self.changed_hashes.push(entry.hash);
            self.dropped.push(entry.dot());
        }
    }

    /// Reports what a complete round with `peer` has found.
    pub(super) fn report_doubtful(&mut self, node: &Node, peer: PeerId, found: Doubtful) {
        let (name, dropped) = (self.shared.name.as_str(), take(&mut self.dropped));
        if !dropped.is_empty() && self.lifecycle.is_restored {
            let (namespace, values) = (name.to_owned(), dropped.len());
            log::warn!(
                namespace,
                values,
                "dropped values of an old snapshot, which the other replicas may have deleted; \
                 the next save keeps a backup of the file"
            );
        }
        // Their absence here must not delete them on a running replica.
        self.context.forget(dropped);
        if self.members.values().all(|member| member.doubtful != found) {
            found.log_keys(name);
        }
        if let Some(member) = self.members.get_mut(&peer).filter(|it| it.doubtful != found) {
            member.doubt_warning = found.finding(name, &name_of(node, peer));
            member.doubtful = found;
            self.publish_findings();
        }
    }
}
