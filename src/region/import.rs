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
use super::freshness::{Carriers, Freshness, Moments};
use super::gaps::Gaps;
use super::shared_state::Known;
use super::{Carried, only_drops};
use crate::ops::pass_on;
use crate::publish::{Outgoing, Publisher};
use crate::registry::Registry;
use crate::replicated::{ReplicatedError, Spaces, has_values};
use crate::rpc::has_reached;
use crate::types::{ConsistencyToken, PublishError};

/// How long a new importer waits for its predecessor's records to be applied locally.
const CATCHES_UP: Duration = Duration::from_secs(1);
/// The capacity of a [`CheckpointHistory`]. At one checkpoint per interval, it spans at least ten
/// minutes.
const POSITIONS_MAX: usize = 600;
const POSITIONS_APART: Duration = Duration::from_secs(1);
/// The number of peers that are queried concurrently. Their responses fit in any socket buffer.
const ASKED_AT_ONCE: usize = 128;
/// The only target of records in transit, so that no peer of this region invalidates anything
/// (W-10).
const NOBODY: PeerId = PeerId(0);
/// The reason attached to flushes that replace missing records.
const MISSING: &str = "records from a remote region are no longer available";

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
struct Taking<'a> {
    carried: &'a Carried,
    from: &'a Neighbour,
    /// Whether the frame is being applied a second time. Such records stay in this region: other
    /// regions received the first copy, and have their own databases.
    is_again: bool,
    /// The maximum number of keys that can be published as one group.
    most: usize,
    #[cfg(feature = "planted")]
    planted: super::Planted,
}

impl Taking<'_> {
    fn note(&self, region: &Label, via: Option<Arc<[Label]>>) -> Note {
        let regions = self.is_again.then(|| [].into());
        Note { region: Some(region.clone()), via, regions, ..Note::default() }
    }

    /// Returns the records to publish for a frame, or `None` if it cannot be imported.
    fn records(&self, said: &Records<'_>) -> Option<Vec<Outgoing>> {
        match Namespace::new(said.namespace) {
            Ok(name) if self.carried.has(name.as_str()) => self.readable(&name, said),
            _ => Some(Vec::new()),
        }
    }

    fn readable(&self, name: &Namespace, said: &Records<'_>) -> Option<Vec<Outgoing>> {
        let &Records { kind, soft, is_group, reason, hashes, ref texts, .. } = said;
        let kind = *RecordKind::ALL.get(usize::from(kind))?;
        let note = match said.region {
            None => self.note(&self.from.region, None),
            Some(region) => {
                let passed = said.via.iter().copied().chain([self.from.region.as_str()]);
                let passed = passed.map(|name| Label::new(name).ok());
                let passed = passed.collect::<Option<Arc<[_]>>>()?;
                if passed.len() > TARGETS_MAX {
                    return Some(Vec::new()); // No valid route is this long.
                }
                self.note(&Label::new(region).ok()?, Some(passed))
            }
        };
        let reason = reason.filter(|reason| (1..=REASON_BYTES_MAX).contains(&reason.len()));
        let regions = said.regions.as_ref();
        regions.is_none_or(|regions| regions.len() <= TARGETS_MAX).then_some(())?;
        let is_meant = regions.is_none_or(|names| names.contains(&self.carried.here.as_str()));
        #[cfg(feature = "planted")]
        let is_meant = is_meant || self.planted.scopes_ignored;
        if !is_meant && (self.is_again || !only_drops(kind)) {
            return Some(Vec::new());
        }
        let targets =
            (!is_meant).then(|| Arc::new(Targets { peers: vec![NOBODY], zones: Vec::new() }));
        let goes_ahead = said.goes_ahead && only_drops(kind) && !is_group;
        let priority = if goes_ahead { Priority::High } else { Priority::Normal };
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
                ValueRecord::read(text).is_some_and(|said| {
                    let is_whole =
                        !matches!(said.change, ValueChange::Piece { .. } | ValueChange::Cut);
                    let is_written = said.of.is_some() && said.text().is_some();
                    is_whole && is_written && said.version <= self.carried.version_max
                })
            };
            let texts = texts.iter().map(|text| text.filter(is_value).map(Vec::from));
            let texts = texts.collect::<Option<Vec<_>>>()?;
            return Some(self.carried.values(name, &note, texts));
        }
        let (hashes, rest) = hashes.as_chunks();
        (rest.is_empty() && (hashes.is_empty() || by_hash)).then_some(())?;
        let hashed = hashes.iter().map(|hash| {
            let hash = KeyHash(u64::from_le_bytes(*hash));
            Some(Outgoing { hash, ..outgoing(name, kind, &note) })
        });
        let texts = texts.iter().map(|text| {
            let is_fine = text.is_none_or(|text| text.len() <= KEY_BYTES_MAX);
            (is_fine && (kind == RecordKind::Namespace || text.is_some())).then_some(())?;
            let hash = match (kind, text) {
                (RecordKind::Push, Some(text)) => self.pushed(text),
                (_, Some(text)) if by_hash => self.carried.hasher.hash(text),
                _ => KeyHash(0),
            };
            Some(Outgoing { hash, text: text.map(Box::from), ..outgoing(name, kind, &note) })
        });
        let mut all = hashed.chain(texts).collect::<Option<Vec<Outgoing>>>()?;
        let bytes: usize =
            all.iter().filter_map(|record| record.text.as_ref()).map(|text| text.len()).sum();
        let is_one =
            (2..=GROUP_KEYS_MAX.min(self.most)).contains(&all.len()) && bytes <= GROUP_BYTES_MAX;
        if is_group && is_one && kind == RecordKind::Key {
            all[0].others = all.drain(1..).map(|record| (record.hash, record.text)).collect();
        }
        Some(all)
    }

    /// Returns the key hash of a push record.
    fn pushed(&self, text: &[u8]) -> KeyHash {
        PushRecord::read(text).map_or(KeyHash(0), |push| self.carried.hasher.hash(push.key))
    }

    /// Returns records that flush the given namespaces.
    ///
    /// Each flush is published once per region whose records may be missing, because a downstream
    /// region may import only some of those regions through this one.
    fn clears(&self, names: &[&str]) -> Vec<Outgoing> {
        let mut all = Vec::new();
        let here = &self.from.region;
        let others = self.from.others.iter().map(|other| (other, Some([here.clone()].into())));
        for (region, via) in others.chain([(here, None)]) {
            let note = Note { reason: Some(MISSING.into()), ..self.note(region, via) };
            let note = Arc::new(note);
            let carried = names.iter().filter(|name| self.carried.has(name));
            let names = carried.filter_map(|name| Namespace::new(name).ok());
            all.extend(names.map(|name| outgoing(&name, RecordKind::Namespace, &note)));
        }
        all
    }
}

