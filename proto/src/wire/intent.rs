//! The notes of write intents, with which other peers cover a writer that dies (W-36).

use std::ops::RangeInclusive;

use crate::id::{Boot, Origin, PeerId, Seq};
use crate::wire::bytes::{Reader, Write};

/// The most ranges in one [`Resolution`], which then fits in the smallest packet.
pub const RESOLVED_RANGES_MAX: usize = 32;

pub(super) const PART_OPEN: u8 = 13;
pub(super) const PART_RESOLUTION: u8 = 14;
pub(super) const PART_ROUND: u8 = 15;

/// The part that a run of records plays in the life of an intent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntentNote {
    /// The records are intents: their origin is about to change what they name.
    Open,
    /// The record only carries the news that earlier intents have ended.
    Resolution(Box<Resolution>),
    /// The records are invalidations, published in place of a writer that has stopped.
    Round(Box<Round>),
}

/// The intents of the same stream that have ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolution {
    /// Every intent below this number has ended.
    pub oldest_open: Seq,
    /// So have those in these ranges, of which there are at most [`RESOLVED_RANGES_MAX`].
    pub ranges: Vec<RangeInclusive<Seq>>,
}

/// One of the invalidations that the survivors publish for an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Round {
    /// The stream of the intent.
    pub writer: Origin,
    /// The intent's number, or 0 for all of the writer's intents in the namespace.
    pub intent: Seq,
    /// The position of the round in the schedule, from 0.
    pub index: u8,
}

impl IntentNote {
    /// Returns the kind and the content of the note's part.
    pub(super) fn to_part(&self) -> (u8, Vec<u8>) {
        let mut bytes = Vec::new();
        let kind = match self {
            Self::Open => PART_OPEN,
            Self::Resolution(resolution) => {
                bytes.put_u64(resolution.oldest_open.0);
                for range in &resolution.ranges {
                    bytes.put_u64(range.start().0);
                    bytes.put_u64(range.end().0);
                }
                PART_RESOLUTION
            }
            Self::Round(round) => {
                bytes.put_u64(round.writer.peer.0);
                bytes.put_u64(round.writer.boot.0);
                bytes.put_u64(round.intent.0);
                bytes.put_u8(round.index);
                PART_ROUND
            }
        };
        (kind, bytes)
    }

    /// Returns the size of that content.
    pub(super) const fn part_bytes(&self) -> usize {
        const NUMBER: usize = size_of::<u64>();
        match self {
            Self::Open => 0,
            Self::Resolution(resolution) => NUMBER + 2 * NUMBER * resolution.ranges.len(),
            Self::Round(_) => 3 * NUMBER + 1,
        }
    }

    /// Parses a part of one of the three kinds. Returns `None` if it is malformed.
    pub(super) fn read(kind: u8, bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let note = match kind {
            PART_RESOLUTION => {
                let oldest_open = Seq(reader.u64().ok()?);
                let mut ranges = Vec::new();
                while !reader.is_empty() && ranges.len() < RESOLVED_RANGES_MAX {
                    let range = Seq(reader.u64().ok()?)..=Seq(reader.u64().ok()?);
                    ranges.push(Some(range).filter(|range| !range.is_empty())?);
                }
                Self::Resolution(Box::new(Resolution { oldest_open, ranges }))
            }
            PART_ROUND => {
                let peer = PeerId(reader.u64().ok()?);
                let writer = Origin { peer, boot: Boot(reader.u64().ok()?) };
                let intent = Seq(reader.u64().ok()?);
                Self::Round(Box::new(Round { writer, intent, index: reader.u8().ok()? }))
            }
            _ => Self::Open,
        };
        reader.is_empty().then_some(note)
    }
}
