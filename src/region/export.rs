//! Export of records to a remote region, in the order of each stream.
//!
//! The exporter reads a watch from the remote region's cursor and encodes the records as frames.
//! The mesh's log is the only buffer: a slow or reconnected link resumes from the log, at this
//! gateway or any other.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::id::{Boot, Label, Origin, PeerId};
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::split_message;

use super::frame::{Frame, Frames, Records};
use super::values::{Told, Values};
use super::{Carried, only_drops};
use crate::replicated::{Spaces, with_remaining_ttl};
use crate::watch::{AppliedBatch, AppliedRun, Part, RecordKind, Watch};

/// Encoding stops once this many bytes are ready to send, or the source is drained.
const BYTES_AT_ONCE: usize = 64 * 1024;
/// The number of records, and bytes of text, at which a frame is full.
const RUN_RECORDS_MAX: usize = 4_096;
const RUN_BYTES_MAX: usize = 256 * 1024;
/// Rate limit for a link that is catching up: this many records per interval.
///
/// At full speed, the importing region's own writes would queue behind the backlog. The quota
/// doubles periodically, so that it eventually exceeds any writer's rate.
const PORTION_RECORDS: u64 = 256;
pub(super) const PORTION_EVERY: Duration = Duration::from_millis(1);
const PORTION_DOUBLES: Duration = Duration::from_secs(2);
/// The minimum time between checkpoints.
const POSITION_PAUSE: Duration = Duration::from_millis(250);
/// A checkpoint waits until this many times its own size has been sent, to bound its overhead.
const POSITION_PART: usize = 20;
/// A checkpoint is sent after this long even if there was too little traffic.
const POSITION_LATE: Duration = Duration::from_secs(2);
/// Extends that delay for each byte of the checkpoint, because it is replicated to all peers of the
/// importing region.
const POSITION_BYTE: Duration = Duration::from_micros(100);
/// The time between checkpoints on an idle link. A gateway that started after a cursor was issued
/// cannot know which writers came and went in between, so cursors must stay recent.
const POSITION_IDLE: Duration = Duration::from_secs(10);

/// Accumulates records for one [`Frame::Records`].
#[derive(Default)]
struct Gathered {
    /// The first record's run, whose kind and annotations apply to the whole frame.
    like: Option<AppliedRun>,
    hashes: Vec<u8>,
    texts: Vec<Option<Vec<u8>>>,
    bytes: usize,
}

impl Gathered {
    fn is_full(&self) -> bool {
        let records = self.texts.len() + self.hashes.len() / size_of::<u64>();
        records >= RUN_RECORDS_MAX || self.bytes >= RUN_BYTES_MAX
    }

    /// Returns `true` if a record of `run` can be added. Either all keys in a frame have a text, or
    /// none does.
    fn fits(&self, run: &AppliedRun, text: Option<&Vec<u8>>) -> bool {
        let same = |like: &AppliedRun| {
            like.kind == run.kind
                && like.namespace == run.namespace
                && like.reason == run.reason
                && like.region == run.region
                && like.priority == run.priority
                && like.via == run.via
                && like.regions == run.regions
                && (like.soft, like.is_group, run.is_group) == (run.soft, false, false)
        };
        let is_alike = if text.is_some() { self.hashes.is_empty() } else { self.texts.is_empty() };
        let has_hash = matches!(run.kind, RecordKind::Key | RecordKind::Cascade);
        !self.is_full() && (is_alike || !has_hash) && self.like.as_ref().is_none_or(same)
    }

    fn add(&mut self, run: &AppliedRun, hash: u64, text: Option<&Vec<u8>>) {
        self.like.get_or_insert_with(|| run.clone());
        let has_hash = matches!(run.kind, RecordKind::Key | RecordKind::Cascade);
        if has_hash && text.is_none() {
            self.hashes.extend_from_slice(&hash.to_le_bytes());
        } else {
            self.bytes += text.map_or(0, Vec::len);
            self.texts.push(text.cloned());
        }
    }

