//! Export of records to a remote region, in the order of each stream.
//!
//! The exporter reads a watch from the remote region's cursor and encodes the records as frames.
//! The mesh's log is the only buffer: a slow or reconnected link resumes from the log, at this
//! gateway or any other.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use weft_proto::clock::hlc::Hlc;
use weft_proto::id::{Boot, Label, Origin, PeerId};
use weft_proto::wire::note::Priority;
use weft_proto::wire::record::split_message;

use super::frame::{Frame, Frames, KIND_LIMITED_VALUE, Records};
use super::shared_state;
use super::values::{Exported, ValueExporter};
use super::{CarriedNamespaces, has_value, is_invalidation};
use crate::bugs::{Bug, Bugs};
use crate::region_traffic::RegionTraffic;
use crate::replicated::{ReplicaTable, is_withheld_from, may_export_to, with_remaining_ttl};
use crate::watch::{AppliedBatch, AppliedRun, Chunk, RecordKind, Watch};

/// Encoding stops once this many bytes are ready to send, or the source is drained.
const SEND_BYTES_TARGET: usize = 64 * 1024;
/// The number of records, and bytes of text, at which a frame is full.
const RUN_RECORDS_MAX: usize = 4_096;
const RUN_BYTES_MAX: usize = 256 * 1024;
/// Rate limit for a link that is catching up: this many records per interval.
///
/// At full speed, the importing region's own writes would queue behind the backlog. The quota
/// doubles periodically, so that it eventually exceeds any writer's rate.
const CATCH_UP_RECORDS: u64 = 256;
pub(super) const CATCH_UP_INTERVAL: Duration = Duration::from_millis(1);
const CATCH_UP_DOUBLING_PERIOD: Duration = Duration::from_secs(2);
/// The minimum time between checkpoints.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// A checkpoint waits until this many times its own size has been sent, to bound its overhead.
const CHECKPOINT_TRAFFIC_RATIO: usize = 20;
/// A checkpoint is sent after this long even if there was too little traffic.
const CHECKPOINT_DELAY: Duration = Duration::from_secs(2);
/// Extends that delay for each byte of the checkpoint, because it is replicated to all peers of the
/// importing region.
const CHECKPOINT_DELAY_PER_BYTE: Duration = Duration::from_micros(100);
/// The time between checkpoints on an idle link. A gateway that started after a cursor was issued
/// cannot know which writers came and went in between, so cursors must stay recent.
const CHECKPOINT_IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of peers whose first gateway record an export remembers. It then starts afresh.
const GATEWAYS_MAX: usize = 256;

/// Accumulates records for one [`Frame::Records`].
#[derive(Default)]
struct FrameBuilder {
    /// The first record's run, whose kind and annotations apply to the whole frame.
    template: Option<AppliedRun>,
    hashes: Vec<u8>,
    texts: Vec<Option<Vec<u8>>>,
    bytes: usize,
}

impl FrameBuilder {
    fn is_full(&self) -> bool {
        let records = self.texts.len() + self.hashes.len() / size_of::<u64>();
        records >= RUN_RECORDS_MAX || self.bytes >= RUN_BYTES_MAX
    }

    /// Returns `true` if a record of `run` can be added. Either all keys in a frame have a text, or
    /// none does.
    fn fits(&self, run: &AppliedRun, text: Option<&Vec<u8>>) -> bool {
        let has_same_metadata = |template: &AppliedRun| {
            template.kind == run.kind
                && template.namespace == run.namespace
                && template.reason == run.reason
                && template.region == run.region
                && template.priority == run.priority
                && template.via == run.via
                && template.regions == run.regions
                && (template.soft, template.is_group, run.is_group) == (run.soft, false, false)
        };
        let has_same_encoding =
            if text.is_some() { self.hashes.is_empty() } else { self.texts.is_empty() };
        let has_hash = matches!(run.kind, RecordKind::Key | RecordKind::Cascade);
        !self.is_full()
            && (has_same_encoding || !has_hash)
            && self.template.as_ref().is_none_or(has_same_metadata)
    }

