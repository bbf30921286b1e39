//! Watch filters, and conservative matching of records against them.

use weft_cache::{InvalidPattern, Pattern};
use weft_proto::id::KeyHasher;
use weft_proto::wire::lease::LeaseRecord;
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::split_message;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::cursor::Cursor;
use super::event::{Applied, AppliedBatch, RecordKind};
use super::internal::InternalRecords;
use super::topic::{InvalidTopic, Topic};

/// The namespace of the records that test delivery. Only a filter that names it matches them.
pub(crate) const CANARY_NAMESPACE: &str = "weft.canary";

/// Selects the records that a [`Watch`](super::Watch) delivers and the position where it starts.
///
/// Key filters are conservative: they deliver every record that may affect a matching key, which
/// can include records that turn out not to. [`key`](Self::key), [`prefix`](Self::prefix) and
/// [`pattern`](Self::pattern) replace one another. Flush and lag events are always delivered.
#[derive(Clone, Debug, Default)]
pub struct WatchFilter {
    namespaces: Option<Vec<String>>,
    keys: Keys,
    topic: Option<Topic>,
    is_named_only: bool,
    after: Option<Cursor>,
}

#[derive(Clone, Debug, Default)]
enum Keys {
    #[default]
    All,
    One(Vec<u8>),
    Prefix(Vec<u8>),
    Pattern(Pattern),
}

impl WatchFilter {
    /// Returns a filter that matches every record in every namespace, except the
    /// [canaries](crate::inspect::Inspector::canary) in `weft.canary`.
    #[must_use]
    pub fn all() -> Self {
        Self::default()
    }

    /// Returns a filter that matches every record in one namespace.
    #[must_use]
    pub fn namespace(namespace: impl Into<String>) -> Self {
        Self::namespaces(vec![namespace.into()])
    }

    /// Returns a filter that matches every record in these namespaces. Not part of the public API.
    #[doc(hidden)]
    #[must_use]
    pub fn namespaces(namespaces: Vec<String>) -> Self {
        Self { namespaces: Some(namespaces), ..Self::default() }
    }

    /// Restricts the filter to records that may affect `key`.
    ///
    /// These include prefix and pattern invalidations that cover the key, and all namespace-wide,
    /// tag and cascading invalidations and lease revocations.
    #[must_use]
    pub fn key(self, key: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::One(key.as_ref().to_vec()), ..self }
    }

    /// Restricts the filter to records that may affect a key that starts with `prefix`.
    ///
    /// A watch of one [namespace](Self::namespace) then [requests](crate::Mesh::request_keys) its
    /// keys from the writers. Records that still carry only a hash, such as earlier ones, cannot be
    /// compared with the prefix. They are delivered unless [`named_only`](Self::named_only) is set.
    #[must_use]
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Self { keys: Keys::Prefix(prefix.as_ref().to_vec()), ..self }
    }

    /// Restricts the filter to records that may affect a key that matches `pattern`.
    ///
    /// The syntax is that of [`Cache::invalidate_pattern`](crate::Cache::invalidate_pattern). As
    /// with [`prefix`](Self::prefix), records that carry only a hash are delivered by default.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidPattern`] if `pattern` is not a valid pattern.
    pub fn pattern(self, pattern: impl AsRef<[u8]>) -> Result<Self, InvalidPattern> {
        Ok(Self { keys: Keys::Pattern(Pattern::new(pattern.as_ref())?), ..self })
    }

    /// Omits key invalidations that carry only a hash, and counts them in
    /// [`Watch::unnamed`](super::Watch::unnamed) instead.
    ///
    /// A [`prefix`](Self::prefix) or [`pattern`](Self::pattern) watcher then receives no event for
    /// a key outside its filter. In exchange, it misses changes of matching keys that were published
    /// without a [request](crate::Mesh::request_keys) for keys, or whose key a full repair log has
    /// discarded. Records that can affect many keys, such as tag invalidations, are still delivered.
    ///
    /// This has no effect on a [`key`](Self::key) filter, which recognises the hash of its key.
    #[must_use]
    pub fn named_only(self) -> Self {
        Self { is_named_only: true, ..self }
    }

    /// Restricts the filter to records whose topic matches `pattern`.
    ///
    /// A record's topic is `TYPE.REGION.NAMESPACE`. `TYPE` is `invalidation`, `replication`
    /// (replicated and pushed values) or `message`, and `REGION` is where the record was published.
    /// In the pattern, `*` matches one dot-separated word and a final `#` matches all remaining
    /// words, as in `invalidation.*.users` or `*.eu.#`.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidTopic`] if `pattern` does not follow this syntax.
    pub fn topic(self, pattern: &str) -> Result<Self, InvalidTopic> {
        Ok(Self { topic: Some(Topic::new(pattern)?), ..self })
    }

    /// Resumes after `cursor`, instead of starting with the next record to be applied.
    ///
    /// The cursor can come from a watch on any peer of the mesh. Records that this peer's repair
    /// log does not have are reported as [`WatchEvent::Lagged`](super::WatchEvent::Lagged).
    ///
    /// A peer that joined after more than 4,096 records of a stream, or nearly an hour after its
    /// first, lacks those records unless it was started with `MeshBuilder::fetch_log`. After a
    /// partition of more than ten minutes, processed records may be delivered again or reported as
    /// `Lagged`.
    ///
    /// Resuming uses the wall clock to account for stopped processes, and tolerates ten seconds of
    /// skew. If the peer no longer knows which ones the cursor has missed, `Lagged` names the
    /// origin `departed peers`.
    #[doc(alias = "resume")]
    #[must_use]
    pub fn after(self, cursor: Cursor) -> Self {
        Self { after: Some(cursor), ..self }
    }

    /// Returns the namespaces of this filter, if it cannot be applied to hashes.
    pub(crate) fn needs_keys_of(&self) -> &[String] {
        let needs_keys = matches!(self.keys, Keys::Prefix(_) | Keys::Pattern(_));
        self.namespaces.as_deref().filter(|_| needs_keys).unwrap_or_default()
    }
}