    /// Appends the frame to `out`, unless it is empty, and resets the builder.
    fn end(&mut self, out: &mut Frames) -> io::Result<()> {
        let Self { like, hashes, texts, .. } = std::mem::take(self);
        let Some(like) = &like else { return Ok(()) };
        let AppliedRun { namespace, kind, soft, is_group, reason, region, via, regions, .. } = like;
        let texts = texts.iter().map(Option::as_deref).collect();
        let (soft, is_group, reason) = (*soft, *is_group, reason.as_deref());
        let kind = *kind as u8;
        out.put(&Frame::Records(Records {
            namespace,
            kind,
            soft,
            is_group,
            goes_ahead: like.priority == Priority::High,
            reason,
            region: region.as_deref(),
            via: via.as_ref().map_or_else(Vec::new, names),
            regions: regions.as_ref().map(names),
            hashes: &hashes,
            texts,
        }))
    }
}

/// Returns the number of records per [`CATCH_UP_INTERVAL`] for an export that has run for
/// `elapsed`.
fn portion(now: Duration) -> u64 {
    let doublings = u32::try_from(now.as_secs() / PORTION_DOUBLES.as_secs()).unwrap_or(u32::MAX);
    PORTION_RECORDS.saturating_mul(2_u64.saturating_pow(doublings))
}

fn names(labels: &Arc<[Label]>) -> Vec<&str> {
    labels.iter().map(Label::as_str).collect()
}

/// A source of records for an [`Exporter`].
pub(crate) trait Source {
    /// Returns the next part of the log, if one is ready.
    fn next(&mut self) -> Option<Part>;
    /// Returns the cursor after the last returned part, as text.
    fn cursor(&self) -> String;
    /// See [`Watch::catch_up`].
    fn catch_up(&mut self) -> usize;
    /// See [`Watch::caught_up`].
    fn caught_up(&self) -> usize;
}

impl Source for Watch {
    fn next(&mut self) -> Option<Part> {
        self.try_part()
    }

    fn cursor(&self) -> String {
        Self::cursor(self).map(ToString::to_string).unwrap_or_default()
    }

    fn catch_up(&mut self) -> usize {
        Self::catch_up(self)
    }

    fn caught_up(&self) -> usize {
        Self::caught_up(self)
    }
}

/// The state of an export to one remote region.
#[derive(Debug)]
pub(crate) struct Exporter {
    /// Whether the export started without a cursor and has yet to send the initial flush.
    clears_all: bool,
    /// Whether anything was sent, or arrived from a third region, since the last checkpoint.
    crossed: bool,
    told_at: Option<Duration>,
    told_bytes: u32,
    /// The number of bytes sent since the last checkpoint.
    sent: usize,
    /// Frames that wait for earlier records to be sent, each with the value that
    /// [`Source::caught_up`] must reach first.
    promises: VecDeque<(usize, Frames)>,
    to: Label,
    /// Other regions whose records the destination imports through this one.
    others: BTreeSet<String>,
    values: Values,
    /// This gateway's replicas, which know when each value expires.
    spaces: Arc<Spaces>,
    /// Namespaces for which a [`Frame::ValuesMissing`] is due.
    lacks: BTreeSet<Arc<str>>,
    /// The total number of records exported.
    pub(crate) records: u64,
    #[cfg(feature = "planted")]
    pub(crate) planted: super::Planted,
}

impl Exporter {
    /// Creates an exporter for the records of this region and of the `relayed` regions. `is_new`
    /// means that the destination has no cursor.
    pub(crate) fn new(
        spaces: Arc<Spaces>,
        to: Label,
        others: BTreeSet<String>,
        is_new: bool,
    ) -> Self {
        Self {
            clears_all: is_new,
            crossed: true,
            told_at: None,
            told_bytes: 0,
            sent: 0,
            promises: VecDeque::new(),
            to,
            others,
            values: Values::default(),
            spaces,
            lacks: BTreeSet::new(),
            records: 0,
            #[cfg(feature = "planted")]
            planted: super::Planted::NONE,
        }
    }

    /// Queues `frames` to be sent after all records that have been published so far.
    pub(crate) fn promise(&mut self, source: &mut impl Source, frames: Frames) {
        #[cfg(feature = "planted")]
        if self.planted.fresh_early {
            return self.promises.push_back((0, frames));
        }
        self.promises.push_back((source.catch_up(), frames));
    }

