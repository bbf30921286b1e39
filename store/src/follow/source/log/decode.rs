//! Parses the stream of `pgoutput`, in version 2 of its protocol, and snapshots.

use std::str::FromStr;

use bytes::Buf as _;

#[derive(Debug, PartialEq)]
pub(super) enum Record<'a> {
    /// The content may be truncated.
    Message {
        transaction: u32,
        prefix: &'a str,
        content: &'a [u8],
    },
    Commit(u32),
    Abort(u32),
    Keepalive {
        wants_reply: bool,
    },
    Other,
}

#[derive(Default)]
pub(super) struct Decoder {
    /// The transaction to which the next messages belong.
    transaction: u32,
    /// Whether that transaction is too large for the server's memory, and is sent before its end.
    is_streamed: bool,
}

impl Decoder {
    /// Returns a position that the server has reached in its log, and the record.
    pub(super) fn decode<'a>(&mut self, mut data: &'a [u8]) -> Option<(u64, Record<'a>)> {
        let (kind, position) = (data.try_get_u8().ok()?, data.try_get_u64().ok()?);
        // A clock precedes the rest, and in a record another position.
        let record = match kind {
            b'k' => Record::Keepalive { wants_reply: *data.get(8)? != 0 },
            b'w' => self.record(data.get(16..)?)?,
            _ => return None,
        };
        Some((position, record))
    }

    fn record<'a>(&mut self, mut data: &'a [u8]) -> Option<Record<'a>> {
        let number = |data: &[u8], at| data.get(at..)?.try_get_u32().ok();
        match data.try_get_u8().ok()? {
            b'B' => (self.transaction, self.is_streamed) = (number(data, 16)?, false),
            b'S' => (self.transaction, self.is_streamed) = (number(data, 0)?, true),
            b'E' => self.is_streamed = false,
            b'C' => return Some(Record::Commit(self.transaction)),
            b'c' => return Some(Record::Commit(number(data, 0)?)),
            // The changes of an aborted subtransaction stay, which only invalidates more.
            b'A' if number(data, 0)? == number(data, 4)? => {
                return Some(Record::Abort(number(data, 0)?));
            }
            b'M' => return self.message(data.get(if self.is_streamed { 4 } else { 0 }..)?),
            _ => {}
        }
        Some(Record::Other)
    }

    fn message<'a>(&self, data: &'a [u8]) -> Option<Record<'a>> {
        // The flags and a position precede the prefix, and a length follows it.
        let (is_transactional, rest) = (*data.first()? & 1 != 0, data.get(9..)?);
        let mut parts = rest.splitn(2, |byte| *byte == 0);
        let prefix = parts.next().and_then(|it| str::from_utf8(it).ok());
        Some(match (prefix, parts.next().and_then(|it| it.get(4..))) {
            (Some(prefix), Some(content)) if is_transactional => {
                Record::Message { transaction: self.transaction, prefix, content }
            }
            _ => Record::Other,
        })
    }
}

/// The result of `pg_current_snapshot`, with the 32-bit transaction IDs of the stream.
pub(super) struct Snapshot {
    /// This transaction and all later ones have not ended.
    end: u32,
    running: Vec<u32>,
}

impl Snapshot {
    pub(super) fn sees(&self, transaction: u32) -> bool {
        transaction.wrapping_sub(self.end).cast_signed() < 0 && !self.running.contains(&transaction)
    }
}

impl FromStr for Snapshot {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let short = |id: &str| u32::try_from(id.parse::<u64>().ok()? % (1 << 32)).ok();
        let (end, running) = text.split_once(':').and_then(|it| it.1.split_once(':')).ok_or(())?;
        let running = running.split_terminator(',').map(short).collect::<Option<_>>();
        Ok(Self { end: short(end).ok_or(())?, running: running.ok_or(())? })
    }
}

/// Fuzz target: parses lines as records and as snapshots.
pub(in crate::follow::source) fn fuzz(bytes: &[u8]) {
    let mut decoder = Decoder::default();
    for line in bytes.split(|byte| *byte == b'\n') {
        let _ = (decoder.decode(line), decoder.record(line));
        if let Ok(snapshot) = String::from_utf8_lossy(line).parse::<Snapshot>() {
            assert!(!snapshot.sees(snapshot.end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_compares_transactions_across_the_wraparound() {
        let snapshot: Snapshot = "4294967290:4294967300:4294967290,4294967299".parse().unwrap();
        let ids = [u32::MAX - 6, u32::MAX - 5, u32::MAX, 3, 4, 5];
        assert_eq!(ids.map(|id| snapshot.sees(id)), [true, false, true, false, false, false]);
        assert!("7:7:".parse::<Snapshot>().unwrap().sees(6));
    }
}
