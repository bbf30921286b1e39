//! Import of a remote region's records into the local mesh.
//!
//! The importer republishes records in its own stream, tagged with the regions they have passed
//! through to prevent loops. It checkpoints the remote cursor after publishing the preceding
//! records. A successor uses a checkpoint only after applying them, so failover skips nothing.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use thiserror::Error;
use weft_cache::BootTime;
use weft_proto::id::{KeyHash, Label, Namespace, PeerId};
use weft_proto::limits::{
    GROUP_BYTES_MAX, GROUP_KEYS_MAX, KEY_BYTES_MAX, REASON_BYTES_MAX, TARGETS_MAX,
};
use weft_proto::wire::note::{Note, Priority, Targets};
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::record::RecordKind;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use super::frame::{Frame, Records};
use super::freshness::{Freshness, ImportStreams, Watermarks};
use super::gaps::Gaps;
use super::shared_state::SharedState;
use super::{CarriedNamespaces, is_invalidation};
use crate::bugs::{Bug, Bugs};
use crate::ops::forward;
use crate::publish::{Outgoing, Publisher};
use crate::registry::Registry;
use crate::replicated::{ReplicaTable, ReplicatedError, Residency, is_up_to_date};
use crate::reserved::{FIRST_LINK_REASON, REGION_FLUSH_REASON};
use crate::rpc::has_reached;
use crate::types::{ConsistencyToken, PublishError};

/// How long a new importer waits for its predecessor's records to be applied locally.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// The capacity of a [`CheckpointHistory`]. At one checkpoint per interval, it spans at least ten
/// minutes.
const CHECKPOINTS_MAX: usize = 600;
const HISTORY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of peers that are queried concurrently. Their responses fit in any socket buffer.
const CONCURRENT_REQUESTS_MAX: usize = 128;
/// The only target of records in transit, so that no peer of this region invalidates anything
/// (W-10).
const TRANSIT_TARGET: PeerId = PeerId(0);

fn outgoing(namespace: &Namespace, kind: RecordKind, note: &Arc<Note>) -> Outgoing {
    Outgoing {
        kind,
        namespace: namespace.clone(),
        hash: KeyHash(0),
        text: None,
        note: Some(Arc::clone(note)),
        others: Box::default(),
        change: None,
    }
}

/// Converts received frames into records for the local mesh.
struct RecordDecoder<'a> {
    carried: &'a CarriedNamespaces,
    from: &'a Neighbour,
    /// Whether the frame is being applied a second time. Such records stay in this region: other
    /// regions received the first copy, and have their own databases.
    is_repeat: bool,
    /// The maximum number of keys that can be published as one group.
    group_keys_max: usize,
    bugs: Bugs,
}

