//! The invariant checker. It sees only the records, the target's operations and the alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft::Cursor;
use weft::watch::{Applied, RecordKind};

pub(super) const PREFIX: &str = "p:";

/// A process's peer ID and generation.
pub(super) type Stream = (u64, u64);

#[derive(Debug)]
struct Record {
    record: Applied,
    /// The first and the last time at which the target dealt with the record.
    applied: Option<(Duration, Duration)>,
    /// Whether it was refused or reported as a gap.
    is_excused: bool,
    /// Whether the shared state has listed it as set aside, so that a cursor may pass it.
    is_set_aside: bool,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    streams: BTreeMap<Stream, Vec<Record>>,
    /// The time that must separate the first and the last deletion of a record.
    second_delete: Duration,
    /// The entries of the shared state that were passed to [`set_aside`](Self::set_aside).
    entries: BTreeSet<Vec<u8>>,
    /// Whether records that are set aside count as undelivered.
    pub(super) is_final: bool,
}

impl Checker {
    pub(super) fn new(second_delete: Option<Duration>) -> Self {
        Self { second_delete: second_delete.unwrap_or_default(), ..Self::default() }
    }

    pub(super) fn published(&mut self, record: Applied) {
        let stream = self.streams.entry((record.peer, record.boot)).or_default();
        stream.push(Record { record, applied: None, is_excused: false, is_set_aside: false });
    }

    /// Notes that the target deleted `name`, or refused to.
    pub(super) fn deleted(
        &mut self,
        now: Duration,
        name: &[u8],
        is_prefix: bool,
        is_refused: bool,
    ) -> Result<(), String> {
        let name =
            name.strip_prefix(PREFIX.as_bytes()).ok_or("a deletion left the sink's prefix")?;
        let mut was_requested = is_prefix && name.is_empty();
        for Record { record, applied, is_excused, .. } in self.streams.values_mut().flatten() {
            let (is_exact, is_within) = match (record.kind, &record.key) {
                (RecordKind::Key, Some(key)) => (!is_prefix && key == name, key.starts_with(name)),
                (RecordKind::Prefix, Some(key)) => {
                    (is_prefix && key == name, key.starts_with(name))
                }
                _ => (false, name.is_empty()),
            };
            was_requested |= is_exact;
            if is_refused {
                *is_excused |= is_exact;
            } else if is_exact || (is_prefix && is_within) {
                applied.get_or_insert((now, now)).1 = now;
            }
        }
        if was_requested {
            Ok(())
        } else {
            Err(format!("{} was never invalidated", name.escape_ascii()))
        }
    }

    /// Notes that the target appended the event with this ID.
    pub(super) fn appended(&mut self, now: Duration, id: &str) -> Result<(), String> {
        let has_id = |Record { record, .. }: &Record| {
            format!("{:016x}-{}-{}", record.peer, record.boot, record.seq) == id
        };
        for records in self.streams.values_mut() {
            let Some(index) = records.iter().position(has_id) else { continue };
            if let Some(earlier) =
                records[..index].iter().find(|it| !it.is_excused && it.applied.is_none())
            {
                return Err(format!("record {id} was appended before {earlier:?}"));
            }
            records[index].applied = Some((now, now));
            return Ok(());
        }
        Err(format!("record {id} was never published"))
    }

    /// Notes an entry of the shared state that lists an item. It stands only for the records that
    /// were published before it appeared.
    pub(super) fn set_aside(&mut self, entry: &[u8], value: &[u8]) {
        if !self.entries.insert(entry.to_vec()) {
            return;
        }
        let saved: serde_json::Value = serde_json::from_slice(&value["1 ".len()..]).unwrap();
        for Record { record, is_set_aside, .. } in self.streams.values_mut().flatten() {
            let listed = saved["item"][record.kind.label()].as_str().map(str::as_bytes);
            *is_set_aside |= saved["item"]["prefix"] == ""
                || (listed.is_some() && listed == record.key.as_deref());
        }
    }

    /// Excuses the records so far that an alert with this text tells an operator about.
    pub(super) fn alerted(&mut self, text: &str) {
        let lacked = text.strip_prefix("this peer's log lacks records ").and_then(|range| {
            let [from, _, to, _, origin] = Vec::from_iter(range.split(' '))[..] else {
                return None;
            };
            Some((from.parse::<u64>().ok()?..=to.parse().ok()?, origin))
        });
        for Record { record, is_excused, .. } in self.streams.values_mut().flatten() {
            *is_excused |= match &lacked {
                Some((seqs, origin)) => {
                    let is_origin = [record.origin.clone(), format!("{:016x}", record.peer)];
                    seqs.contains(&record.seq) && is_origin.iter().any(|it| it == origin)
                }
                None if text.starts_with("this peer ") || text.contains("new server") => true,
                None => {
                    text == format!("a {} invalidation cannot be forwarded", record.kind.label())
                }
            };
        }
    }

    /// Checks that every record before `cursor` is settled.
    pub(super) fn check_covered(&self, cursor: &str) -> Result<(), String> {
        self.check_settled(|stream| position(cursor, stream))
    }

    /// Checks that the records of each stream are settled up to its `end`.
    pub(super) fn check_settled(&self, end: impl Fn(Stream) -> u64) -> Result<(), String> {
        let is_complete = |(first, last)| last >= first + self.second_delete;
        for (&stream, records) in &self.streams {
            let position = end(stream);
            let covered = records.iter().take_while(|it| it.record.seq <= position);
            let mut covered = covered.filter(|it| self.is_final || !it.is_set_aside);
            if let Some(lost) =
                covered.find(|it| !it.is_excused && !it.applied.is_some_and(is_complete))
            {
                return Err(format!("undelivered record: {lost:?}"));
            }
        }
        Ok(())
    }

    /// Returns whether `cursor` follows every record of the `live` streams.
    pub(super) fn is_at_head(&self, cursor: &str, live: &[Stream]) -> bool {
        let mut streams = self.streams.iter().filter(|(stream, _)| live.contains(stream));
        streams.all(|(&stream, records)| {
            records.iter().all(|it| it.record.seq <= position(cursor, stream))
        })
    }
}

/// Returns the last sequence number of `stream` that the text of a cursor covers.
fn position(cursor: &str, (peer, boot): Stream) -> u64 {
    let start = Cursor::default().with(peer, boot, 0).to_string();
    let id = &start["0-".len()..start.len() - 1];
    let seq = cursor.split('-').find_map(|part| part.strip_prefix(id));
    seq.map_or(0, |seq| u64::from_str_radix(seq, 16).unwrap())
}
