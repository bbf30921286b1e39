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

/// How long it may take until what an earlier importer had published is applied here.
const CATCHES_UP: Duration = Duration::from_secs(1);
/// How long positions are remembered: so many, so far apart.
const POSITIONS_MAX: usize = 600;
const POSITIONS_APART: Duration = Duration::from_secs(1);
/// Peers that are asked at a time: their answers fit into any socket buffer.
const ASKED_AT_ONCE: usize = 128;
/// The only target of records that pass through a region.
const NOBODY: PeerId = PeerId(0);
/// Why namespaces are dropped.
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

/// What a frame says, as this peer would publish it.
struct Taking<'a> {
    carried: &'a Carried,
    from: &'a Neighbour,
    /// It was taken in before. Other regions had it then, and have sources of their own.
    is_again: bool,
    /// The largest group that can be published.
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
                    return Some(Vec::new()); // nobody sends it so far round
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

    /// The hash of a key whose value travels with it.
    fn pushed(&self, text: &[u8]) -> KeyHash {
        PushRecord::read(text).map_or(KeyHash(0), |push| self.carried.hasher.hash(push.key))
    }

    /// What drops all of some namespaces: once for each region whose records may be among those that are missing, since others may get
    /// only some of these through this one.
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

/// A region whose records are imported, and others whose records come through it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) region: Label,
    pub(crate) others: BTreeSet<Label>,
}

/// How far another region is in this one, at a peer that has reached a token.
#[derive(Clone, Debug)]
pub(super) struct Position {
    cursor: String,
    token: ConsistencyToken,
}

/// Where another region was, lately, by the clock here: so that records can be asked for again that were passed over.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    noted: VecDeque<(BootTime, Position)>,
    /// Everything was dropped before the first of them: what was published until then is in whatever was loaded since.
    is_anew: bool,
}

impl Positions {
    /// None yet, and everything is dropped.
    pub(crate) fn anew() -> Self {
        Self { is_anew: true, ..Self::default() }
    }

    /// This gateway has imported up to there.
    pub(crate) fn note(&mut self, now: BootTime, cursor: &str) {
        self.push(now, Position { cursor: cursor.to_owned(), token: ConsistencyToken::default() });
    }

    /// Another one has. That may be long after everything was dropped.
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

    /// A cursor before everything that it published from a moment on, if there is one.
    pub(super) fn before(&self, moment: BootTime) -> Option<&Position> {
        let later = self.noted.partition_point(|(at, _)| *at <= moment);
        let at = if self.is_anew { later.saturating_sub(1) } else { later.checked_sub(1)? };
        Some(&self.noted.get(at)?.1)
    }
}

/// Publishes in one region what another one says.
#[derive(Clone)]
pub(crate) struct Importer {
    pub(crate) registry: Arc<Registry>,
    pub(crate) spaces: Arc<Spaces>,
    pub(crate) publisher: Publisher,
    /// What the gateways of this region know of others.
    pub(crate) known: Known,
    pub(crate) carried: Arc<Carried>,
    pub(crate) carriers: Arc<Carriers>,
    pub(crate) moments: Arc<Moments>,
    #[cfg(feature = "planted")]
    pub(crate) planted: super::Planted,
}

/// Why what another region says was not taken in.
#[derive(Debug, Error)]
pub(crate) enum NotTaken {
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Known(#[from] ReplicatedError),
}

impl Carried {
    /// Publishes what another region says of values.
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
    /// What was found when values were compared, as this peer publishes it.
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

    /// Waits until everything that was taken in is numbered: no peer's horizon covers what waits in this one's queue, so nothing may be
    /// said of it before. Returns a token for all that is imported.
    pub(super) async fn number_all(&self) -> Result<ConsistencyToken, PublishError> {
        let token = self.registry.token_requests().issue().await?;
        let own = token.marks().get(..1).unwrap_or_default();
        Ok(self.carriers.add(own, self.registry.time().now()))
    }

    /// This gateway goes on from what another one has imported, up to a token that is reached here.
    pub(super) fn take_over(&self, token: &ConsistencyToken) {
        #[cfg(feature = "planted")]
        if self.planted.own_head {
            return;
        }
        self.carriers.add(token.marks(), self.registry.time().now());
    }

    /// How old what this gateway has from a region may be.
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

    /// Does once more what a frame says, now that the sources here have caught up with it, or for the first time what depends on that.
    pub(super) async fn take_again(
        &self,
        from: &Neighbour,
        frame: &Frame<'_>,
    ) -> Result<usize, NotTaken> {
        let Frame::Records(said) = frame else {
            return self.publish(from, frame, None).await;
        };
        match RecordKind::ALL.get(usize::from(said.kind)) {
            // The value was right then; it may be gone, and an older one loaded.
            Some(RecordKind::Push) => {
                let keys = said.texts.iter().flatten().filter_map(|text| PushRecord::read(text));
                let texts = keys.map(|push| Some(push.key)).collect();
                let (via, regions) = (said.via.clone(), None);
                let (kind, soft, is_group) = (RecordKind::Key as u8, false, false);
                let keys = Records { kind, soft, is_group, texts, via, regions, ..*said };
                self.publish(from, &Frame::Records(keys), None).await
            }
            // None of them drops what was loaded.
            Some(RecordKind::Message | RecordKind::Lease | RecordKind::Value) => Ok(0),
            _ => self.publish(from, frame, None).await,
        }
    }

    /// As [`take`](Self::take), for who has it as it came.
    #[cfg(feature = "planted")]
    pub(crate) async fn take_bytes(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        frame: &[u8],
    ) -> Result<usize, NotTaken> {
        let frame = postcard::from_bytes(frame).expect("invariant: an exporter's own frame");
        self.take(from, gaps, &frame).await
    }

    /// How far the streams of a region are in this one, once all of that is applied here. `None` where that is not known, or an importer
    /// is gone and its last records with it, or it has left out some of the others: who begins anew has everything dropped that they may
    /// have touched.
    pub(crate) async fn position(&self, from: &Neighbour) -> Option<String> {
        self.go_on_from(self.noted(&from.region, &from.others)?).await
    }

    /// What the last importer has noted of a region, if the records of these others came with it.
    pub(super) fn noted(&self, region: &Label, wanted: &BTreeSet<Label>) -> Option<Position> {
        let noted = self.known.position(region);
        // Whoever carried less has passed over the rest.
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

    /// Its cursor, once all before that is applied here.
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
        assert_eq!(before(&positions, 9), None, "it may have passed something over");
        assert_eq!(before(&positions, 12), Some("12"));
        assert_eq!(before(&positions, 99), Some("19"));
        let mut positions = Positions::anew();
        assert_eq!(before(&positions, 9), None);
        positions.note(second(10), "10");
        assert_eq!(before(&positions, 9), Some("10"), "all from before that was dropped");
        let mut idle = Positions::anew();
        idle.note_of_other(second(10), positions.noted[0].1.clone());
        assert_eq!((before(&idle, 9), before(&idle, 10)), (None, Some("10")));
    }
}
