//! An extension's batch of writes, encoded as record texts.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::{replace, take};
use std::ops::Range;
use std::time::Duration;

use weft_cache::TAGS_MAX;
use weft_proto::limits;
use weft_proto::wire::bytes::Write as _;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{
    Tags, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX, ValueChange, ValueRecord,
};

use super::error::ReplicatedError;
use super::group_marker::GroupMarker;
use super::write::ttl_millis;
use crate::types::{PublishError, check_key, check_tag};

/// The maximum combined size of the key and the message in [`WriteBatch::publish`].
pub const PUBLISH_BYTES_MAX: usize = limits::KEY_BYTES_MAX - size_of::<u16>();
const PATCHED_BYTES_MIN: usize = 512;
const RESERVED_BYTES_MAX: usize = 512 << 10;

/// Options for [`WriteBatch::set`].
#[derive(Clone, Copy, Debug, Default)]
pub struct SetOptions<'a> {
    /// The time to live, rounded up to milliseconds. By default the value does not expire.
    pub ttl: Option<Duration>,
    /// Up to 64 tags of 1 to 256 bytes each.
    pub tags: &'a [&'a [u8]],
    /// Gives the write the lowest version that supersedes the key's current entry on this peer, so
    /// that concurrent writes and deletions on other peers win. Use it to change only the time to
    /// live.
    pub keeps_version: bool,
}

/// The state of the followed replicas at one poll. See [`WriteBatch::set_read_point`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadPoint {
    /// The time of the poll, on the mesh's monotonic clock.
    pub(crate) at: Duration,
    /// The highest version that the replicas had seen.
    pub(crate) version: u64,
}

/// Writes to followed namespaces, which [`Extension::write`](crate::extension::Extension::write)
/// applies in order.
///
/// A batch can have any size. Namespaces are identified by the numbers that
/// [`Extension::follow`](crate::extension::Extension::follow) returned. A method that fails leaves
/// the batch unchanged.
#[derive(Default)]
pub struct WriteBatch {
    /// The texts of all records.
    pub(super) texts: Vec<u8>,
    pub(super) values: Vec<Slot>,
    /// The messages and invalidations, which follow the values.
    pub(super) messages: Vec<(RecordKind, Slot)>,
    /// Whether some write takes its version or its value from a stored entry.
    pub(super) reads_storage: bool,
    pub(super) read_point: Option<ReadPoint>,
    pub(super) is_discardable: bool,
    /// A buffer for encoding tags.
    tags: Vec<u8>,
}

/// The length of a batch at some time. See [`WriteBatch::truncate`].
#[derive(Clone, Copy, Debug)]
pub struct BatchMark {
    texts: usize,
    values: usize,
    messages: usize,
}

/// One record of a batch.
#[derive(Clone)]
pub(super) struct Slot {
    pub(super) namespace: usize,
    pub(super) text: Range<usize>,
    pub(super) is_clear: bool,
    pub(super) keeps_version: bool,
    pub(super) ends_group: bool,
    /// The length of the key from which the value [derives](WriteBatch::derive_from). That key
    /// follows the text.
    pub(super) source_len: Option<u16>,
}

impl Slot {
    const fn new(namespace: usize, text: Range<usize>) -> Self {
        Self {
            namespace,
            text,
            is_clear: false,
            keeps_version: false,
            ends_group: false,
            source_len: None,
        }
    }

    /// Returns whether a patch could save more than it and its invalidation cost.
    pub(super) fn may_patch(&self) -> bool {
        self.source_len.is_some() && self.text.len() >= PATCHED_BYTES_MIN
    }

    /// Returns the number of records that the write takes.
    pub(super) fn records(&self) -> u64 {
        if self.is_large() { ValueRecord::pieces(self.text.len()) as u64 } else { 1 }
    }

    /// Returns whether the record needs fragments.
    pub(super) fn is_large(&self) -> bool {
        self.text.len() > limits::KEY_BYTES_MAX
    }
}

impl WriteBatch {
    /// Returns this batch, and leaves an empty one with capacity for a similar batch.
    #[must_use]
    pub fn take(&mut self) -> Self {
        let texts = Vec::with_capacity((2 * self.texts.len()).min(RESERVED_BYTES_MAX));
        let slots = (2 * self.values.len()).min(RESERVED_BYTES_MAX / size_of::<Slot>());
        replace(self, Self { texts, values: Vec::with_capacity(slots), ..Self::default() })
    }

    /// Makes room for this many further [bytes](Self::bytes), so that adding them moves no data.
    pub fn reserve(&mut self, bytes: usize) {
        self.texts.reserve(bytes);
    }

