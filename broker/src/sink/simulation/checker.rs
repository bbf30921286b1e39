//! The invariant checker. It sees only the records, the target's operations and the alerts.

use std::collections::BTreeSet;
use std::time::Duration;

pub(super) const PEERS: usize = 3;
pub(super) const PREFIX: &str = "p:";

/// The number of records that a watch has read from each peer's stream.
pub(super) type Position = [usize; PEERS];
/// A stream and an index in it.
pub(super) type RecordId = (usize, usize);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    Key(String),
    Prefix(String),
    /// A record whose keys are unknown, such as a tag.
    Unknown,
    /// A record of another namespace.
    Foreign,
}

#[derive(Debug)]
struct Record {
    subject: Subject,
    /// The first and the last time at which the target dealt with the record.
    applied: Option<(Duration, Duration)>,
    /// Whether it was refused or reported as a gap, or needs no delivery.
    is_excused: bool,
}

#[derive(Debug, Default)]
pub(super) struct Checker {
    streams: [Vec<Record>; PEERS],
    /// The time that must separate the first and the last deletion of a record.
    second_delete: Duration,
    appended: BTreeSet<RecordId>,
}

impl Checker {
    pub(super) fn new(second_delete: Option<Duration>) -> Self {
        Self { second_delete: second_delete.unwrap_or_default(), ..Self::default() }
    }

    pub(super) fn published(&mut self, stream: usize, subject: Subject) {
        let is_excused = subject == Subject::Foreign;
        self.streams[stream].push(Record { subject, applied: None, is_excused });
    }

    pub(super) fn heads(&self) -> Position {
        self.streams.each_ref().map(Vec::len)
    }

    /// Notes that the target deleted `name`, or refused to.
    pub(super) fn deleted(
        &mut self,
        now: Duration,
        name: &[u8],
        is_prefix: bool,
        is_refused: bool,
    ) -> Result<(), String> {
        let name = String::from_utf8_lossy(name);
        let name = name.strip_prefix(PREFIX).ok_or("a deletion left the sink's prefix")?;
        let mut was_requested = is_prefix && name.is_empty();
        for record in self.streams.iter_mut().flatten() {
            let (is_exact, is_within) = match &record.subject {
                Subject::Key(key) => (!is_prefix && key == name, key.starts_with(name)),
                Subject::Prefix(prefix) => (is_prefix && prefix == name, prefix.starts_with(name)),
                Subject::Unknown | Subject::Foreign => (false, name.is_empty()),
            };
            was_requested |= is_exact;
            if is_refused {
                record.is_excused |= is_exact;
            } else if is_exact || (is_prefix && is_within) {
                record.applied.get_or_insert((now, now)).1 = now;
            }
        }
        if was_requested { Ok(()) } else { Err(format!("{name} was never invalidated")) }
    }

    /// Notes that the target appended the event of a record, or a gap event that names it.
    pub(super) fn appended(&mut self, now: Duration, id: RecordId) -> Result<(), String> {
        let (stream, index) = id;
        let is_skipped = |earlier: &usize| {
            !self.streams[stream][*earlier].is_excused
                && !self.appended.contains(&(stream, *earlier))
        };
        if let Some(earlier) = (0..index).find(is_skipped) {
            return Err(format!("record {id:?} was appended before record {earlier}"));
        }
        self.appended.insert(id);
        self.streams[stream][index].applied = Some((now, now));
        Ok(())
    }

    pub(super) fn alerted(&mut self, (stream, index): RecordId) {
        self.streams[stream][index].is_excused = true;
    }

    /// Checks that every record before `position` is settled.
    pub(super) fn check_covered(&self, position: Position) -> Result<(), String> {
        for (stream, records) in self.streams.iter().enumerate() {
            for (index, record) in records[..position[stream]].iter().enumerate() {
                let is_complete = |(first, last)| last >= first + self.second_delete;
                if !record.is_excused && !record.applied.is_some_and(is_complete) {
                    return Err(format!("undelivered record {stream}/{index}: {record:?}"));
                }
            }
        }
        Ok(())
    }
}