/// A directly linked region to import from, and the regions whose records it relays.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) region: Label,
    pub(crate) others: BTreeSet<Label>,
}

/// A cursor in a remote region's log, and a local token that covers the records imported before it.
#[derive(Clone, Debug)]
pub(super) struct Position {
    cursor: String,
    token: ConsistencyToken,
}

/// Recent checkpoints of one neighbour, timestamped with the local clock.
///
/// After a route change, the importer rewinds to one of them to request records that it had
/// skipped.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    noted: VecDeque<(BootTime, Position)>,
    /// Whether all carried namespaces were flushed before the oldest entry. If so, every cached
    /// value was loaded after the earlier records, which need not be requested again.
    is_anew: bool,
}

impl Positions {
    /// Creates an empty history that starts with a flush of all carried namespaces.
    pub(crate) fn anew() -> Self {
        Self { is_anew: true, ..Self::default() }
    }

    /// Records a cursor up to which this gateway has imported.
    pub(crate) fn note(&mut self, now: BootTime, cursor: &str) {
        self.push(now, Position { cursor: cursor.to_owned(), token: ConsistencyToken::default() });
    }

    /// Records another gateway's checkpoint. If it is the first entry, it may be much later than
    /// the flush, so the history cannot count as starting with one.
    pub(super) fn note_of_other(&mut self, now: BootTime, position: Position) {
        self.is_anew &= !self.noted.is_empty();
        self.push(now, position);
    }

    fn push(&mut self, now: BootTime, position: Position) {
        if self.noted.back().is_some_and(|(at, _)| now.saturating_since(*at) < POSITIONS_APART) {
            return;
        }
        if self.noted.len() == POSITIONS_MAX {
            self.noted.pop_front();
            self.is_anew = false;
        }
        self.noted.push_back((now, position));
    }

    /// Returns a checkpoint that precedes everything the neighbour published from `time` onwards.
    pub(super) fn before(&self, moment: BootTime) -> Option<&Position> {
        let later = self.noted.partition_point(|(at, _)| *at <= moment);
        let at = if self.is_anew { later.saturating_sub(1) } else { later.checked_sub(1)? };
        Some(&self.noted.get(at)?.1)
    }
}

/// Republishes records from remote regions in the local mesh.
#[derive(Clone)]
pub(crate) struct Importer {
    pub(crate) registry: Arc<Registry>,
    pub(crate) spaces: Arc<Spaces>,
    pub(crate) publisher: Publisher,
    pub(crate) known: Known,
    pub(crate) carried: Arc<Carried>,
    pub(crate) carriers: Arc<Carriers>,
    pub(crate) moments: Arc<Moments>,
    #[cfg(feature = "planted")]
    pub(crate) planted: super::Planted,
}

