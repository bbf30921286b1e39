//! Sends a write as its difference from a stored value, while all replicas can apply that (W-70).

use std::time::Duration;

use weft_proto::id::PeerId;
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::patch::Patch;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::{Delivery, Replica, Role};
use crate::bugs::Bug;
use crate::replicated::causal_context::Dot;
use crate::replicated::entry::{Entry, Stamp};
use crate::replicated::expiry::{TRANSIT_MAX, after};
use crate::replicated::message::Message;
use crate::reserved::HIDDEN_TAG;

/// How long a replica that has lacked a base asks for whole values. Anti-entropy alone would never
/// catch up with a key that keeps changing.
const REFUSAL: Duration = Duration::from_secs(10);

impl Replica {
    /// Tells a member whether to send patches.
    pub(super) fn announce_patches(&self, node: &mut Node, to: PeerId, now: Instant) {
        if self.is_ordered {
            let accepts = self.lifecycle.is_synced() && now >= self.refuses_patches_until;
            self.send(node, to, &Message::Patches { accepts }, now);
        }
    }

    /// Returns a patch with the effect of the record `text`, if one is possible and much shorter.
    /// Storage must reflect all earlier writes to `base_key`.
    pub(in crate::replicated) fn to_patch(
        &self,
        (text, base_key): (&[u8], &[u8]),
        node: &Node,
        now: Instant,
    ) -> Option<Vec<u8>> {
        let mut members = self.members.values();
        let is_accepted = members.all(|it| it.accepts_patches || it.role == Role::NotReplica);
        let record =
            ValueRecord::read(text).filter(|_| is_accepted && !self.spans_regions(node))?;
        let ValueChange::Set { lives_ms, tags, value } = record.change else { return None };
        let base = self.stored(base_key)?;
        // Watchers are promised every new value that applications can read, unless it is fragmented.
        let may_omit_value = text.len() > KEY_BYTES_MAX
            || tags.iter().any(|tag| tag == HIDDEN_TAG)
            || (base_key, base.value()) == (record.key, value);
        if !may_omit_value || !base.is_live(after(now.as_nanos(), TRANSIT_MAX), 0) {
            return None;
        }
        let (kept, middle) = Patch::difference(base.value(), value);
        let patch = Patch { base_key, base: base.fingerprint(), lives_ms, tags, kept, middle };
        let bytes_max = KEY_BYTES_MAX.min(text.len() / 2);
        patch.text(record.key, record.version).filter(|patch| patch.len() <= bytes_max)
    }

    /// Applies a record without a value, if it is a patch. Returns `None` if the value must come from
    /// another replica, and otherwise whether the record counts as seen.
    pub(super) fn apply_patch(
        &mut self,
        dot: Dot,
        text: &[u8],
        delivery: Delivery,
    ) -> Option<bool> {
        let (record, patch) = (ValueRecord::read(text)?, Patch::read(text)?);
        let is_base =
            |it: &Entry| it.fingerprint() == patch.base || Bug::PatchesAnyBase.is(self.bugs);
        let base = self.stored(patch.base_key).filter(|it| !it.is_tombstone && is_base(it));
        if let Some(value) = base.and_then(|base| patch.apply(record.key, base.value())) {
            let change =
                ValueChange::Set { lives_ms: patch.lives_ms, tags: patch.tags, value: &value };
            return Some(self.apply_record(dot, &ValueRecord { change, ..record }, delivery));
        }
        let stamp = Stamp { version: record.version, origin: dot.origin };
        if self.lifecycle.is_synced() && self.stored(record.key).is_some_and(|it| it.stamp >= stamp)
        {
            return Some(true);
        }
        (self.refuses_patches_until, self.must_announce) = (delivery.now + REFUSAL, true);
        None
    }

    /// Returns the value or the tombstone of a key.
    pub(in crate::replicated) fn stored(&self, key: &[u8]) -> Option<Entry> {
        let bucket = self.shared.storage.bucket(self.hasher.hash(key).0);
        bucket.into_iter().find(|entry| entry.key() == key)
    }
}
