//! Finds the records of a batch that cover a traced key.

use weft_cache::Pattern;
use weft_proto::id::{KeyHash, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::wire::batch::{Batch, Records, Run};
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::event::TracedRecord;
use super::filter::{Cover, Covering, Filter};

/// Keeps a response with a full buffer well below the size limit of an RPC.
const SUBJECT_BYTES_MAX: usize = 256;

impl Filter {
    /// Passes each record of `batch` that may cover the key to `visit`, in order.
    pub(crate) fn for_each_covering(
        &self,
        node: &Node,
        (origin, batch): (Origin, &Batch),
        mut visit: impl FnMut(Covering),
    ) {
        let Ok(body) = batch.open() else { return };
        let (tags, mut next_seq) = (self.tags(), batch.first.0);
        body.for_each_run(|Run { namespace, kind, note, records }| {
            let mut seq = next_seq;
            next_seq += records.len() as u64;
            let note = note.unwrap_or_default();
            if namespace != self.namespace || note.is_pending() {
                return;
            }
            let mut examine = |found: Option<(Cover, Option<&[u8]>)>| {
                seq += 1;
                let Some((cover, subject)) = found else { return };
                let holds = cover.holds(tags.as_deref());
                if holds == Some(false) {
                    return;
                }
                let record = TracedRecord {
                    origin: name_of(node, origin.peer),
                    boot: origin.boot.0,
                    seq: seq - 1,
                    kind: kind.label().to_owned(),
                    subject: subject.map(|text| text[..text.len().min(SUBJECT_BYTES_MAX)].to_vec()),
                    reason: note.reason.as_deref().map(str::to_owned),
                    region: note.region.as_ref().map(|region| region.as_str().to_owned()),
                    soft: note.soft,
                    possible: holds.is_none(),
                    published_at_ms: Some(batch.base.millis()),
                };
                let (own, zone) = (node.origin().peer, &node.config().zone);
                let is_targeted = note.targets.as_ref().is_none_or(|all| all.include(own, zone));
                visit(Covering { record, is_targeted, is_own: origin == node.origin(), cover });
            };
            match &records {
                Records::Texts(texts) if !matches!(kind, RecordKind::Key | RecordKind::Cascade) => {
                    texts.iter().for_each(|text| examine(self.cover_of_text(kind, text)));
                }
                keys => keys.for_each_hash(self.hashes.hasher(), |hash| {
                    examine(self.cover_of_hash(kind, hash).map(|cover| (cover, None)));
                }),
            }
        });
    }

    fn cover_of_hash(&self, kind: RecordKind, hash: KeyHash) -> Option<Cover> {
        match kind {
            RecordKind::Key if hash != self.hash => None,
            RecordKind::Cascade if hash != self.hash => {
                Some(Cover::IfTagged(self.hashes.dependents(hash)))
            }
            _ => Some(Cover::Always),
        }
    }

    /// Returns the condition, and the part of the text that can be shown. As in a cache, a text
    /// that cannot be parsed covers every key.
    fn cover_of_text<'a>(
        &self,
        kind: RecordKind,
        text: &'a [u8],
    ) -> Option<(Cover, Option<&'a [u8]>)> {
        let (covers, subject) = match kind {
            RecordKind::Tag => return Some((Cover::IfTagged(self.hashes.tag(text)), Some(text))),
            RecordKind::Prefix => (self.key.starts_with(text), Some(text)),
            RecordKind::Pattern => {
                (Pattern::new(text).map_or(true, |pattern| pattern.matches(&self.key)), Some(text))
            }
            RecordKind::Lease => match LeaseRecord::read(text) {
                Some(LeaseRecord { lifetime_ms: 0, name }) => {
                    return Some((Cover::IfLeased, Some(name)));
                }
                renewal => (renewal.is_none(), None),
            },
            RecordKind::Value => {
                let covers = |value: ValueRecord<'_>| {
                    value.change == ValueChange::Clear || value.key == self.key
                };
                (ValueRecord::ends_write(text) && ValueRecord::read(text).is_none_or(covers), None)
            }
            RecordKind::Push => (PushRecord::read(text).is_none_or(|p| p.key == self.key), None),
            RecordKind::Message => (false, None),
            RecordKind::Key | RecordKind::Cascade | RecordKind::Namespace => (true, None),
        };
        covers.then_some((Cover::Always, subject))
    }
}

/// Returns a peer's name, or its ID in hexadecimal if the name is unknown.
pub(crate) fn name_of(node: &Node, peer: PeerId) -> String {
    let own = (node.origin().peer == peer).then(|| &node.config().name);
    let name = own.or_else(|| node.name_of(peer));
    name.map_or_else(|| peer.to_string(), |name| name.as_str().to_owned())
}