/// An error importing a frame.
#[derive(Debug, Error)]
pub(crate) enum NotTaken {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Known(#[from] ReplicatedError),
}

impl Carried {
    /// Converts encoded value records from a remote region into records to publish.
    fn values(&self, name: &Namespace, note: &Arc<Note>, texts: Vec<Vec<u8>>) -> Vec<Outgoing> {
        let record = |text: Vec<u8>| {
            let key = ValueRecord::read(&text).map(|said| self.hasher.hash(said.key));
            let (hash, text) = (key.unwrap_or(KeyHash(0)), Some(text.into()));
            Outgoing { hash, text, ..outgoing(name, RecordKind::Value, note) }
        };
        texts.into_iter().map(record).collect()
    }
}

impl Importer {
    /// Converts values recovered by anti-entropy into records to publish.
    pub(super) fn values(
        &self,
        from: &Neighbour,
        name: &str,
        texts: Vec<Vec<u8>>,
    ) -> Vec<Outgoing> {
        let note = Arc::new(Note { region: Some(from.region.clone()), ..Note::default() });
        let name = Namespace::new(name).ok();
        name.map_or_else(Vec::new, |name| self.carried.values(&name, &note, texts))
    }

    /// Imports a frame, and records any missing values in `gaps`. Returns the number of records
    /// that were published.
    pub(super) async fn take(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        frame: &Frame<'_>,
    ) -> Result<usize, NotTaken> {
        let count = self.publish(from, frame, Some(gaps)).await?;
        self.note_gaps(gaps, frame);
        Ok(count)
    }

    /// Waits until all imported records have sequence numbers, and returns a token that covers
    /// them.
    ///
    /// No peer's horizon covers records that are still in this peer's publish queue, so they must
    /// not be reported as imported before this returns.
    pub(super) async fn number_all(&self) -> Result<ConsistencyToken, PublishError> {
        let token = self.registry.token_requests().issue().await?;
        let own = token.marks().get(..1).unwrap_or_default();
        Ok(self.carriers.add(own, self.registry.time().now()))
    }

    /// Continues another gateway's import, so that later tokens also cover its records. This peer
    /// must have reached `token`.
    pub(super) fn take_over(&self, token: &ConsistencyToken) {
        #[cfg(feature = "planted")]
        if self.planted.own_head {
            return;
        }
        self.carriers.add(token.marks(), self.registry.time().now());
    }

    /// Returns the replication lag of `region` at this gateway, if it is known.
    pub(crate) fn freshness(&self, region: &str) -> Option<Freshness> {
        self.moments.freshness(region, self.registry.time().now())
    }

    /// Publishes a frame's records. `gaps` is `None` if the frame has been imported before.
    async fn publish(
        &self,
        from: &Neighbour,
        frame: &Frame<'_>,
        gaps: Option<&Gaps>,
    ) -> Result<usize, NotTaken> {
        let most = self.publisher.capacity() / 2;
        let taking = Taking {
            carried: &self.carried,
            from,
            is_again: gaps.is_none(),
            most,
            #[cfg(feature = "planted")]
            planted: self.planted,
        };
        let records = match frame {
            // Records that cannot be read must not block the link, so a flush replaces them.
            Frame::Records(said) => taking.records(said).unwrap_or_else(|| {
                gaps.into_iter().for_each(|gaps| self.note_flush(gaps, said.namespace));
                taking.clears(&[said.namespace])
            }),
            Frame::Clear(names) => taking.clears(names),
            Frame::Position(cursor) => {
                let token = self.number_all().await?;
                let mut noted = format!("{} {token}", self.carried.mark(cursor));
                from.others.iter().for_each(|other| noted += &format!(" {other}"));
                self.known.set_position(&from.region, noted).await?;
                return Ok(0);
            }
            &Frame::Fresh { said, age, region, carries } if carries == self.carried.print() => {
                let token = self.number_all().await?;
                if let Ok(region) = region.map_or_else(|| Ok(from.region.clone()), Label::new) {
                    self.moments.hear(region, (said, age), token, self.registry.time().now());
                }
                return Ok(0);
            }
            _ => return Ok(0),
        };
        let count = records.iter().map(Outgoing::keys).sum();
        pass_on(&self.registry, &self.publisher, records).await?;
        Ok(count)
    }