    /// Sets the value of `key`.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::KeyLength`], [`ReplicatedError::TooLong`] or
    /// [`ReplicatedError::Ttl`] if a limit is exceeded, and [`ReplicatedError::Publish`] if the
    /// tags are invalid.
    pub fn set(
        &mut self,
        namespace: usize,
        key: &[u8],
        value: &[u8],
        options: SetOptions<'_>,
    ) -> Result<(), ReplicatedError> {
        let SetOptions { ttl, tags, keeps_version } = options;
        let lives_ms = ttl.map_or(Ok(0), ttl_millis)?;
        if tags.len() > TAGS_MAX {
            return Err(PublishError::TooManyTags { tags: tags.len(), max: TAGS_MAX }.into());
        }
        self.tags.clear();
        for tag in tags {
            check_tag(tag)?;
            self.tags.put_u16(u16::try_from(tag.len()).expect("invariant: the tag was checked"));
            self.tags.extend_from_slice(tag);
        }
        let tags = Tags::read(&self.tags).expect("invariant: the tags were just encoded");
        let text = encode(&mut self.texts, key, ValueChange::Set { lives_ms, tags, value })?;
        self.values.push(Slot { keeps_version, ..Slot::new(namespace, text) });
        self.reads_storage |= keeps_version;
        Ok(())
    }

    /// Declares that the value which was just [set](Self::set) derives from the previous value of
    /// `key`, which may be the same key.
    ///
    /// Replicas may then receive only the difference, and watchers an invalidation. With
    /// [`keeps_version`](SetOptions::keeps_version), the write also supersedes the entry of `key`.
    pub fn derive_from(&mut self, key: &[u8]) {
        if let Some(last) = self.values.last_mut().filter(|it| it.text.end == self.texts.len()) {
            last.source_len = u16::try_from(key.len()).ok();
            self.texts.extend_from_slice(key);
            self.reads_storage |= last.may_patch();
        }
    }

    /// Returns the key from which a value derives.
    pub(super) fn source_of(&self, slot: &Slot) -> Option<&[u8]> {
        self.texts[slot.text.end..].get(..slot.source_len?.into())
    }

    /// Replaces the text of a value with one that is no longer.
    pub(super) fn shorten(&mut self, index: usize, text: &[u8]) {
        let range = &mut self.values[index].text;
        range.start = range.end - text.len();
        self.texts[range.clone()].copy_from_slice(text);
    }

    /// Deletes `key`. Deleting a missing key is not an error.
    ///
    /// # Errors
    ///
    /// Returns [`ReplicatedError::KeyLength`] if the key is too long.
    pub fn delete(&mut self, namespace: usize, key: &[u8]) -> Result<(), ReplicatedError> {
        let text = encode(&mut self.texts, key, ValueChange::Delete)?;
        self.values.push(Slot::new(namespace, text));
        Ok(())
    }

    /// Deletes all keys of a namespace.
    pub fn clear(&mut self, namespace: usize) {
        let text = encode(&mut self.texts, &[], ValueChange::Clear);
        let text = text.expect("invariant: the record has no key or value");
        self.values.push(Slot { is_clear: true, ..Slot::new(namespace, text) });
    }

    /// Publishes a message, like [`Mesh::publish`](crate::Mesh::publish), after all writes of the
    /// batch.
    ///
    /// # Errors
    ///
    /// Returns [`PublishError::MessageTooLong`] above [`PUBLISH_BYTES_MAX`].
    pub fn publish(
        &mut self,
        namespace: usize,
        key: &[u8],
        message: &[u8],
    ) -> Result<(), PublishError> {
        let (len, max, start) = (key.len() + message.len(), PUBLISH_BYTES_MAX, self.texts.len());
        let key_len = u16::try_from(key.len()).ok().filter(|_| len <= max);
        self.texts.put_u16(key_len.ok_or(PublishError::MessageTooLong { len, max })?);
        self.texts.extend_from_slice(key);
        self.texts.extend_from_slice(message);
        self.messages.push((RecordKind::Message, Slot::new(namespace, start..self.texts.len())));
        Ok(())
    }

    /// Tells watchers and sinks that `key` has changed, after all writes of the batch. Replicas keep
    /// their values.
    ///
    /// # Errors
    ///
    /// Returns an error if the key is too long.
    pub fn invalidate(&mut self, namespace: usize, key: &[u8]) -> Result<(), PublishError> {
        check_key(key)?;
        let is_repeat = self.messages.last().is_some_and(|(kind, last)| {
            (*kind, last.namespace) == (RecordKind::Key, namespace)
                && self.texts[last.text.clone()] == *key
        });
        if !is_repeat {
            let start = self.texts.len();
            self.texts.extend_from_slice(key);
            self.messages.push((RecordKind::Key, Slot::new(namespace, start..self.texts.len())));
        }
        Ok(())
    }