impl RecordDecoder<'_> {
    fn note(&self, region: &Label, via: Option<Arc<[Label]>>) -> Note {
        let regions = self.is_repeat.then(|| [].into());
        Note { region: Some(region.clone()), via, regions, ..Note::default() }
    }

    /// Returns the records to publish for a frame, or `None` if it cannot be imported.
    fn records(&self, incoming: &Records<'_>) -> Option<Vec<Outgoing>> {
        match Namespace::new(incoming.namespace) {
            Ok(name) if self.carried.contains(name.as_str()) => self.decode(&name, incoming),
            _ => Some(Vec::new()),
        }
    }

    fn decode(&self, name: &Namespace, incoming: &Records<'_>) -> Option<Vec<Outgoing>> {
        let &Records { soft, is_group, reason, hashes, ref texts, .. } = incoming;
        let kind = incoming.record_kind()?;
        let note = match incoming.region {
            None => self.note(&self.from.region, None),
            Some(region) => {
                let via = incoming.via.iter().copied().chain([self.from.region.as_str()]);
                let via = via.map(|name| Label::new(name).ok());
                let via = via.collect::<Option<Arc<[_]>>>()?;
                if via.len() > TARGETS_MAX {
                    return Some(Vec::new()); // No valid route is this long.
                }
                self.note(&Label::new(region).ok()?, Some(via))
            }
        };
        let reason = reason.filter(|reason| (1..=REASON_BYTES_MAX).contains(&reason.len()));
        let regions = incoming.regions.as_ref();
        regions.is_none_or(|regions| regions.len() <= TARGETS_MAX).then_some(())?;
        let is_destination = regions
            .is_none_or(|names| names.contains(&self.carried.local_region.as_str()))
            || Bug::ScopesIgnored.is(self.bugs);
        if !is_destination && (self.is_repeat || !is_invalidation(kind)) {
            return Some(Vec::new());
        }
        let targets = (!is_destination)
            .then(|| Arc::new(Targets { peers: vec![TRANSIT_TARGET], zones: Vec::new() }));
        let is_high_priority = incoming.is_high_priority && is_invalidation(kind) && !is_group;
        let priority = if is_high_priority { Priority::High } else { Priority::Normal };
        let labels = |names: &Vec<&str>| names.iter().map(|name| Label::new(*name)).collect();
        let regions = note.regions.or(regions.map(labels).transpose().ok()?);
        let note = Arc::new(Note {
            soft,
            reason: reason.map(Into::into),
            priority,
            targets,
            regions,
            ..note
        });
        let by_hash = matches!(kind, RecordKind::Key | RecordKind::Cascade);
        if kind == RecordKind::Value {
            let is_value = |text: &&[u8]| {
                ValueRecord::read(text).is_some_and(|value| {
                    let is_complete =
                        !matches!(value.change, ValueChange::Piece { .. } | ValueChange::Cut);
                    let has_writer = value.of.is_some() && value.text().is_some();
                    is_complete && has_writer && value.version <= self.carried.version_max
                })
            };
            let texts = texts.iter().map(|text| text.filter(is_value).map(Vec::from));
            let texts = texts.collect::<Option<Vec<_>>>()?;
            return Some(self.carried.value_records(name, &note, texts));
        }
        let (hashes, rest) = hashes.as_chunks();
        (rest.is_empty() && (hashes.is_empty() || by_hash)).then_some(())?;
        let hashed = hashes.iter().map(|hash| {
            let hash = KeyHash(u64::from_le_bytes(*hash));
            Some(Outgoing { hash, ..outgoing(name, kind, &note) })
        });
        let texts = texts.iter().map(|text| {
            let is_valid_len = text.is_none_or(|text| text.len() <= KEY_BYTES_MAX);
            (is_valid_len && (kind == RecordKind::Namespace || text.is_some())).then_some(())?;
            let hash = match (kind, text) {
                (RecordKind::Push, Some(text)) => self.push_key_hash(text),
                (_, Some(text)) if by_hash => self.carried.hasher.hash(text),
                _ => KeyHash(0),
            };
            Some(Outgoing { hash, text: text.map(Box::from), ..outgoing(name, kind, &note) })
        });
        let mut records = hashed.chain(texts).collect::<Option<Vec<Outgoing>>>()?;
        let bytes: usize =
            records.iter().filter_map(|record| record.text.as_ref()).map(|text| text.len()).sum();
        let fits_in_group = (2..=GROUP_KEYS_MAX.min(self.group_keys_max)).contains(&records.len())
            && bytes <= GROUP_BYTES_MAX;
        if is_group && fits_in_group && kind == RecordKind::Key {
            records[0].others =
                records.drain(1..).map(|record| (record.hash, record.text)).collect();
        }
        Some(records)
    }

    /// Returns the key hash of a push record.
    fn push_key_hash(&self, text: &[u8]) -> KeyHash {
        PushRecord::read(text).map_or(KeyHash(0), |push| self.carried.hasher.hash(push.key))
    }

    /// Returns records that flush the given namespaces.
    ///
    /// Each flush is published once per region whose records may be missing, because a downstream
    /// region may import only some of those regions through this one.
    fn flushes(&self, names: &[&str], reason: &str) -> Vec<Outgoing> {
        let mut records = Vec::new();
        let neighbour = &self.from.region;
        let relayed =
            self.from.relayed.iter().map(|other| (other, Some([neighbour.clone()].into())));
        for (region, via) in relayed.chain([(neighbour, None)]) {
            let note = Note { reason: Some(reason.into()), ..self.note(region, via) };
            let note = Arc::new(note);
            let carried = names.iter().filter(|name| self.carried.contains(name));
            let names = carried.filter_map(|name| Namespace::new(name).ok());
            records.extend(names.map(|name| outgoing(&name, RecordKind::Namespace, &note)));
        }
        records
    }
}

/// A directly linked region to import from, and the regions whose records it relays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) region: Label,
    pub(crate) relayed: BTreeSet<Label>,
}

/// A cursor in a remote region's log, and a local token that covers the records imported before it.
#[derive(Clone, Debug)]
pub(super) struct Checkpoint {
    cursor: String,
    token: ConsistencyToken,
}

