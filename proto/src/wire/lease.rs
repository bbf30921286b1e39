//! Encoding of lease records: a lease's remaining lifetime and its name.
//!
//! The record's text is readable by watchers, for example `30000 login:42`.

use std::str;

use crate::limits::TAG_BYTES_MAX;

/// A grant, renewal or revocation of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRecord<'a> {
    /// The lifetime in milliseconds from the record's arrival. 0 revokes the lease.
    pub lifetime_ms: u32,
    /// The lease's name, 1 to [`TAG_BYTES_MAX`] bytes.
    pub name: &'a [u8],
}

impl<'a> LeaseRecord<'a> {
    /// Decodes a record's text. Returns `None` if it is malformed.
    #[must_use]
    pub fn read(text: &'a [u8]) -> Option<Self> {
        let space = text.iter().position(|&byte| byte == b' ')?;
        let (digits, name) = (&text[..space], &text[space + 1..]);
        let is_valid =
            digits.iter().all(u8::is_ascii_digit) && (1..=TAG_BYTES_MAX).contains(&name.len());
        let lifetime_ms = str::from_utf8(digits).ok().filter(|_| is_valid)?.parse().ok()?;
        Some(Self { lifetime_ms, name })
    }

    /// Encodes the record's text.
    #[must_use]
    pub fn text(&self) -> Vec<u8> {
        let mut text = format!("{} ", self.lifetime_ms).into_bytes();
        text.extend_from_slice(self.name);
        text
    }

    /// Returns `true` if the text only grants or renews a lease. Missing such a record can cause
    /// extra misses, but never a stale read.
    #[must_use]
    pub fn only_keeps(text: &[u8]) -> bool {
        LeaseRecord::read(text).is_some_and(|lease| lease.lifetime_ms > 0)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn w10_lease_encodes_as_lifetime_space_name() {
        let lease = LeaseRecord { lifetime_ms: 30_000, name: b"login: 42" };
        assert_eq!(lease.text(), b"30000 login: 42");
        assert_eq!(LeaseRecord::read(b"30000 login: 42"), Some(lease));
        let long = [b"1 ", &[b'x'; TAG_BYTES_MAX + 1][..]].concat();
        let bad: [&[u8]; 8] = [b"", b" a", b"1", b"1 ", b"+1 a", b"-1 a", b"4294967296 a", &long];
        for text in bad {
            assert_eq!(LeaseRecord::read(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn decoded_lease_round_trips(text in prop::collection::vec(any::<u8>(), 0..30)) {
            if let Some(lease) = LeaseRecord::read(&text) {
                let again = lease.text();
                prop_assert_eq!(LeaseRecord::read(&again), Some(lease));
            }
        }
    }
}