    /// Encodes pending records into `out`, followed by any barriers and checkpoint that are due.
    /// Returns `true` if more records may be ready.
    ///
    /// `now` is the time since the export started.
    pub(crate) fn say(
        &mut self,
        carried: &Carried,
        now: Duration,
        source: &mut impl Source,
        out: &mut Frames,
    ) -> io::Result<bool> {
        let mut run = Gathered::default();
        #[cfg(feature = "planted")]
        if self.planted.position_early && self.due() <= now {
            // Injected bug: the checkpoint precedes the records that it covers.
            return self.say_position_first(carried, now, source, out);
        }
        let most = if source.caught_up() == 0 { portion(now) } else { u64::MAX };
        let enough = self.records.saturating_add(most);
        while out.0.len() < BYTES_AT_ONCE
            && self.records < enough
            && let Some(part) = source.next()
        {
            self.say_part(carried, &part, &mut run, out)?;
        }
        run.end(out)?;
        let lacks = std::mem::take(&mut self.lacks);
        if !lacks.is_empty() {
            out.put(&Frame::Lacks(lacks.iter().map(|name| &**name).collect()))?;
        }
        if std::mem::take(&mut self.clears_all) {
            out.put(&Frame::Clear(carried.all()))?;
        }
        let is_more = out.0.len() >= BYTES_AT_ONCE || self.records >= enough;
        self.sent += out.0.len();
        self.crossed |= !out.0.is_empty();
        while self.promises.front().is_some_and(|(upto, _)| *upto <= source.caught_up()) {
            let said = self.promises.pop_front();
            said.iter().for_each(|(_, frames)| out.0.extend_from_slice(&frames.0));
        }
        if self.due() <= now {
            let text = carried.mark(&source.cursor());
            let is_late = self.deadline() <= now;
            if is_late || self.sent >= POSITION_PART * text.len() {
                out.put(&Frame::Position(&text))?;
                self.crossed = false;
                (self.told_at, self.sent) = (Some(now), 0);
                self.told_bytes = u32::try_from(text.len()).unwrap_or(u32::MAX);
            }
        }
        Ok(is_more)
    }

    /// Returns the earliest time for the next checkpoint.
    fn due(&self) -> Duration {
        let pause = if self.crossed { POSITION_PAUSE } else { POSITION_IDLE };
        self.told_at.map_or(Duration::ZERO, |told_at| told_at + pause)
    }

    /// Returns the latest time for the next checkpoint.
    pub(super) fn deadline(&self) -> Duration {
        let late = POSITION_LATE + POSITION_BYTE * self.told_bytes;
        let pause = if self.crossed { late } else { POSITION_IDLE };
        self.told_at.map_or(Duration::ZERO, |told_at| told_at + pause)
    }

    fn say_part(
        &mut self,
        carried: &Carried,
        part: &Part,
        run: &mut Gathered,
        out: &mut Frames,
    ) -> io::Result<()> {
        let cleared = match part {
            Part::Batch(batch, from) => return self.gather(carried, (batch, *from), run, out),
            Part::Missing => carried.all(),
            Part::Flushed(flushed) => match &flushed.namespaces {
                None => carried.all(),
                Some(some) => {
                    let names = some.iter().map(|flushed| &*flushed.name);
                    names.filter(|name| carried.has(name)).collect()
                }
            },
        };
        #[cfg(feature = "planted")]
        if self.planted.missing_ignored
            || self.planted.youth_untold && matches!(part, Part::Flushed(_))
        {
            return Ok(());
        }
        run.end(out)?;
        self.values.begin_anew();
        if cleared.is_empty() { Ok(()) } else { out.put(&Frame::Clear(cleared)) }
    }

    #[cfg(feature = "planted")]
    fn say_position_first(
        &mut self,
        carried: &Carried,
        now: Duration,
        source: &mut impl Source,
        out: &mut Frames,
    ) -> io::Result<bool> {
        self.told_at = Some(now);
        let (mut later, mut run) = (Frames::default(), Gathered::default());
        while let Some(part) = source.next() {
            self.say_part(carried, &part, &mut run, &mut later)?;
        }
        run.end(&mut later)?;
        out.put(&Frame::Position(&carried.mark(&source.cursor())))?;
        out.0.extend_from_slice(&later.0);
        self.promises.drain(..).for_each(|(_, frames)| out.0.extend_from_slice(&frames.0));
        Ok(false)
    }