/// Recent checkpoints of one neighbour, timestamped with the local clock.
///
/// After a route change, the importer rewinds to one of them to request records that it had
/// skipped.
#[derive(Debug, Default)]
pub(crate) struct CheckpointHistory {
    entries: VecDeque<(BootTime, Checkpoint)>,
    /// Whether all carried namespaces were flushed before the oldest entry. If so, every cached
    /// value was loaded after the earlier records, which need not be requested again.
    starts_with_flush: bool,
}

impl CheckpointHistory {
    /// Creates an empty history that starts with a flush of all carried namespaces.
    pub(crate) fn after_flush() -> Self {
        Self { starts_with_flush: true, ..Self::default() }
    }

    /// Records a cursor up to which this gateway has imported.
    pub(crate) fn record_own(&mut self, now: BootTime, cursor: &str) {
        self.push(
            now,
            Checkpoint { cursor: cursor.to_owned(), token: ConsistencyToken::default() },
        );
    }

    /// Records another gateway's checkpoint. If it is the first entry, it may be much later than
    /// the flush, so the history cannot count as starting with one.
    pub(super) fn record_other(&mut self, now: BootTime, checkpoint: Checkpoint) {
        self.starts_with_flush &= !self.entries.is_empty();
        self.push(now, checkpoint);
    }

    fn push(&mut self, now: BootTime, checkpoint: Checkpoint) {
        if self.entries.back().is_some_and(|(at, _)| now.saturating_since(*at) < HISTORY_INTERVAL) {
            return;
        }
        if self.entries.len() == CHECKPOINTS_MAX {
            self.entries.pop_front();
            self.starts_with_flush = false;
        }
        self.entries.push_back((now, checkpoint));
    }

    /// Returns a checkpoint that precedes everything the neighbour published from `time` onwards.
    pub(super) fn before(&self, time: BootTime) -> Option<&Checkpoint> {
        let end = self.entries.partition_point(|(at, _)| *at <= time);
        let index =
            if self.starts_with_flush { end.saturating_sub(1) } else { end.checked_sub(1)? };
        Some(&self.entries.get(index)?.1)
    }
}

/// Republishes records from remote regions in the local mesh.
#[derive(Clone)]
pub(crate) struct Importer {
    pub(crate) registry: Arc<Registry>,
    pub(crate) replicas: Arc<ReplicaTable>,
    pub(crate) publisher: Publisher,
    pub(crate) shared: SharedState,
    pub(crate) carried: Arc<CarriedNamespaces>,
    pub(crate) streams: Arc<ImportStreams>,
    pub(crate) watermarks: Arc<Watermarks>,
    pub(crate) bugs: Bugs,
}

/// An error importing a frame.
#[derive(Debug, Error)]
pub(crate) enum ImportError {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    SharedState(#[from] ReplicatedError),
}

impl CarriedNamespaces {
    /// Converts encoded value records from a remote region into records to publish.
    fn value_records(
        &self,
        name: &Namespace,
        note: &Arc<Note>,
        texts: Vec<Vec<u8>>,
    ) -> Vec<Outgoing> {
        let record = |text: Vec<u8>| {
            let key = ValueRecord::read(&text).map(|value| self.hasher.hash(value.key));
            let (hash, text) = (key.unwrap_or(KeyHash(0)), Some(text.into()));
            Outgoing { hash, text, ..outgoing(name, RecordKind::Value, note) }
        };
        texts.into_iter().map(record).collect()
    }
}

impl Importer {
    /// Converts values recovered by anti-entropy into records to publish.
    pub(super) fn recovered_records(
        &self,
        from: &Neighbour,
        (name, residency): (&str, Option<&Residency>),
        texts: Vec<Vec<u8>>,
    ) -> Vec<Outgoing> {
        let note = residency.map(Residency::note).unwrap_or_default();
        let note = Arc::new(Note { region: Some(from.region.clone()), ..note });
        let name = Namespace::new(name).ok();
        name.map_or_else(Vec::new, |name| self.carried.value_records(&name, &note, texts))
    }

    /// Imports a frame, and records any missing values in `gaps`. Returns the number of records
    /// that were published.
    pub(super) async fn import(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        frame: &Frame<'_>,
        trailer: &[u8],
    ) -> Result<usize, ImportError> {
        if matches!(frame, Frame::Records(records) if !self.admits(from, records, gaps)) {
            return Ok(0);
        }
        let count = self.publish(from, frame, trailer, Some(gaps)).await?;
        self.track_gaps(gaps, frame);
        Ok(count)
    }

