//! Compares the schema and size limit of this replica with those of the others.
//!
//! A replica that is still synchronizing fails these checks, unless others share its settings. One
//! that opened alone stops serving if it then meets several that agree on another schema. Otherwise
//! both sides keep running and report the difference. If they disagree on the regions, they
//! exchange no values.

use std::sync::PoisonError;
use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::{Label, PeerId};
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::{Replica, Role};
use crate::bugs::Bug;
use crate::finding::{Finding, Severity, code};
use crate::log;
use crate::replicated::lifecycle::{Event, Failure};
use crate::replicated::residency::Residency;

/// Another replica's schema, which differs from this one's.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Mismatch {
    peer: String,
    schema: String,
    is_synced: bool,
    /// Whether either replica limits its values to some regions.
    is_limited: bool,
}

impl Replica {
    /// Compares another replica's schema. Returns whether the two may exchange values.
    pub(super) fn check_schema(
        &mut self,
        node: &Node,
        id: PeerId,
        (schema, is_synced): (String, bool),
    ) -> bool {
        let limits_regions =
            Residency::is_in_schema(&schema) && !Bug::IgnoresOtherLists.is(self.bugs);
        let is_limited = limits_regions
            || self.shared.residency.is_some() && !Bug::IgnoresOtherLists.is(self.bugs);
        let mismatch = (schema != self.shared.schema).then(|| Mismatch {
            peer: name_of(node, id),
            schema,
            is_synced,
            is_limited,
        });
        let is_separate = is_limited && mismatch.is_some();
        self.lifecycle.met.equal |= mismatch.is_none();
        if mismatch.is_some() && limits_regions && is_synced {
            self.seal();
        }
        let Some(member) = self.members.get_mut(&id) else { return false };
        if is_separate {
            member.role = Role::NotReplica;
        }
        if member.mismatch != mismatch {
            if let Some(Mismatch { peer, schema, .. }) = &mismatch {
                let (namespace, ours) = (self.shared.name.to_string(), self.shared.schema.clone());
                let (other, theirs) = (peer.clone(), schema.clone());
                log::warn!(
                    namespace,
                    other,
                    theirs,
                    ours,
                    "another replica uses a different codec or merge function, or other regions"
                );
            }
            member.mismatch = mismatch;
            self.store_replica_count();
            self.publish_findings();
        }
        if is_separate {
            self.end_round(id);
        }
        !is_separate
    }

    /// Checks that this replica's schema is that of a synchronized replica, or of most that are
    /// opening, so that one wrong peer does not keep the others from starting. Returns whether it
    /// may open.
    pub(super) fn check_schemas(&mut self) -> bool {
        let others = || self.members.values().filter_map(|member| member.mismatch.as_ref());
        let Some(other) = others().max_by_key(|it| it.is_synced) else { return true };
        let count = |role| {
            self.members.values().filter(|it| it.mismatch.is_none() && it.role == role).count()
        };
        let is_majority = !other.is_synced && count(Role::Syncing) >= others().count();
        if count(Role::Synced) > 0 || is_majority {
            return true;
        }
        if count(Role::Unknown) == 0 {
            let (peer, schema) = (other.peer.clone(), other.schema.clone());
            self.transition(Event::Failed(Failure::SchemaMismatch { peer, schema }));
        }
        false
    }

    /// Stops serving if this replica has always been alone with its schema, and several others
    /// agree on a different one.
    pub(super) fn refuse_if_outvoted(&mut self, node: &mut Node, now: Instant) {
        if self.lifecycle.met.equal || !self.lifecycle.is_synced() {
            return;
        }
        let others = self.members.values().filter_map(|member| member.mismatch.as_ref());
        let mut others = others.filter(|it| it.is_synced && !it.is_limited);
        let Some(Mismatch { peer, schema, .. }) = others.next() else { return };
        if let Some(Mismatch { peer: second, .. }) = others.find(|it| it.schema == *schema) {
            let (name, ours) = (&self.shared.name, &self.shared.schema);
            let reason = format!(
                "namespace {name} is {ours:?} here but {schema:?} on {peer} and {second}; restart \
                 this peer with their codec and merge function"
            );
            self.refuse(node, reason, now);
        }
    }

