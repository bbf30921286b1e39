//! Notes: optional record metadata, such as priority, targets and trace context.
//!
//! Notes follow a batch's archive as type-length-value parts, each naming the run of records it
//! applies to. Readers skip unknown types, so metadata can be added without a new wire version
//! (W-10).

use std::str;
use std::sync::Arc;

use crate::error::DropReason;
use crate::id::{Label, PeerId};
use crate::limits::{REASON_BYTES_MAX, TARGETS_MAX};
use crate::wire::bytes::{Reader, Write};
use crate::wire::intent::{IntentNote, PART_OPEN, PART_RESOLUTION, PART_ROUND};

/// An annotation: optional metadata for a run of records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Note {
    /// Human-readable reason for the invalidation, 1 to [`REASON_BYTES_MAX`] bytes.
    pub reason: Option<Arc<str>>,
    /// Whether the origin is waiting for acknowledgements, so receivers acknowledge immediately.
    pub urgent: bool,
    /// Whether the records form a group that receivers apply atomically.
    pub group: bool,
    /// Whether the invalidated values may be served as stale until they are reloaded.
    pub soft: bool,
    /// The priority with which the origin published the records.
    pub priority: Priority,
    /// The peers that apply the invalidation. `None` means all peers.
    pub targets: Option<Arc<Targets>>,
    /// The trace span in which the records were published.
    pub trace: Option<Trace>,
    /// The source region, if the records came from another region.
    pub region: Option<Label>,
    /// The regions that forwarded the records.
    pub via: Option<Arc<[Label]>>,
    /// The other regions that gateways forward the records to, at most [`TARGETS_MAX`]. `None`
    /// means all regions. Value records may not even pass through a region that is not listed.
    pub regions: Option<Arc<[Label]>>,
    /// Set if the records open, resolve or take over write intents.
    pub intent: Option<IntentNote>,
}

/// A W3C Trace Context span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trace {
    /// The trace ID.
    pub id: [u8; 16],
    /// The span ID.
    pub span: [u8; 8],
    /// The trace flags. The lowest bit is the sampled flag.
    pub flags: u8,
}

impl Trace {
    const BYTES: usize = 25;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [self.flags; Self::BYTES];
        bytes[..16].copy_from_slice(&self.id);
        bytes[16..24].copy_from_slice(&self.span);
        bytes
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (span, rest) = rest.split_first_chunk()?;
        let &[flags] = rest else { return None };
        Some(Self { id: *id, span: *span, flags })
    }
}

/// The priority of a record in the publishing peer's send queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Priority {
    /// Published in first-in, first-out order. This is the default.
    #[default]
    Normal,
    /// Published ahead of queued normal records, even while flow control holds those back.
    High,
}

impl Priority {
    /// The number of priority levels.
    pub const COUNT: usize = 2;
}

/// The peers that apply a targeted invalidation, selected by name or by zone.
///
/// Other peers mark the records as applied without invalidating anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    /// IDs of the targeted peers.
    pub peers: Vec<PeerId>,
    /// Names of the targeted zones. No name is empty.
    pub zones: Vec<Label>,
}

impl Targets {
    /// Returns `true` if the peer or its zone is targeted.
    #[must_use]
    pub fn include(&self, peer: PeerId, zone: &Label) -> bool {
        self.peers.contains(&peer) || self.zones.contains(zone)
    }

    /// Returns the number of peers and zones, at most [`TARGETS_MAX`].
    #[must_use]
    pub const fn len(&self) -> usize {
        self.peers.len() + self.zones.len()
    }