    /// Waits until all imported records have sequence numbers, and returns a token that covers
    /// them.
    ///
    /// No peer's horizon covers records that are still in this peer's publish queue, so they must
    /// not be reported as imported before this returns.
    pub(super) async fn sequence_pending(&self) -> Result<ConsistencyToken, PublishError> {
        let token = self.registry.mailbox().issue().await?;
        let own_head = token.positions().get(..1).unwrap_or_default();
        Ok(self.streams.add(own_head, self.registry.time().now()))
    }

    /// Continues another gateway's import, so that later tokens also cover its records. This peer
    /// must have reached `token`.
    pub(super) fn take_over(&self, token: &ConsistencyToken) {
        if Bug::OwnHead.is(self.bugs) {
            return;
        }
        self.streams.add(token.positions(), self.registry.time().now());
    }

    /// Returns the replication lag of `region` at this gateway, if it is known.
    pub(crate) fn freshness(&self, region: &str) -> Option<Freshness> {
        self.watermarks.freshness(region, self.registry.time().now())
    }

    /// Publishes a frame's records. `gaps` is `None` if the frame has been imported before.
    async fn publish(
        &self,
        from: &Neighbour,
        frame: &Frame<'_>,
        trailer: &[u8],
        gaps: Option<&Gaps>,
    ) -> Result<usize, ImportError> {
        let group_keys_max = self.publisher.capacity() / 2;
        let decoder = RecordDecoder {
            carried: &self.carried,
            from,
            is_repeat: gaps.is_none(),
            group_keys_max,
            bugs: self.bugs,
        };
        let records = match frame {
            // Records that cannot be read must not block the link, so a flush replaces them.
            Frame::Records(incoming) => decoder.records(incoming).unwrap_or_else(|| {
                gaps.into_iter().for_each(|gaps| self.track_flush(gaps, incoming.namespace));
                decoder.flushes(&[incoming.namespace], REGION_FLUSH_REASON)
            }),
            Frame::Flush(names) => {
                let listed: BTreeSet<&str> = postcard::from_bytes(trailer).unwrap_or_default();
                let (unwritten, lost): (Vec<&str>, Vec<&str>) =
                    names.iter().copied().partition(|name| listed.contains(*name));
                let mut records = decoder.flushes(&lost, REGION_FLUSH_REASON);
                records.extend(decoder.flushes(&unwritten, FIRST_LINK_REASON));
                records
            }
            Frame::Checkpoint(cursor) => {
                let token = self.sequence_pending().await?;
                let mut checkpoint = format!("{} {token}", self.carried.tag_cursor(cursor));
                from.relayed.iter().for_each(|other| checkpoint += &format!(" {other}"));
                self.shared.set_checkpoint(&from.region, checkpoint).await?;
                return Ok(0);
            }
            &Frame::Freshness { echo_ns, age_ns, region, fingerprint }
                if fingerprint == self.carried.fingerprint() =>
            {
                let token = self.sequence_pending().await?;
                if let Ok(region) = region.map_or_else(|| Ok(from.region.clone()), Label::new) {
                    self.watermarks.update(
                        region,
                        (echo_ns, age_ns),
                        token,
                        self.registry.time().now(),
                    );
                }
                return Ok(0);
            }
            _ => return Ok(0),
        };
        let count = records.iter().map(Outgoing::keys).sum();
        forward(&self.registry, &self.publisher, records).await?;
        Ok(count)
    }

    /// Applies a frame after the local databases have caught up with it.
    ///
    /// Invalidations are repeated. Checkpoints and freshness reports, which were held back until
    /// now, are applied for the first time.
    pub(super) async fn reapply(
        &self,
        from: &Neighbour,
        frame: &Frame<'_>,
        trailer: &[u8],
    ) -> Result<usize, ImportError> {
        let Frame::Records(incoming) = frame else {
            return self.publish(from, frame, trailer, None).await;
        };
        match incoming.record_kind() {
            // The pushed value was correct, but it may have been removed and an older one loaded
            // since. Invalidate the key instead.
            Some(RecordKind::Push) => {
                let keys =
                    incoming.texts.iter().flatten().filter_map(|text| PushRecord::read(text));
                let texts = keys.map(|push| Some(push.key)).collect();
                let (via, regions) = (incoming.via.clone(), None);
                let (kind, soft, is_group) = (RecordKind::Key as u8, false, false);
                let keys = Records { kind, soft, is_group, texts, via, regions, ..*incoming };
                self.publish(from, &Frame::Records(keys), trailer, None).await
            }
            // These kinds do not invalidate loaded values.
            Some(RecordKind::Message | RecordKind::Lease | RecordKind::Value) => Ok(0),
            _ => self.publish(from, frame, trailer, None).await,
        }
    }