    /// Records the size limit that another replica has announced.
    pub(super) fn note_limit(&mut self, node: &Node, id: PeerId, limit: u64) {
        let Some(member) = self.members.get_mut(&id).filter(|it| it.limit != limit) else { return };
        let is_higher = limit > self.shared.limit as u64;
        (member.limit, member.name_if_larger) = (limit, is_higher.then(|| name_of(node, id)));
        self.publish_findings();
    }

    /// Returns whether to answer a member's requests for values. Limited values go only to a
    /// replica that has announced the same regions.
    pub(super) fn may_serve(&self, peer: PeerId) -> bool {
        self.members.get(&peer).is_none_or(|member| match &member.mismatch {
            Some(mismatch) => !mismatch.is_limited,
            None => {
                self.shared.residency.is_none()
                    || matches!(member.role, Role::Syncing | Role::Synced)
            }
        })
    }

    /// Returns whether this replica may store records that are limited to `regions`, or to none.
    pub(in crate::replicated) fn check_regions(&self, regions: Option<&[Label]>) -> bool {
        let Some(regions) = regions else {
            return self.shared.residency.is_none() || Bug::IgnoresOtherLists.is(self.bugs);
        };
        let is_same = |own: &Residency| own.names().eq(regions.iter().map(Label::as_str));
        let is_same = self.shared.residency.as_ref().is_some_and(is_same)
            || Bug::IgnoresOtherLists.is(self.bugs);
        if !is_same {
            self.seal();
        }
        is_same
    }

    /// Stops sending values to other regions, until the namespace is reopened.
    fn seal(&self) {
        if !self.shared.is_sealed.swap(true, Relaxed) {
            self.publish_findings();
        }
    }

    pub(super) fn publish_findings(&self) {
        let (name, ours) = (&self.shared.name, &self.shared.schema);
        // A replica that is still synchronizing fails to open, and reports that itself.
        let mismatches = self.members.values().filter_map(|member| member.mismatch.as_ref());
        let mismatches =
            mismatches.filter(|it| it.is_synced).map(|Mismatch { peer, schema, .. }| {
                let message = format!("namespace {name} is {ours:?} here but {schema:?} on {peer}");
                let remedy =
                    "open it with the same codec, merge function and regions on every peer";
                Finding::new(code::SCHEMA_MISMATCH, Severity::Warning, message, remedy).about(peer)
            });
        let sealed = self.shared.is_sealed.load(Relaxed).then(|| {
            let message = format!(
                "another replica limits namespace {name} to other regions than this one does, so this \
                 peer neither stores its values nor sends any to other regions"
            );
            let remedy = "give all replicas the same regions, and restart this peer";
            Finding::new(code::REGIONS_MISMATCH, Severity::Critical, message, remedy)
        });
        let higher = self.members.values().filter_map(|member| {
            let (peer, theirs, ours) =
                (member.name_if_larger.as_ref()?, member.limit, self.shared.limit);
            let message = format!(
                "namespace {name} is limited to {ours} bytes here but {theirs} on {peer}, whose \
                 writes can overfill this replica"
            );
            let remedy = "give all replicas the same --replicated-limit";
            Some(
                Finding::new(code::SETTINGS_MISMATCH, Severity::Warning, message, remedy)
                    .about(peer),
            )
        });
        let doubtful = self.members.values().find_map(|member| member.doubt_warning.clone());
        let limits = self.pruning.findings(name.as_str()).chain(doubtful);
        *self.shared.findings.lock().unwrap_or_else(PoisonError::into_inner) =
            sealed.into_iter().chain(mismatches).chain(higher.take(1)).chain(limits).collect();
    }

    /// Checks that this replica has the capacity of at least one synchronized replica, so that one
    /// raised limit does not keep the other peers from restarting. Returns whether it may open.
    pub(super) fn check_limit(&mut self, node: &Node) -> bool {
        let synced = self.members.iter().filter(|(_, member)| member.role == Role::Synced);
        let lowest = synced.map(|(&peer, member)| (member.limit, peer)).min();
        let own = u64::try_from(self.shared.limit).unwrap_or(u64::MAX);
        let Some((limit, peer)) = lowest.filter(|&(limit, _)| limit > own) else { return true };
        if self.members.values().all(|member| member.role != Role::Unknown) {
            let peer = name_of(node, peer);
            self.transition(Event::Failed(Failure::LimitTooLow { peer, limit }));
        }
        false
    }
}

pub(super) fn name_of(node: &Node, peer: PeerId) -> String {
    node.name_of(peer).map_or_else(|| peer.to_string(), ToString::to_string)
}