    /// Returns `true` if the records of `run` are exported to the destination. Records never return
    /// to a region that they have passed through.
    fn crosses(&self, carried: &Carried, run: &AppliedRun) -> bool {
        let has_been = |region: &Label| {
            *region == carried.here
                || run.region.as_deref() == Some(region.as_str())
                || run.via.as_ref().is_some_and(|via| via.contains(region))
        };
        // Any neighbour may be on the route to a destination region, now or after a link fails.
        let goes_on = run.regions.as_ref().is_none_or(|regions| !regions.iter().all(has_been));
        #[cfg(feature = "planted")]
        let goes_on = goes_on && (self.is_named(run) || !self.planted.transit_refused);
        let is_wanted = match &run.region {
            None => !run.is_for_some,
            Some(from) => self.others.contains(&**from),
        };
        goes_on && is_wanted && !has_been(&self.to) && carried.has(&run.namespace)
    }

    fn is_named(&self, run: &AppliedRun) -> bool {
        run.regions.as_ref().is_none_or(|regions| regions.contains(&self.to))
    }

    /// Encodes the high-priority invalidations of `batch` ahead of the backlog.
    ///
    /// Cursors ignore this copy, so the records are sent again in stream order.
    pub(crate) fn say_ahead(
        &self,
        carried: &Carried,
        batch: &AppliedBatch,
        out: &mut Frames,
    ) -> io::Result<()> {
        let goes_ahead = |run: &&AppliedRun| run.priority == Priority::High && only_drops(run.kind);
        for run in batch.runs.iter().filter(goes_ahead).filter(|run| self.crosses(carried, run)) {
            let mut ahead = Gathered::default();
            for at in run.records.clone() {
                let text = batch.keys.as_ref().and_then(|keys| keys[at].as_ref());
                ahead.add(run, batch.hashes[at], text);
            }
            ahead.end(out)?;
        }
        Ok(())
    }

    fn gather(
        &mut self,
        carried: &Carried,
        (batch, from): (&AppliedBatch, usize),
        run: &mut Gathered,
        out: &mut Frames,
    ) -> io::Result<()> {
        let mut records = 0;
        for applied in &batch.runs {
            // After a route change, the destination reads these records from its last cursor. A
            // recent cursor keeps that replay short.
            self.crossed |= applied.region.as_deref().is_some_and(|of| of != self.to.as_str());
            if applied.records.end <= from || !self.crosses(carried, applied) {
                continue;
            }
            let first = applied.records.start.max(from);
            // A pushed value goes only to its destination regions. Transit regions get an
            // invalidation of the key instead.
            let unpushed = (applied.kind == RecordKind::Push && !self.is_named(applied))
                .then(|| AppliedRun { kind: RecordKind::Key, ..applied.clone() });
            for at in first..applied.records.end {
                let text = batch.keys.as_ref().and_then(|keys| keys[at].as_ref());
                let told = text.filter(|_| applied.kind == RecordKind::Value).map(|text| {
                    let origin = Origin { peer: PeerId(batch.peer), boot: Boot(batch.boot) };
                    let record = (origin, batch.first_seq + at as u64);
                    match self.values.tell(&applied.namespace, record, text) {
                        Told::Text(text) => with_remaining_ttl(
                            &self.spaces,
                            &carried.hasher,
                            &applied.namespace,
                            text,
                        )
                        .map_or(Told::Missing, Told::Text),
                        told => told,
                    }
                });
                let text = match &told {
                    None => text,
                    Some(Told::Text(text)) => Some(text),
                    Some(Told::Nothing) => continue,
                    Some(Told::Missing) => {
                        self.lacks.insert(Arc::clone(&applied.namespace));
                        continue;
                    }
                };
                let (applied, hash, text) = match (&unpushed, text) {
                    (Some(key), Some(push)) => {
                        (key, carried.hasher.hash(split_message(push).0).0, None)
                    }
                    _ => (applied, batch.hashes[at], text),
                };
                let is_rest = applied.is_group && at > first;
                if !is_rest && !run.fits(applied, text) {
                    run.end(out)?;
                }
                run.add(applied, hash, text);
                records += 1;
            }
            if applied.is_group {
                run.end(out)?;
            }
        }
        self.records += records;
        Ok(())
    }
}