    /// Returns `true` if no peer or zone is listed.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Size of a part's header (kind, run and length), in bytes.
const PART_HEADER_BYTES: usize = 5;
const PART_REASON: u8 = 1;
const PART_URGENT: u8 = 2;
const PART_SOFT: u8 = 3;
const PART_PEERS: u8 = 4;
const PART_ZONES: u8 = 5;
const PART_PRIORITY: u8 = 7;
const PART_TRACE: u8 = 8;
const PART_REGION: u8 = 9;
const PART_REGIONS: u8 = 10;
const PART_VIA: u8 = 11;
const PART_VALUE_REGIONS: u8 = 12;
/// Separator between zone or region names, which cannot contain it.
const SPACE: u8 = b' ';
const PART_GROUP: u8 = 6;

impl Note {
    /// Returns `true` if the records invalidate nothing, because they open or resolve intents.
    #[inline]
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        matches!(self.intent, Some(IntentNote::Open | IntentNote::Resolution(_)))
    }

    /// Returns an upper bound on the note's encoded size, including the batch's offset of the
    /// notes.
    pub(crate) fn wire_bytes_max(&self) -> usize {
        // Only values have `PART_VALUE_REGIONS`, and they never have `PART_GROUP`.
        const PARTS: usize = 11;
        let reason = self.reason.as_ref().map_or(0, |reason| reason.len());
        let targets = self.targets.as_ref().map_or(0, |targets| {
            let zones = targets.zones.iter().map(|zone| zone.as_str().len() + 1);
            targets.peers.len() * size_of::<u64>() + zones.sum::<usize>()
        });
        let region = self.region.as_ref().map_or(0, |region| region.as_str().len());
        let regions = self.regions.iter().chain(&self.via).flat_map(|regions| regions.iter());
        let regions: usize = regions.map(|region| region.as_str().len() + 1).sum();
        let fixed = PARTS * PART_HEADER_BYTES + Trace::BYTES + size_of::<u32>();
        let intent = self.intent.as_ref().map_or(0, |note| PART_HEADER_BYTES + note.part_bytes());
        fixed + reason + targets + region + regions + intent
    }
}

/// Appends the encoded parts of the note for the run with index `run`. `has_values` is whether
/// the run consists of replicated writes.
pub(crate) fn put_note((run, has_values): (usize, bool), note: &Note, out: &mut Vec<u8>) {
    let mut put = |kind, bytes: &[u8]| {
        out.put_u8(kind);
        out.put_u16(u16::try_from(run).expect("invariant: a batch has no more runs than records"));
        out.put_u16(u16::try_from(bytes.len()).expect("invariant: a part is shorter than 64 KiB"));
        out.extend_from_slice(bytes);
    };
    if let Some(reason) = &note.reason {
        put(PART_REASON, reason.as_bytes());
    }
    if note.urgent {
        put(PART_URGENT, &[]);
    }
    if note.soft {
        put(PART_SOFT, &[]);
    }
    if let Some(Targets { peers, zones }) = note.targets.as_deref() {
        if !peers.is_empty() {
            let peers: Vec<u8> = peers.iter().flat_map(|peer| peer.0.to_le_bytes()).collect();
            put(PART_PEERS, &peers);
        }
        if !zones.is_empty() {
            put(PART_ZONES, &join_names(zones));
        }
    }
    if note.group {
        put(PART_GROUP, &[]);
    }
    if note.priority == Priority::High {
        put(PART_PRIORITY, &[]);
    }
    if let Some(trace) = note.trace {
        put(PART_TRACE, &trace.to_bytes());
    }
    if let Some(region) = &note.region {
        put(PART_REGION, region.as_str().as_bytes());
    }
    match &note.regions {
        // A reader that skips the second part keeps the values in their region (W-10).
        Some(regions) if has_values => {
            put(PART_REGIONS, &[]);
            put(PART_VALUE_REGIONS, &join_names(regions));
        }
        Some(regions) => put(PART_REGIONS, &join_names(regions)),
        None => {}
    }
    if let Some(via) = &note.via {
        put(PART_VIA, &join_names(via));
    }
    if let Some((kind, bytes)) = note.intent.as_ref().map(IntentNote::to_part) {
        put(kind, &bytes);
    }
}

fn join_names(labels: &[Label]) -> Vec<u8> {
    let names: Vec<&[u8]> = labels.iter().map(|label| label.as_str().as_bytes()).collect();
    names.join(&SPACE)
}

