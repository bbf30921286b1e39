//! How a Redis key is stored as one value of a strong database. This is format version 1.
//!
//! | Bytes | Content |
//! | --- | --- |
//! | 1 | The format version |
//! | 1 | The [`Kind`] |
//! | 8 | The deadline in Unix milliseconds, or zero |
//! | The rest | A string, or the name and value of each [element](super::Elements) |
//!
//! Each name and value follows its length as a `u32`. Integers are big-endian.
//!
//! A key exists until the group deletes it. The deadline informs commands such as `PTTL`, and voters
//! that have loaded their state (`strong/src/state/deadline.rs`).

use weft::strong::raw::Expiry;

use super::Keyspace;
use super::layout::{Kind, Metadata};
use super::record::{NEVER, Record};

const VERSION: u8 = 1;

/// A stored value is not in this format.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl Kind {
    /// Returns the type of the key that a stored value holds.
    pub(crate) fn of_image(image: &[u8]) -> Option<Self> {
        split(image).map(|(metadata, _)| metadata.kind)
    }
}

impl Keyspace {
    /// Adds a key from its stored value, without reporting a change.
    pub(crate) fn import(&mut self, key: &[u8], image: &[u8]) -> Result<(), Malformed> {
        let (stored, mut content) = split(image).ok_or(Malformed)?;
        let (expires_at, deadline) = self.imported_expiry(stored.expires_at);
        let metadata = Metadata { expires_at, ..stored };
        let (id, database) = (self.rng.u64(..), &mut self.databases[self.selected]);
        let Some(body) = database.body(stored.kind, id) else {
            database.insert(Record::owned(key, content, metadata, deadline), self.now);
            return Ok(());
        };
        let elements = body.contents.collection.elements_mut();
        while !content.is_empty() {
            let name = take_field(&mut content);
            let (name, value) = name.zip(take_field(&mut content)).ok_or(Malformed)?;
            elements.apply(name, Some(value));
        }
        elements.log_mut().drain(|_, _| {});
        database.insert(Record::owned(key, &id.to_be_bytes(), metadata, deadline), self.now);
        database.settle(id);
        Ok(())
    }

    /// Returns the value to store for a key, if it exists. `imported` is its previous value.
    pub(crate) fn export(&self, key: &[u8], imported: Option<&[u8]>) -> Option<(Vec<u8>, Expiry)> {
        let record = self.live(key)?;
        let Metadata { kind, expires_at, .. } = record.metadata();
        let previous = imported.and_then(split).and_then(|(metadata, _)| metadata.expires_at);
        let (expires_at, expiry) = match expires_at {
            None => (None, Expiry::Never),
            _ if self.imported_expiry(previous) == (expires_at, record.deadline) => {
                (previous, Expiry::Keep)
            }
            Some(at) => (expires_at, Expiry::AfterMs(at.abs_diff(self.unix_ms))),
        };
        let mut image = vec![VERSION, kind as u8];
        image.extend(expires_at.unwrap_or(0).to_be_bytes());
        let Some(collection) = self.collection_of(record) else {
            image.extend_from_slice(record.value());
            return Some((image, expiry));
        };
        collection.elements().for_each_element(&mut |name, value| {
            for field in [name, value] {
                let len = u32::try_from(field.len()).expect("invariant: commands limit elements");
                image.extend(len.to_be_bytes());
                image.extend_from_slice(field);
            }
        });
        Some((image, expiry))
    }

    /// Returns the Unix and monotonic deadlines of an imported key.
    ///
    /// Both are in the future, whatever this host's clock says. The second is a millisecond later
    /// than a command would make it, so that `export` recognises a TTL that no command has set.
    fn imported_expiry(&self, stored: Option<i64>) -> (Option<i64>, u64) {
        let expires_at = stored.map(|at| at.max(self.unix_ms.saturating_add(1)));
        (expires_at, expires_at.map_or(NEVER, |_| self.deadline_of(expires_at) + 1))
    }
}

/// Returns the deadline in a stored value, if it has one.
pub(crate) fn image_deadline(image: &[u8]) -> Option<i64> {
    split(image)?.0.expires_at
}

/// Replaces the deadline in a stored value that has one.
pub(crate) fn with_image_deadline(image: &[u8], unix_ms: i64) -> Vec<u8> {
    [&image[..2], &unix_ms.to_be_bytes(), &image[10..]].concat()
}

fn split(image: &[u8]) -> Option<(Metadata, &[u8])> {
    let [VERSION, kind, rest @ ..] = image else { return None };
    let (deadline, content) = rest.split_first_chunk()?;
    let expires_at = Some(i64::from_be_bytes(*deadline)).filter(|&at| at != 0);
    Some((Metadata::key(Kind::from_byte(*kind)?, expires_at), content))
}

fn take_field<'a>(content: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = u32::from_be_bytes(*content.split_off(..size_of::<u32>())?.first_chunk()?);
    content.split_off(..usize::try_from(len).ok()?)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::keyspace::Ttl;

    fn keyspace_at(unix_ms: i64) -> Keyspace {
        let mut keyspace = Keyspace::new(1);
        keyspace.set_time(Duration::from_secs(7), unix_ms);
        keyspace
    }

    /// Returns the value of a string that expires at Unix time 5,000 ms.
    fn expiring() -> Vec<u8> {
        let mut writer = keyspace_at(1_000);
        writer.set_string(b"k", b"v", Ttl::At(5_000));
        let (image, expiry) = writer.export(b"k", None).expect("the key exists");
        assert_eq!(expiry, Expiry::AfterMs(4_000));
        image
    }

    #[test]
    fn fast_clock_neither_expires_a_key_nor_changes_its_ttl() {
        let (image, mut keyspace) = (expiring(), keyspace_at(9_000));
        keyspace.import(b"k", &image).unwrap();
        assert_eq!(keyspace.expires_at(b"k"), Some(9_001));
        keyspace.set_string(b"k", b"v", Ttl::Keep);
        assert_eq!(keyspace.export(b"k", Some(&image)), Some((image, Expiry::Keep)));
    }

    #[test]
    fn setting_the_same_deadline_restarts_the_ttl() {
        let (image, mut keyspace) = (expiring(), keyspace_at(2_000));
        keyspace.import(b"k", &image).unwrap();
        keyspace.set_expiry(b"k", Some(5_000));
        assert_eq!(keyspace.export(b"k", Some(&image)), Some((image, Expiry::AfterMs(3_000))));
    }

    #[test]
    fn malformed_values_are_refused() {
        let header = |version: u8, kind: u8| [&[version, kind][..], &[0; 8]].concat();
        for image in [
            b"text".to_vec(),
            header(2, 0),
            header(1, 9),
            [header(1, 1), vec![0, 0, 0, 1, b'f']].concat(),
        ] {
            assert_eq!(keyspace_at(0).import(b"k", &image), Err(Malformed));
        }
    }
}