fn is_clear(text: &[u8]) -> bool {
    ValueRecord::read(text).is_some_and(|record| record.change == ValueChange::Clear)
}

impl Keys {
    fn matches(&self, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::One(selected) => selected == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Pattern(pattern) => pattern.matches(key),
        }
    }
}

/// A [`WatchFilter`] prepared for matching records.
#[derive(Debug)]
pub(super) struct Matcher {
    namespaces: Option<Vec<String>>,
    keys: Keys,
    topic: Option<Topic>,
    /// The hash of the key for [`Keys::One`], and otherwise 0.
    hash: u64,
    omits_unnamed: bool,
    internal: InternalRecords,
    /// The number of hash-only records omitted so far.
    pub(super) unnamed: u64,
}

impl Matcher {
    /// Splits a filter into its matcher and its starting cursor.
    pub(super) fn new(filter: WatchFilter, hasher: &KeyHasher) -> (Self, Option<Cursor>) {
        let WatchFilter { namespaces, keys, topic, is_named_only, after } = filter;
        let hash = if let Keys::One(key) = &keys { hasher.hash(key).0 } else { 0 };
        let omits_unnamed = is_named_only && !matches!(keys, Keys::One(_));
        let internal = InternalRecords::default();
        (Self { namespaces, keys, topic, hash, omits_unnamed, internal, unnamed: 0 }, after)
    }

    fn selects(&self, namespace: &str) -> bool {
        let includes = |selected: &[String]| selected.iter().any(|name| name == namespace);
        self.namespaces.as_deref().map_or_else(|| namespace != CANARY_NAMESPACE, includes)
    }

    /// Returns `true` if a record may affect a key that the filter selects.
    fn may_match(&self, kind: RecordKind, hash: u64, payload: Option<&[u8]>) -> bool {
        let payload_matches = |covers: &dyn Fn(&[u8]) -> bool| payload.is_none_or(covers);
        match (kind, &self.keys) {
            (_, Keys::All) => true,
            (RecordKind::Value, _) if payload.is_some_and(is_clear) => true,
            (RecordKind::Message | RecordKind::Value | RecordKind::Push, keys) => {
                payload_matches(&|payload| keys.matches(split_message(payload).0))
            }
            (RecordKind::Key, Keys::One(_)) => self.hash == hash,
            (RecordKind::Key, keys) => payload_matches(&|key| keys.matches(key)),
            (RecordKind::Prefix, Keys::One(key)) => {
                payload_matches(&|prefix| key.starts_with(prefix))
            }
            (RecordKind::Prefix, Keys::Prefix(selected)) => payload_matches(&|prefix| {
                prefix.starts_with(selected) || selected.starts_with(prefix)
            }),
            (RecordKind::Pattern, Keys::One(key)) => payload_matches(&|payload| {
                Pattern::new(payload).map_or(true, |pattern| pattern.matches(key))
            }),
            (RecordKind::Lease, _) => payload_matches(&|payload| !LeaseRecord::only_keeps(payload)),
            // The keys that other records cover cannot be determined here.
            _ => true,
        }
    }