/// Returns `true` if `text` is at most [`TARGETS_MAX`] valid names, separated by single spaces.
fn is_valid_name_list(text: &str) -> bool {
    let valid = |name: &str| !name.is_empty() && Label::new(name).is_ok();
    text.split(' ').count() <= TARGETS_MAX && text.split(' ').all(valid)
}

/// The encoded notes of a batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notes(Option<Arc<[u8]>>);

/// A decoded part of a note.
struct Part<'a> {
    run: usize,
    value: PartValue<'a>,
}

enum PartValue<'a> {
    Reason(&'a str),
    Urgent,
    Soft,
    Peers(&'a [[u8; 8]]),
    Zones(&'a str),
    HighPriority,
    Group,
    Trace(Trace),
    Region(&'a str),
    Regions(&'a str),
    Via(&'a str),
    Intent(IntentNote),
    /// A kind of part that was added in a later version.
    Unknown,
}

fn read_part<'a>(reader: &mut Reader<'a>) -> Result<Part<'a>, DropReason> {
    let (kind, run, len) = (reader.u8()?, reader.u16()?, reader.u16()?);
    let bytes = reader.take(len.into())?;
    let value = match kind {
        PART_REASON => {
            let is_valid = (1..=REASON_BYTES_MAX).contains(&bytes.len());
            let text = str::from_utf8(bytes).ok().filter(|_| is_valid);
            PartValue::Reason(text.ok_or(DropReason::BadBatch)?)
        }
        PART_URGENT => PartValue::Urgent,
        PART_SOFT => PartValue::Soft,
        PART_PEERS => {
            let (peers, rest) = bytes.as_chunks::<8>();
            let is_valid = rest.is_empty() && (1..=TARGETS_MAX).contains(&peers.len());
            PartValue::Peers(is_valid.then_some(peers).ok_or(DropReason::BadBatch)?)
        }
        PART_ZONES => {
            let text = str::from_utf8(bytes).ok().filter(|text| is_valid_name_list(text));
            PartValue::Zones(text.ok_or(DropReason::BadBatch)?)
        }
        PART_PRIORITY => PartValue::HighPriority,
        PART_GROUP => PartValue::Group,
        PART_REGION => {
            let text = str::from_utf8(bytes).ok();
            let valid = |text: &&str| !text.is_empty() && Label::new(text).is_ok();
            PartValue::Region(text.filter(valid).ok_or(DropReason::BadBatch)?)
        }
        PART_REGIONS | PART_VALUE_REGIONS => {
            let text = str::from_utf8(bytes)
                .ok()
                .filter(|text| text.is_empty() || is_valid_name_list(text));
            PartValue::Regions(text.ok_or(DropReason::BadBatch)?)
        }
        PART_VIA => {
            let text = str::from_utf8(bytes).ok().filter(|text| is_valid_name_list(text));
            PartValue::Via(text.ok_or(DropReason::BadBatch)?)
        }
        PART_TRACE => PartValue::Trace(Trace::read(bytes).ok_or(DropReason::BadBatch)?),
        PART_OPEN | PART_RESOLUTION | PART_ROUND => {
            PartValue::Intent(IntentNote::read(kind, bytes).ok_or(DropReason::BadBatch)?)
        }
        _ => PartValue::Unknown,
    };
    Ok(Part { run: run.into(), value })
}

impl Notes {
    pub(crate) const fn new(bytes: Arc<[u8]>) -> Self {
        Self(Some(bytes))
    }

    fn bytes(&self) -> &[u8] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Checks that every part is well formed, and that the run indices are in order and less than
    /// `runs` (W-11). Returns `None` otherwise.
    pub(crate) fn validate(&self, runs: usize) -> Option<()> {
        let (mut reader, mut min_run) = (Reader::new(self.bytes()), 0);
        while !reader.is_empty() {
            let run = read_part(&mut reader).ok()?.run;
            (min_run..runs).contains(&run).then_some(())?;
            min_run = run;
        }
        Some(())
    }

    /// Returns `true` if any run is urgent.
    pub(crate) fn is_urgent(&self) -> bool {
        let mut reader = Reader::new(self.bytes());
        while let Ok(part) = read_part(&mut reader) {
            if matches!(part.value, PartValue::Urgent) {
                return true;
            }
        }
        false
    }

    /// Returns a cursor that decodes the note of each run in turn.
    pub(crate) fn iter(&self) -> NoteCursor<'_> {
        NoteCursor(Reader::new(self.bytes()))
    }
}

/// See [`Notes::iter`].
pub(crate) struct NoteCursor<'a>(Reader<'a>);

impl NoteCursor<'_> {
    /// Returns the note of a run, if it has one. Must be called in ascending order of runs.
    pub(crate) fn note_for(&mut self, run: usize) -> Option<Note> {
        let mut note = None;
        loop {
            let mut lookahead = self.0.clone();
            let Some(part) = read_part(&mut lookahead).ok().filter(|part| part.run == run) else {
                return note;
            };
            self.0 = lookahead;
            if matches!(part.value, PartValue::Unknown) {
                continue;
            }
            let note = note.get_or_insert_with(Note::default);
            let targets = |note: &mut Note| note.targets.take().map(Arc::unwrap_or_clone);
            match part.value {
                PartValue::Reason(reason) => note.reason = Some(reason.into()),
                PartValue::Urgent => note.urgent = true,
                PartValue::Soft => note.soft = true,
                PartValue::Peers(peers) => {
                    let peers = peers.iter().map(|peer| PeerId(u64::from_le_bytes(*peer)));
                    let existing = targets(note).unwrap_or_default();
                    note.targets = Some(Arc::new(Targets { peers: peers.collect(), ..existing }));
                }
                PartValue::Zones(zones) => {
                    let zones = zones.split(' ').filter_map(|zone| Label::new(zone).ok());
                    let existing = targets(note).unwrap_or_default();
                    note.targets = Some(Arc::new(Targets { zones: zones.collect(), ..existing }));
                }
                PartValue::HighPriority => note.priority = Priority::High,
                PartValue::Group => note.group = true,
                PartValue::Trace(trace) => note.trace = Some(trace),
                PartValue::Region(region) => note.region = Label::new(region).ok(),
                PartValue::Regions(regions) => {
                    let regions =
                        regions.split_whitespace().filter_map(|name| Label::new(name).ok());
                    note.regions = Some(regions.collect());
                }
                PartValue::Via(via) => {
                    let via = via.split(' ').filter_map(|name| Label::new(name).ok());
                    note.via = Some(via.collect());
                }
                PartValue::Intent(intent) => note.intent = Some(intent),
                PartValue::Unknown => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Boot, Origin, Seq};
    use crate::wire::intent::{Resolution, Round};

    fn parts(parts: &[(u8, u16, &[u8])]) -> Notes {
        let mut out = Vec::new();
        for (kind, run, bytes) in parts {
            out.put_u8(*kind);
            out.put_u16(*run);
            out.put_u16(bytes.len().try_into().unwrap());
            out.extend_from_slice(bytes);
        }
        Notes::new(out.into())
    }

    #[test]
    fn w10_unknown_parts_are_skipped() {
        let notes = parts(&[(1, 0, b"a"), (99, 1, b"?"), (2, 1, b""), (99, 2, b""), (6, 3, b"")]);
        assert_eq!(notes.validate(4), Some(()));
        assert!(notes.is_urgent());
        let mut cursor = notes.iter();
        let reason = Some(Note { reason: Some("a".into()), ..Note::default() });
        assert_eq!(cursor.note_for(0), reason);
        assert_eq!(cursor.note_for(1), Some(Note { urgent: true, ..Note::default() }));
        assert_eq!(cursor.note_for(2), None);
        assert_eq!(cursor.note_for(3), Some(Note { group: true, ..Note::default() }));
    }

    #[test]
    fn w10_regions_of_values_are_empty_for_readers_that_skip_part_12() {
        let regions = Some(["eu", "us"].map(|name| Label::new(name).unwrap()).into());
        let note = Note { regions, ..Note::default() };
        let encode = |has_values| {
            let mut out = Vec::new();
            put_note((0, has_values), &note, &mut out);
            Notes::new(out.into())
        };
        let (values, keys) = (encode(true), encode(false));
        assert_eq!(values.bytes(), parts(&[(10, 0, b""), (12, 0, b"eu us")]).bytes());
        assert_eq!(keys.bytes(), parts(&[(10, 0, b"eu us")]).bytes());
        assert_eq!(values.iter().note_for(0), Some(note));
    }

    #[test]
    fn w36_intent_notes_have_their_documented_bytes() {
        let numbers = |all: &[u64]| Vec::from_iter(all.iter().flat_map(|it| it.to_le_bytes()));
        let resolution = Resolution { oldest_open: Seq(3), ranges: vec![Seq(5)..=Seq(8)] };
        let writer = Origin { peer: PeerId(1), boot: Boot(2) };
        let round = Round { writer, intent: Seq(3), index: 6 };
        for (intent, kind, bytes) in [
            (IntentNote::Open, 13, Vec::new()),
            (IntentNote::Resolution(resolution.into()), 14, numbers(&[3, 5, 8])),
            (IntentNote::Round(round.into()), 15, [numbers(&[1, 2, 3]), vec![6]].concat()),
        ] {
            assert_eq!(intent.part_bytes(), bytes.len());
            let note = Note { intent: Some(intent), ..Note::default() };
            let mut encoded = Vec::new();
            put_note((0, false), &note, &mut encoded);
            let expected = parts(&[(kind, 0, &bytes)]);
            assert_eq!(encoded, expected.bytes());
            assert_eq!(note.is_pending(), kind != 15);
            assert_eq!(expected.iter().note_for(0), Some(note));
        }
    }

    #[test]
    fn w11_invalid_notes_are_rejected() {
        let long = [b'a'; REASON_BYTES_MAX + 1];
        for (bad, case) in [
            (parts(&[(1, 0, b"")]), "empty reason"),
            (parts(&[(1, 0, &long)]), "reason too long"),
            (parts(&[(1, 0, b"\xff")]), "reason is not UTF-8"),
            (parts(&[(4, 0, b"")]), "empty peer list"),
            (parts(&[(4, 0, b"1234567")]), "truncated peer ID"),
            (parts(&[(4, 0, &[1; 8 * (TARGETS_MAX + 1)])]), "too many peers"),
            (parts(&[(5, 0, b"")]), "empty zone list"),
            (parts(&[(5, 0, b"a  b")]), "empty zone name"),
            (parts(&[(5, 0, "a ".repeat(TARGETS_MAX).as_bytes())]), "too many zones"),
            (parts(&[(8, 0, &[0; 24])]), "truncated trace context"),
            (parts(&[(9, 0, b"a b")]), "invalid region name"),
            (parts(&[(10, 0, b"a  b")]), "empty region name"),
            (parts(&[(11, 0, b"")]), "empty transit region list"),
            (parts(&[(10, 0, "a ".repeat(TARGETS_MAX).as_bytes())]), "too many regions"),
            (parts(&[(13, 0, b"x")]), "intent with content"),
            (parts(&[(14, 0, &[0; 16])]), "half of a resolved range"),
            (parts(&[(14, 0, &[[1; 8], [2; 8], [1; 8]].concat())]), "reversed resolved range"),
            (parts(&[(14, 0, &[1; 8 + 16 * 33])]), "too many resolved ranges"),
            (parts(&[(15, 0, &[0; 24])]), "truncated round"),
            (parts(&[(2, 1, b"")]), "run index out of range"),
            (parts(&[(2, 1, b""), (2, 0, b"")]), "not in order"),
            (Notes::new([1, 0, 0, 9, 0].as_slice().into()), "truncated part"),
        ] {
            let runs = if case == "not in order" { 2 } else { 1 };
            assert_eq!(bad.validate(runs), None, "{case}");
        }
    }
}