    /// Applies a frame after the local databases have caught up with it.
    ///
    /// Invalidations are repeated. Checkpoints and freshness reports, which were held back until
    /// now, are applied for the first time.
    pub(super) async fn take_again(
        &self,
        from: &Neighbour,
        frame: &Frame<'_>,
    ) -> Result<usize, NotTaken> {
        let Frame::Records(said) = frame else {
            return self.publish(from, frame, None).await;
        };
        match RecordKind::ALL.get(usize::from(said.kind)) {
            // The pushed value was correct, but it may have been removed and an older one loaded
            // since. Invalidate the key instead.
            Some(RecordKind::Push) => {
                let keys = said.texts.iter().flatten().filter_map(|text| PushRecord::read(text));
                let texts = keys.map(|push| Some(push.key)).collect();
                let (via, regions) = (said.via.clone(), None);
                let (kind, soft, is_group) = (RecordKind::Key as u8, false, false);
                let keys = Records { kind, soft, is_group, texts, via, regions, ..*said };
                self.publish(from, &Frame::Records(keys), None).await
            }
            // These kinds do not invalidate loaded values.
            Some(RecordKind::Message | RecordKind::Lease | RecordKind::Value) => Ok(0),
            _ => self.publish(from, frame, None).await,
        }
    }

    /// Like [`import`](Self::import), but takes an encoded frame.
    #[cfg(feature = "planted")]
    pub(crate) async fn take_bytes(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        frame: &[u8],
    ) -> Result<usize, NotTaken> {
        let frame = postcard::from_bytes(frame).expect("invariant: exporter produces valid frames");
        self.take(from, gaps, &frame).await
    }

    /// Returns the cursor to resume from, once the records before it are applied locally.
    ///
    /// Returns `None` if there is no checkpoint, if the previous importer's last records were lost
    /// with it, or if the checkpoint omits a relayed region. An import without a cursor starts by
    /// flushing everything that the skipped records could have affected.
    pub(crate) async fn position(&self, from: &Neighbour) -> Option<String> {
        self.go_on_from(self.noted(&from.region, &from.others)?).await
    }

    /// Returns the last importer's checkpoint for `region`, if it covers all `wanted` relayed
    /// regions.
    pub(super) fn noted(&self, region: &Label, wanted: &BTreeSet<Label>) -> Option<Position> {
        let noted = self.known.position(region);
        // A gateway that carried fewer namespaces skipped the records of the others.
        let own = format!("{:x}.", self.carried.print());
        let mut noted = noted.strip_prefix(&own).unwrap_or_default().split(' ');
        let (cursor, token) = (noted.next()?, noted.next()?);
        let others: BTreeSet<&str> = noted.collect();
        let is_covered = wanted.iter().all(|other| others.contains(other.as_str()));
        #[cfg(feature = "planted")]
        let is_covered = is_covered || self.planted.others_ignored;
        let token = token.parse::<ConsistencyToken>().ok().filter(|_| is_covered)?;
        Some(Position { cursor: cursor.to_owned(), token })
    }

    /// Waits until the records before a checkpoint are applied locally, and returns its cursor.
    /// Returns `None` on timeout.
    pub(super) async fn go_on_from(&self, Position { cursor, token }: Position) -> Option<String> {
        #[cfg(feature = "planted")]
        if self.planted.note_trusted {
            return Some(cursor);
        }
        let now = Duration::from_nanos(self.registry.time().now().as_nanos());
        let until = u64::try_from((now + CATCHES_UP).as_nanos()).unwrap_or(u64::MAX);
        let reached = self.registry.token_requests().reach(&token, BootTime::from_nanos(until));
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
        let token = self.number_all().await?;
        #[cfg(feature = "planted")]
        let token = if self.planted.unasked { Default::default() } else { token };
        let mut replicated = self.carried.replicated(&self.spaces);
        replicated.retain(|name| namespace.is_none_or(|only| only == *name));
        let (registry, token, replicated) = (&self.registry, &token, &replicated);
        let lags = |peer| async move {
            let has_all = has_reached(registry.token_requests(), peer, token).await
                && has_values(registry.token_requests(), peer, replicated).await;
            (!has_all).then_some(peer)
        };
        let answers = stream::iter(peers).map(lags).buffer_unordered(ASKED_AT_ONCE);
        Ok(answers.filter_map(std::future::ready).collect().await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(at: u64) -> BootTime {
        BootTime::from_nanos(at * 1_000_000_000)
    }

    fn before(positions: &Positions, at: u64) -> Option<&str> {
        Some(&positions.before(second(at))?.cursor)
    }

    #[test]
    fn a_cursor_is_found_from_before_a_moment() {
        let mut positions = Positions::default();
        (10..20).for_each(|at| positions.note(second(at), &at.to_string()));
        assert_eq!(before(&positions, 9), None, "records before the history may have been skipped");
        assert_eq!(before(&positions, 12), Some("12"));
        assert_eq!(before(&positions, 99), Some("19"));
        let mut positions = Positions::anew();
        assert_eq!(before(&positions, 9), None);
        positions.note(second(10), "10");
        assert_eq!(before(&positions, 9), Some("10"), "the flush should cover earlier records");
        let mut idle = Positions::anew();
        idle.note_of_other(second(10), positions.noted[0].1.clone());
        assert_eq!((before(&idle, 9), before(&idle, 10)), (None, Some("10")));
    }
}
