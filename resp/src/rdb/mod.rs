//! Redis' serialisation of values, for `DUMP`, `RESTORE` and `redis-cli --rdb`.
//!
//! Values are written as Redis 7.0 reads them. The formats of Redis 2.6 to 8.8 can be read, except
//! for modules, arrays, hash fields with a TTL and the idempotency records of streams.

mod compact;
mod input;
mod load;
mod output;
mod stream;
#[cfg(test)]
mod tests;

use crc::{CRC_64_REDIS, Crc, Digest, Table};

pub(crate) use self::input::Invalid;
pub(crate) use self::load::{Loaded, feature_of};
use self::output::{put_length, put_string};
use crate::keyspace::{AnyCollection, Value};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);
const VERSION: u16 = 10;

/// An RDB file that is written piece by piece.
pub(crate) struct File {
    unsent: Vec<u8>,
    checksum: Digest<'static, u64, Table<16>>,
    db: Option<usize>,
}

impl File {
    const EXPIRES_AT: u8 = 0xfc;
    const SELECT: u8 = 0xfe;
    const END: u8 = 0xff;

    pub(crate) fn new() -> Self {
        Self { unsent: format!("REDIS{VERSION:04}").into(), checksum: CRC.digest(), db: None }
    }

    pub(crate) fn add(&mut self, db: usize, key: &[u8], value: Value<'_>, expires_at: Option<i64>) {
        if self.db.replace(db) != Some(db) {
            self.unsent.push(Self::SELECT);
            put_length(&mut self.unsent, db as u64);
        }
        if let Some(at) = expires_at {
            self.unsent.push(Self::EXPIRES_AT);
            self.unsent.extend(at.to_le_bytes());
        }
        self.unsent.push(encoding_of(value));
        put_string(&mut self.unsent, key);
        put_value(&mut self.unsent, value);
    }

    /// Returns the next bytes of the file.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.checksum.update(&self.unsent);
        std::mem::take(&mut self.unsent)
    }

    /// Returns the last bytes of the file.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.unsent.push(Self::END);
        [self.take(), self.checksum.finalize().to_le_bytes().into()].concat()
    }
}

/// Returns the payload of `DUMP`.
pub(crate) fn dump(value: Value<'_>) -> Vec<u8> {
    let mut payload = vec![encoding_of(value)];
    put_value(&mut payload, value);
    payload.extend(VERSION.to_le_bytes());
    payload.extend(CRC.checksum(&payload).to_le_bytes());
    payload
}

/// Reads the payload of `RESTORE`, if its value takes about `bytes_max` of memory or less.
///
/// The version is not checked, because the first byte identifies the encoding in all of them.
pub(crate) fn restore(payload: &[u8], bytes_max: usize) -> Result<Loaded, Invalid> {
    let (checked, checksum) = payload.split_last_chunk().ok_or(Invalid::Checksum)?;
    let (body, _version) = checked.split_last_chunk::<2>().ok_or(Invalid::Checksum)?;
    if CRC.checksum(checked).to_le_bytes() != *checksum {
        return Err(Invalid::Checksum);
    }
    load::value(body, bytes_max)
}

/// Reads a payload without its footer. What is accepted must survive a round trip.
pub(crate) fn fuzz(body: &[u8]) {
    let Ok(loaded) = load::value(body, 1 << 20) else { return };
    let payload = dump(loaded.as_value());
    let again = restore(&payload, usize::MAX).expect("a dump should be valid");
    assert_eq!(dump(again.as_value()), payload);
}

const fn encoding_of(value: Value<'_>) -> u8 {
    match value {
        Value::String(_) | Value::Collection(AnyCollection::LargeString(_)) => load::STRING,
        Value::Collection(AnyCollection::List(_)) => load::LIST,
        Value::Collection(AnyCollection::Set(_)) => load::SET,
        Value::Collection(AnyCollection::Hash(_)) => load::HASH,
        Value::Collection(AnyCollection::SortedSet(_)) => load::ZSET_2,
        Value::Collection(AnyCollection::Stream(_)) => stream::STREAM_2,
    }
}

fn put_value(out: &mut Vec<u8>, value: Value<'_>) {
    let collection = match value {
        Value::String(string) => return put_string(out, string),
        Value::Collection(AnyCollection::Stream(stream)) => return stream::put(out, stream),
        Value::Collection(collection) => collection,
    };
    if encoding_of(value) != load::STRING {
        put_length(out, collection.elements().len() as u64);
    }
    collection.elements().for_each_element(&mut |name, value| match collection {
        AnyCollection::Set(_) => put_string(out, name),
        AnyCollection::Hash(_) => [name, value].into_iter().for_each(|it| put_string(out, it)),
        AnyCollection::SortedSet(_) => {
            put_string(out, name);
            out.extend(value.iter().rev());
        }
        _ => put_string(out, value),
    });
}