    /// Returns the first matching record of `batch` at or after index `from`.
    pub(super) fn find(&mut self, batch: &AppliedBatch, from: usize) -> Option<Applied> {
        let first_run = batch.runs.partition_point(|run| run.records.end <= from);
        for run in &batch.runs[first_run..] {
            let region = run.region.as_deref().unwrap_or(batch.local_region.as_str());
            let is_excluded = |topic: &Topic| !topic.matches(run.kind, region, &run.namespace);
            if run.is_in_transit()
                || self.topic.as_ref().is_some_and(is_excluded)
                || !self.selects(&run.namespace)
            {
                continue;
            }
            for index in run.records.start.max(from)..run.records.end {
                let payload = batch.keys.as_ref().and_then(|keys| keys[index].as_deref());
                if self.omits_unnamed && run.kind == RecordKind::Key && payload.is_none() {
                    self.unnamed += 1;
                    continue;
                }
                let is_internal = run.kind == RecordKind::Value
                    && payload.is_some_and(|text| self.internal.includes(&run.namespace, text));
                if is_internal || !self.may_match(run.kind, batch.hashes[index], payload) {
                    continue;
                }
                let (key, message) = match payload {
                    Some(payload) if run.kind == RecordKind::Message => {
                        let (key, body) = split_message(payload);
                        (Some(key), Some(body))
                    }
                    Some(payload) if run.kind == RecordKind::Value => {
                        let value = ValueRecord::read(payload);
                        let set = value.and_then(|value| match value.change {
                            ValueChange::Set { value, .. } => Some(value),
                            _ => None,
                        });
                        (value.map(|value| value.key), set)
                    }
                    Some(payload) if run.kind == RecordKind::Push => {
                        let push = PushRecord::read(payload);
                        (push.map(|push| push.key), push.map(|push| push.value))
                    }
                    key => (key, None),
                };
                return Some(Applied {
                    namespace: run.namespace.to_string(),
                    kind: run.kind,
                    soft: run.soft,
                    reason: run.reason.as_deref().map(str::to_owned),
                    region: run.region.as_deref().map(str::to_owned),
                    hash: batch.hashes[index],
                    key: key.map(<[u8]>::to_vec),
                    message: message.map(<[u8]>::to_vec),
                    origin: batch.origin_name.to_string(),
                    peer: batch.peer,
                    boot: batch.boot,
                    seq: batch.first_seq + index as u64,
                    version: batch.version,
                    applied_at: batch.applied_at,
                    local: batch.local,
                });
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::ClusterName;
    use weft_proto::wire::record::message_text;

    use super::*;

    #[test]
    fn key_filters_match_every_record_that_may_affect_the_key() {
        use RecordKind::{Cascade, Key, Lease, Message, Namespace, Pattern, Prefix, Tag};
        let hasher = ClusterName::new("test").unwrap().key_hasher();
        let message = |key: &[u8]| message_text(key, b"says").unwrap();
        let filters = [
            WatchFilter::all().key("eu/1"),
            WatchFilter::all().prefix("eu/"),
            WatchFilter::all().pattern("eu/*").unwrap(),
        ];
        let all = [true; 3];
        for (kind, payload, expected) in [
            (Key, Some(b"eu/1".to_vec()), all),
            (Key, Some(b"eu/2".to_vec()), [false, true, true]),
            (Key, Some(b"us/1".to_vec()), [false; 3]),
            // A hash-only record for a different key.
            (Key, None, [false, true, true]),
            (Prefix, Some(b"e".to_vec()), all),
            (Prefix, Some(b"eu/2".to_vec()), [false, true, true]),
            (Prefix, Some(b"us".to_vec()), [false, false, true]),
            (Pattern, Some(b"e*1".to_vec()), all),
            (Pattern, Some(b"e*2".to_vec()), [false, true, true]),
            (Tag, Some(b"staff".to_vec()), all),
            (Cascade, None, all),
            (Namespace, None, all),
            (Lease, Some(b"0 login:42".to_vec()), all),
            (Lease, Some(b"30000 login:42".to_vec()), [false; 3]),
            (Message, Some(message(b"eu/1")), all),
            (Message, Some(message(b"eu/2")), [false, true, true]),
            (Message, Some(message(b"us/1")), [false; 3]),
        ] {
            let hash = payload.as_deref().map_or(0, |payload| hasher.hash(payload).0);
            let may_match = |filter: &WatchFilter| {
                Matcher::new(filter.clone(), &hasher).0.may_match(kind, hash, payload.as_deref())
            };
            assert_eq!(filters.each_ref().map(may_match), expected, "{kind:?} {payload:?}");
        }
    }
}