    /// Ends a group: the writes since the previous call, or since the start of the batch.
    ///
    /// Other extensions get all of a group in one update, or none of it if this peer fails first.
    /// That does not hold beyond 512 MiB, for values that a replica recovers by anti-entropy, or in
    /// other regions.
    pub fn end_group(&mut self) {
        if let Some(last) = self.values.last_mut() {
            last.ends_group = true;
        }
    }

    /// Declares that the writes were computed from the state at `point`.
    ///
    /// A write normally gets its version when the event loop publishes it. If that is over a second
    /// after `point`, for example because the process was suspended, it gets the lowest version that
    /// supersedes that state, and so loses against what other peers have written since.
    pub const fn set_read_point(&mut self, point: ReadPoint) {
        self.read_point = Some(point);
    }

    /// Makes the event loop discard the batch if the process is
    /// [suspended](crate::extension::Update::was_suspended) between its read point and its first
    /// write. The next update then has [`is_discarded`](crate::extension::Update::is_discarded) and
    /// `is_lagged` set.
    pub const fn discard_if_suspended(&mut self) {
        self.is_discardable = true;
    }

    /// Returns the current end of the batch.
    #[must_use]
    pub const fn mark(&self) -> BatchMark {
        let (values, messages) = (self.values.len(), self.messages.len());
        BatchMark { texts: self.texts.len(), values, messages }
    }

    /// Withdraws the writes and messages that were added since this batch returned `mark`.
    pub fn truncate(&mut self, mark: BatchMark) {
        self.texts.truncate(mark.texts);
        self.values.truncate(mark.values);
        self.messages.truncate(mark.messages);
    }

    /// Returns `true` if the batch has no writes and no messages.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.values.is_empty() && self.messages.is_empty()
    }

    /// Returns the encoded size of the writes and messages.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.texts.len()
    }

    /// Splits each group that does not fit in one wire batch into single writes, and puts markers
    /// around those.
    pub(super) fn mark_large_groups(&mut self) {
        let fits = |group: &[Slot]| {
            let bytes: usize = group.iter().map(|slot| slot.text.len()).sum();
            let is_uniform = group.iter().all(|slot| slot.namespace == group[0].namespace);
            group.len() == 1
                || is_uniform
                    && group.len() <= limits::GROUP_KEYS_MAX
                    && bytes <= limits::GROUP_BYTES_MAX
        };
        if self.values.split_inclusive(|slot| slot.ends_group).all(fits) {
            return;
        }
        for group in take(&mut self.values).split_inclusive(|slot| slot.ends_group) {
            if fits(group) {
                self.values.extend_from_slice(group);
                continue;
            }
            // Writes after the last `end_group` are not a group.
            let mut counts = BTreeMap::<usize, u64>::new();
            for slot in group.iter().filter(|_| group[group.len() - 1].ends_group) {
                *counts.entry(slot.namespace).or_default() += slot.records();
            }
            counts.keys().for_each(|&namespace| self.add_marker(namespace, GroupMarker::Begin));
            self.values.extend(group.iter().map(|slot| Slot { ends_group: true, ..slot.clone() }));
            for (namespace, count) in counts {
                self.add_marker(namespace, GroupMarker::End { count });
            }
        }
    }

    fn add_marker(&mut self, namespace: usize, marker: GroupMarker) {
        self.delete(namespace, &marker.key()).expect("invariant: the key is short");
        self.end_group();
    }

    /// Returns whether all namespace numbers are below `count`.
    pub(crate) fn is_within(&self, count: usize) -> bool {
        self.values
            .iter()
            .chain(self.messages.iter().map(|(_, slot)| slot))
            .all(|slot| slot.namespace < count)
    }
}

impl fmt::Debug for WriteBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteBatch")
            .field("writes", &self.values.len())
            .field("messages", &self.messages.len())
            .finish_non_exhaustive()
    }
}

/// Appends the text of a record, whose version the event loop fills in. Returns its place.
fn encode(
    texts: &mut Vec<u8>,
    key: &[u8],
    change: ValueChange<'_>,
) -> Result<Range<usize>, ReplicatedError> {
    if key.len() > VALUE_KEY_BYTES_MAX {
        return Err(ReplicatedError::KeyLength { len: key.len(), max: VALUE_KEY_BYTES_MAX });
    }
    let start = texts.len();
    let value_len = if let ValueChange::Set { value, .. } = change { value.len() } else { 0 };
    match (ValueRecord { version: 1, key, of: None, change }).put(texts) {
        Some(()) => Ok(start..texts.len()),
        None => Err(ReplicatedError::TooLong { len: key.len() + value_len, max: VALUE_BYTES_MAX }),
    }
}