    /// Returns the cursor to resume from, once the records before it are applied locally.
    ///
    /// Returns `None` if there is no checkpoint, if the previous importer's last records were lost
    /// with it, or if the checkpoint omits a relayed region. An import without a cursor starts by
    /// flushing everything that the skipped records could have affected.
    pub(crate) async fn resume_cursor(&self, from: &Neighbour) -> Option<String> {
        self.await_checkpoint(self.saved_checkpoint(&from.region, &from.relayed)?).await
    }

    /// Returns the last importer's checkpoint for `region`, if it covers all `wanted` relayed
    /// regions.
    pub(super) fn saved_checkpoint(
        &self,
        region: &Label,
        wanted: &BTreeSet<Label>,
    ) -> Option<Checkpoint> {
        let stored = self.shared.checkpoint(region);
        // A gateway that carried fewer namespaces skipped the records of the others.
        let prefix = format!("{:x}.", self.carried.fingerprint());
        let mut fields = stored.strip_prefix(&prefix).unwrap_or_default().split(' ');
        let (cursor, token) = (fields.next()?, fields.next()?);
        let relayed: BTreeSet<&str> = fields.collect();
        let is_covered = wanted.iter().all(|other| relayed.contains(other.as_str()));
        let is_covered = is_covered || Bug::OthersIgnored.is(self.bugs);
        let token = token.parse::<ConsistencyToken>().ok().filter(|_| is_covered)?;
        Some(Checkpoint { cursor: cursor.to_owned(), token })
    }

    /// Waits until the records before a checkpoint are applied locally, and returns its cursor.
    /// Returns `None` on timeout.
    pub(super) async fn await_checkpoint(
        &self,
        Checkpoint { cursor, token }: Checkpoint,
    ) -> Option<String> {
        if Bug::NoteTrusted.is(self.bugs) {
            return Some(cursor);
        }
        let now = Duration::from_nanos(self.registry.time().now().as_nanos());
        let deadline_ns = u64::try_from((now + CATCH_UP_TIMEOUT).as_nanos()).unwrap_or(u64::MAX);
        let reached = self.registry.mailbox().reach(&token, BootTime::from_nanos(deadline_ns));
        reached.await.ok()?;
        self.take_over(&token);
        Some(cursor)
    }

    /// Returns the `peers` that do not confirm, within about a second, that they have applied
    /// everything imported so far. Replicas are checked in `namespace`, or in all carried ones.
    ///
    /// Each peer is asked whether it has reached a consistency token. Acknowledgements would not be
    /// enough: they cover only this gateway's stream, and the write may be in the stream of an
    /// earlier importer.
    pub(crate) async fn laggards(
        &self,
        peers: Vec<PeerId>,
        namespace: Option<&str>,
    ) -> Result<Vec<PeerId>, PublishError> {
        let token = self.sequence_pending().await?;
        let token = if Bug::Unasked.is(self.bugs) { Default::default() } else { token };
        let mut replicated = self.carried.replicated(&self.replicas);
        replicated.retain(|name| namespace.is_none_or(|only| only == *name));
        let (registry, token, replicated) = (&self.registry, &token, &replicated);
        let check_peer = |peer| async move {
            let has_all = has_reached(registry.mailbox(), peer, token).await
                && is_up_to_date(registry.mailbox(), peer, replicated).await;
            (!has_all).then_some(peer)
        };
        let results = stream::iter(peers).map(check_peer).buffer_unordered(CONCURRENT_REQUESTS_MAX);
        Ok(results.filter_map(std::future::ready).collect().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(at: u64) -> BootTime {
        BootTime::from_nanos(at * 1_000_000_000)
    }

    fn before(history: &CheckpointHistory, at: u64) -> Option<&str> {
        Some(&history.before(second(at))?.cursor)
    }

    #[test]
    fn history_returns_checkpoint_before_given_time() {
        let mut history = CheckpointHistory::default();
        (10..20).for_each(|at| history.record_own(second(at), &at.to_string()));
        assert_eq!(before(&history, 9), None, "records before the history may have been skipped");
        assert_eq!(before(&history, 12), Some("12"));
        assert_eq!(before(&history, 99), Some("19"));
        let mut history = CheckpointHistory::after_flush();
        assert_eq!(before(&history, 9), None);
        history.record_own(second(10), "10");
        assert_eq!(before(&history, 9), Some("10"), "the flush should cover earlier records");
        let mut standby = CheckpointHistory::after_flush();
        standby.record_other(second(10), history.entries[0].1.clone());
        assert_eq!((before(&standby, 9), before(&standby, 10)), (None, Some("10")));
    }
}
