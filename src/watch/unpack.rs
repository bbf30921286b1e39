//! Decodes live and logged protocol batches into the batches that watchers receive.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_proto::event::Arrival;
use weft_proto::id::{KeyHasher, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::wire::batch::{Records, Run};
use weft_proto::wire::note::Note;

use super::cursor::StreamId;
use super::event::{AppliedBatch, AppliedRun};

/// Maximum cached origin names. The cache is cleared when it is full.
const NAMES_MAX: usize = 4_096;

/// Stands for the processes of a retirement. No peer name contains a space.
const RETIRED_NAME: &str = "departed peers";

/// A batch decoder with a cache of origin names.
pub(crate) struct Unpacker {
    hasher: KeyHasher,
    names: BTreeMap<PeerId, Arc<str>>,
}

impl Unpacker {
    pub(crate) const fn new(hasher: KeyHasher) -> Self {
        Self { hasher, names: BTreeMap::new() }
    }

    /// Decodes a batch that was applied or published at `applied_at` on the monotonic clock.
    ///
    /// `is_last` must be `false` if more batches of the stream are about to be broadcast.
    /// Otherwise, watchers would request them from the log.
    pub(crate) fn unpack(
        &mut self,
        node: &Node,
        arrival: &Arrival,
        applied_at: u64,
        is_last: bool,
    ) -> AppliedBatch {
        let mut runs = Vec::new();
        let mut hashes = Vec::with_capacity(arrival.count as usize);
        let mut keys = Vec::new();
        let hasher = &self.hasher;
        arrival.body.for_each_run(|Run { namespace, kind, note, records }| {
            let start = hashes.len();
            records.hashes_into(hasher, &mut hashes);
            if let Records::Texts(texts) = records {
                keys.resize(start, None);
                keys.extend(texts.into_iter().map(Some));
            }
            // An intent keeps its place in the stream, but no watcher sees it.
            if note.as_ref().is_some_and(Note::is_pending) {
                return;
            }
            let Note { soft, reason, priority, group, targets, region, via, regions, .. } =
                note.unwrap_or_default();
            let (namespace, records) = (namespace.into(), start..hashes.len());
            let region = region.map(|region| region.as_str().into());
            let (is_group, is_targeted) = (group, targets.is_some());
            runs.push(AppliedRun {
                namespace,
                kind,
                soft,
                reason,
                region,
                priority,
                via,
                is_group,
                is_targeted,
                regions,
                records,
            });
        });
        let has_keys = !keys.is_empty();
        if has_keys {
            keys.resize(hashes.len(), None);
        }
        let origin = arrival.origin;
        AppliedBatch {
            origin_name: self.name_of(node, origin.peer),
            peer: origin.peer.0,
            boot: origin.boot.0,
            first_seq: arrival.first.0,
            version: arrival.base.0,
            applied_at,
            local: origin == node.origin(),
            runs,
            hashes,
            keys: has_keys.then_some(keys),
            local_region: node.config().region.clone(),
            stream: StreamId::from_origin(origin),
            applied_through: if is_last { node.held_of(origin).0 } else { 0 },
        }
    }

    /// Returns the name under which lost records of a stream are reported.
    pub(crate) fn stream_name(&mut self, node: &Node, origin: Origin) -> Arc<str> {
        if origin.is_retirement() { RETIRED_NAME.into() } else { self.name_of(node, origin.peer) }
    }

    /// Returns the peer's name, or its ID in hexadecimal if the name is unknown.
    pub(crate) fn name_of(&mut self, node: &Node, peer: PeerId) -> Arc<str> {
        if let Some(name) = self.names.get(&peer) {
            return Arc::clone(name);
        }
        let local_name = (node.origin().peer == peer).then(|| node.config().name.as_str());
        let Some(name) = local_name.or_else(|| node.name_of(peer).map(|name| name.as_str())) else {
            // The peer is not currently a member. Do not cache the fallback, as its name may become
            // known.
            return peer.to_string().into();
        };
        if self.names.len() == NAMES_MAX {
            self.names.clear();
        }
        let name: Arc<str> = name.into();
        self.names.insert(peer, Arc::clone(&name));
        name
    }
}