    fn add(&mut self, run: &AppliedRun, hash: u64, text: Option<&Vec<u8>>) {
        self.template.get_or_insert_with(|| run.clone());
        let has_hash = matches!(run.kind, RecordKind::Key | RecordKind::Cascade);
        if has_hash && text.is_none() {
            self.hashes.extend_from_slice(&hash.to_le_bytes());
        } else {
            self.bytes += text.map_or(0, Vec::len);
            self.texts.push(text.cloned());
        }
    }

    /// Appends the frame to `out`, unless it is empty, and resets the builder.
    fn finish(&mut self, out: &mut Frames) -> io::Result<()> {
        let Self { template, hashes, texts, .. } = std::mem::take(self);
        let Some(template) = &template else { return Ok(()) };
        let AppliedRun { namespace, kind, soft, is_group, reason, region, via, regions, .. } =
            template;
        let texts = texts.iter().map(Option::as_deref).collect();
        let (soft, is_group, reason) = (*soft, *is_group, reason.as_deref());
        let is_limited = *kind == RecordKind::Value && regions.is_some();
        let kind = if is_limited { KIND_LIMITED_VALUE } else { *kind as u8 };
        out.push(&Frame::Records(Records {
            namespace,
            kind,
            soft,
            is_group,
            is_high_priority: template.priority == Priority::High,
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
fn catch_up_quota(elapsed: Duration) -> u64 {
    let doublings =
        u32::try_from(elapsed.as_secs() / CATCH_UP_DOUBLING_PERIOD.as_secs()).unwrap_or(u32::MAX);
    CATCH_UP_RECORDS.saturating_mul(2_u64.saturating_pow(doublings))
}

fn names(labels: &Arc<[Label]>) -> Vec<&str> {
    labels.iter().map(Label::as_str).collect()
}

/// A source of records for an [`Exporter`].
pub(crate) trait Source {
    /// Returns the next part of the log, if one is ready.
    fn next(&mut self) -> Option<Chunk>;
    /// Returns the cursor after the last returned part, as text.
    fn cursor(&self) -> String;
    /// See [`Watch::catch_up`].
    fn catch_up(&mut self) -> usize;
    /// See [`Watch::caught_up`].
    fn caught_up(&self) -> usize;
}

impl Source for Watch {
    fn next(&mut self) -> Option<Chunk> {
        self.try_next_chunk()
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
    needs_flush: bool,
    /// The namespaces in which that flush stands for no record.
    pub(super) unwritten: Vec<String>,
    /// Whether anything was sent, or arrived from a third region, since the last checkpoint.
    has_traffic: bool,
    checkpoint_at: Option<Duration>,
    checkpoint_bytes: u32,
    /// The streams that have written the state of this region's gateways during this export.
    gateways: BTreeSet<(u64, u64)>,
    /// The number of bytes sent since the last checkpoint.
    bytes_sent: usize,
    /// Frames that wait for earlier records to be sent, each with the value that
    /// [`Source::caught_up`] must reach first.
    barriers: VecDeque<(usize, Frames)>,
    destination: Label,
    /// Other regions whose records the destination imports through this one.
    relayed: BTreeSet<String>,
    /// The regions that do not get records through the destination.
    pub(super) bypassed: BTreeSet<String>,
    values: ValueExporter,
    /// This gateway's replicas, which know when each value expires.
    replicas: Arc<ReplicaTable>,
    /// Namespaces for which a [`Frame::ValuesMissing`] is due.
    missing_values: BTreeSet<Arc<str>>,
    /// The total number of records exported.
    pub(crate) records_exported: u64,
    /// The invalidations and values that were encoded in stream order, until the caller takes them.
    pub(super) sent: RegionTraffic,
    /// Pushed values that were published before this wall-clock time are sent as invalidations.
    pub(super) pushes_expire_before: Duration,
    pub(crate) bugs: Bugs,
}

impl Exporter {
    /// Creates an exporter for the records of this region and of the `relayed` regions. `is_new`
    /// means that the destination has no cursor.
    pub(crate) fn new(
        replicas: Arc<ReplicaTable>,
        destination: Label,
        relayed: BTreeSet<String>,
        is_new: bool,
    ) -> Self {
        Self {
            needs_flush: is_new,
            unwritten: Vec::new(),
            has_traffic: true,
            checkpoint_at: None,
            checkpoint_bytes: 0,
            gateways: BTreeSet::new(),
            bytes_sent: 0,
            barriers: VecDeque::new(),
            destination,
            relayed,
            bypassed: BTreeSet::new(),
            values: ValueExporter::default(),
            replicas,
            missing_values: BTreeSet::new(),
            records_exported: 0,
            sent: RegionTraffic::default(),
            pushes_expire_before: Duration::ZERO,
            bugs: Bugs::default(),
        }
    }

    /// Queues `frames` to be sent after all records that have been published so far.
    pub(crate) fn push_barrier(&mut self, source: &mut impl Source, frames: Frames) {
        self.barriers.push_back((source.catch_up(), frames));
    }

    /// Encodes pending records into `out`, followed by any barriers and checkpoint that are due.
    /// Returns `true` if more records may be ready.
    ///
    /// `now` is the time since the export started.
    pub(crate) fn encode(
        &mut self,
        carried: &CarriedNamespaces,
        now: Duration,
        source: &mut impl Source,
        out: &mut Frames,
    ) -> io::Result<bool> {
        let mut builder = FrameBuilder::default();
        if Bug::PositionEarly.is(self.bugs) && self.checkpoint_due() <= now {
            return self.encode_checkpoint_first(carried, now, source, out);
        }
        if Bug::FreshEarly.is(self.bugs) {
            self.barriers.drain(..).for_each(|(_, frames)| out.0.extend_from_slice(&frames.0));
        }
        let quota = if source.caught_up() == 0 { catch_up_quota(now) } else { u64::MAX };
        let records_limit = self.records_exported.saturating_add(quota);
        while out.0.len() < SEND_BYTES_TARGET
            && self.records_exported < records_limit
            && let Some(part) = source.next()
        {
            self.encode_part(carried, &part, &mut builder, out)?;
        }
        builder.finish(out)?;
        let missing_values = std::mem::take(&mut self.missing_values);
        if !missing_values.is_empty() {
            out.push(&Frame::ValuesMissing(missing_values.iter().map(|name| &**name).collect()))?;
        }
        if std::mem::take(&mut self.needs_flush) {
            out.push_with(&Frame::Flush(carried.all_names()), &self.unwritten)?;
        }
        let has_more = out.0.len() >= SEND_BYTES_TARGET || self.records_exported >= records_limit;
        self.bytes_sent += out.0.len();
        self.has_traffic |= !out.0.is_empty();
        while self.barriers.front().is_some_and(|(position, _)| *position <= source.caught_up()) {
            let barrier = self.barriers.pop_front();
            barrier.iter().for_each(|(_, frames)| out.0.extend_from_slice(&frames.0));
        }
        if self.checkpoint_due() <= now {
            let text = carried.tag_cursor(&source.cursor());
            let is_overdue = self.checkpoint_deadline() <= now;
            if is_overdue || self.bytes_sent >= CHECKPOINT_TRAFFIC_RATIO * text.len() {
                out.push(&Frame::Checkpoint(&text))?;
                self.has_traffic = false;
                (self.checkpoint_at, self.bytes_sent) = (Some(now), 0);
                self.checkpoint_bytes = u32::try_from(text.len()).unwrap_or(u32::MAX);
            }
        }
        Ok(has_more)
    }

    /// Returns the earliest time for the next checkpoint.
    fn checkpoint_due(&self) -> Duration {
        let interval =
            if self.has_traffic { CHECKPOINT_INTERVAL_MIN } else { CHECKPOINT_IDLE_INTERVAL };
        self.checkpoint_at.map_or(Duration::ZERO, |checkpoint_at| checkpoint_at + interval)
    }

    /// Returns the latest time for the next checkpoint.
    pub(super) fn checkpoint_deadline(&self) -> Duration {
        let delay = CHECKPOINT_DELAY + CHECKPOINT_DELAY_PER_BYTE * self.checkpoint_bytes;
        let interval = if self.has_traffic { delay } else { CHECKPOINT_IDLE_INTERVAL };
        self.checkpoint_at.map_or(Duration::ZERO, |checkpoint_at| checkpoint_at + interval)
    }

    fn encode_part(
        &mut self,
        carried: &CarriedNamespaces,
        part: &Chunk,
        builder: &mut FrameBuilder,
        out: &mut Frames,
    ) -> io::Result<()> {
        let to_flush = match part {
            Chunk::Batch(batch, start) => {
                self.note_gateway(batch);
                return self.encode_batch(carried, (batch, *start), builder, out);
            }
            Chunk::Missing => carried.all_names(),
            Chunk::Flushed(flushed) => match &flushed.namespaces {
                None => carried.all_names(),
                Some(some) => {
                    let names = some.iter().map(|flushed| &*flushed.name);
                    names.filter(|name| carried.contains(name)).collect()
                }
            },
        };
        if Bug::MissingIgnored.is(self.bugs)
            || Bug::YouthUntold.is(self.bugs) && matches!(part, Chunk::Flushed(_))
        {
            return Ok(());
        }
        builder.finish(out)?;
        self.values.reset();
        if to_flush.is_empty() { Ok(()) } else { out.push(&Frame::Flush(to_flush)) }
    }

    /// Acts out [`Bug::PositionEarly`].
    fn encode_checkpoint_first(
        &mut self,
        carried: &CarriedNamespaces,
        now: Duration,
        source: &mut impl Source,
        out: &mut Frames,
    ) -> io::Result<bool> {
        self.checkpoint_at = Some(now);
        let (mut deferred, mut builder) = (Frames::default(), FrameBuilder::default());
        while let Some(part) = source.next() {
            self.encode_part(carried, &part, &mut builder, &mut deferred)?;
        }
        builder.finish(&mut deferred)?;
        out.push(&Frame::Checkpoint(&carried.tag_cursor(&source.cursor())))?;
        out.0.extend_from_slice(&deferred.0);
        self.barriers.drain(..).for_each(|(_, frames)| out.0.extend_from_slice(&frames.0));
        Ok(false)
    }

    /// Returns `true` if the records of `run` are exported to the destination. Records never return
    /// to a region that they have passed through.
    pub(super) fn should_export(&self, carried: &CarriedNamespaces, run: &AppliedRun) -> bool {
        let has_visited = |region: &Label| has_visited(carried, run, region);
        // Any neighbour may be on the route to a destination region, now or after a link fails.
        let has_destinations_left =
            run.regions.as_ref().is_none_or(|regions| !regions.iter().all(has_visited))
                && (!Bug::TransitRefused.is(self.bugs) || self.is_destination(run));
        // A replica that was opened without the list writes records that do not carry it.
        let is_listed = || may_export_to(&self.replicas, &run.namespace, self.destination.as_str());
        let may_enter = run.kind != RecordKind::Value || self.is_destination(run) && is_listed();
        let is_wanted = match &run.region {
            None => !run.is_targeted,
            Some(source) => self.relayed.contains(&**source),
        };
        has_destinations_left
            && (may_enter || Bug::ValuesTransit.is(self.bugs))
            && is_wanted
            && !has_visited(&self.destination)
            && carried.contains(&run.namespace)
    }

    /// Returns whether the destination is outside the scope of `run`, and on no route to it.
    fn is_bystander(&self, carried: &CarriedNamespaces, run: &AppliedRun) -> bool {
        let is_elsewhere = |region: &Label| {
            has_visited(carried, run, region) || self.bypassed.contains(region.as_str())
        };
        run.kind != RecordKind::Value
            && run.regions.as_ref().is_some_and(|regions| regions.iter().all(is_elsewhere))
            && !Bug::TellsBystanders.is(self.bugs)
    }

    fn is_destination(&self, run: &AppliedRun) -> bool {
        run.regions.as_ref().is_none_or(|regions| regions.contains(&self.destination))
    }

    /// Encodes the high-priority invalidations of `batch` ahead of the backlog, and returns their
    /// number.
    ///
    /// Cursors ignore this copy, so the records are sent again in stream order.
    pub(crate) fn encode_high_priority(
        &self,
        carried: &CarriedNamespaces,
        batch: &AppliedBatch,
        out: &mut Frames,
    ) -> io::Result<u64> {
        let mut records = 0;
        let is_high_priority =
            |run: &&AppliedRun| run.priority == Priority::High && is_invalidation(run.kind);
        for run in batch
            .runs
            .iter()
            .filter(is_high_priority)
            .filter(|run| self.should_export(carried, run) && !self.is_bystander(carried, run))
        {
            let mut builder = FrameBuilder::default();
            for index in run.records.clone() {
                let text = batch.keys.as_ref().and_then(|keys| keys[index].as_ref());
                builder.add(run, batch.hashes[index], text);
            }
            builder.finish(out)?;
            records += run.records.len() as u64;
        }
        Ok(records)
    }

    /// Makes a checkpoint due at a gateway's first record. That gateway can take over without a
    /// flush only from a cursor that covers one of its records.
    fn note_gateway(&mut self, batch: &AppliedBatch) {
        if self.gateways.len() == GATEWAYS_MAX {
            self.gateways.clear();
        }
        if batch.runs.iter().any(|run| &*run.namespace == shared_state::NAMESPACE)
            && self.gateways.insert((batch.peer, batch.boot))
        {
            self.checkpoint_at = None;
        }
    }

    fn encode_batch(
        &mut self,
        carried: &CarriedNamespaces,
        (batch, start): (&AppliedBatch, usize),
        builder: &mut FrameBuilder,
        out: &mut Frames,
    ) -> io::Result<()> {
        let mut records = 0;
        let is_old = Duration::from_millis(Hlc(batch.version).millis()) < self.pushes_expire_before;
        for run in &batch.runs {
            // After a route change, the destination reads these records from its last cursor. A
            // recent cursor keeps that replay short.
            self.has_traffic |=
                run.region.as_deref().is_some_and(|region| region != self.destination.as_str());
            // The destination must not report these values as imported.
            if run.kind == RecordKind::Value
                && carried.contains(&run.namespace)
                && self.is_destination(run)
                && is_withheld_from(&self.replicas, &run.namespace, self.destination.as_str())
            {
                self.missing_values.insert(Arc::clone(&run.namespace));
            }
            if run.records.end <= start || !self.should_export(carried, run) {
                continue;
            }
            let first = run.records.start.max(start);
            // A pushed value goes only to its destination regions, and only while it is recent.
            // Otherwise its key is invalidated.
            let is_withheld = is_old || !self.is_destination(run);
            let as_invalidation = if self.is_bystander(carried, run) {
                Some(super::bypass::substitute(run))
            } else {
                (run.kind == RecordKind::Push && is_withheld)
                    .then(|| AppliedRun { kind: RecordKind::Key, ..run.clone() })
            };
            for index in first..run.records.end {
                let text = batch.keys.as_ref().and_then(|keys| keys[index].as_ref());
                let exported = text.filter(|_| run.kind == RecordKind::Value).map(|text| {
                    let origin = Origin { peer: PeerId(batch.peer), boot: Boot(batch.boot) };
                    let record = (origin, batch.first_seq + index as u64);
                    match self.values.export(&run.namespace, record, text) {
                        Exported::Text(text) => with_remaining_ttl(
                            &self.replicas,
                            &carried.hasher,
                            &run.namespace,
                            text,
                        )
                        .map_or(Exported::Missing, Exported::Text),
                        exported => exported,
                    }
                });
                let text = match &exported {
                    None => text,
                    Some(Exported::Text(text)) => Some(text),
                    Some(Exported::Pending) => continue,
                    Some(Exported::Missing) => {
                        self.missing_values.insert(Arc::clone(&run.namespace));
                        continue;
                    }
                };
                let (run, hash, text) = match (&as_invalidation, text) {
                    (Some(key), Some(push)) if run.kind == RecordKind::Push => {
                        (key, carried.hasher.hash(split_message(push).0).0, None)
                    }
                    (Some(substitute), _) => (substitute, batch.hashes[index], None),
                    (None, _) => (run, batch.hashes[index], text),
                };
                let continues_group = run.is_group && index > first;
                if !continues_group && !builder.fits(run, text) {
                    builder.finish(out)?;
                }
                builder.add(run, hash, text);
                records += 1;
                self.sent.invalidations_sent += u64::from(is_invalidation(run.kind));
                self.sent.values_sent += u64::from(has_value(run.kind));
            }
            if run.is_group {
                builder.finish(out)?;
            }
        }
        self.records_exported += records;
        Ok(())
    }
}

fn has_visited(carried: &CarriedNamespaces, run: &AppliedRun, region: &Label) -> bool {
    *region == carried.local_region
        || run.region.as_deref() == Some(region.as_str())
        || run.via.as_ref().is_some_and(|via| via.contains(region))
}
