//! The key requests section: namespaces whose records should carry their keys (W-33).

use super::{Kind, Section, put};
use crate::error::DropReason;
use crate::id::Namespace;
use crate::wire::bytes::{Reader, Write};

/// Namespaces, each with the seconds that its request has left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRequestList(pub(crate) Vec<(Namespace, u16)>);

impl KeyRequestList {
    /// This many entries with the longest names fit in the smallest packet.
    pub(crate) const ENTRIES_MAX: usize = 6;

    pub(crate) fn put(entries: &[(Namespace, u16)], out: &mut Vec<u8>) {
        debug_assert!(entries.len() <= Self::ENTRIES_MAX, "the caller must limit the entries");
        put(out, Kind::KeyRequests, 0, 0, |out| {
            for (name, seconds) in entries {
                out.put_u16(*seconds);
                out.put_u8(u8::try_from(name.as_str().len()).expect("invariant: names are short"));
                out.extend_from_slice(name.as_str().as_bytes());
            }
        });
    }

    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let mut entries = Vec::new();
        while !reader.is_empty() {
            let (seconds, len) = (reader.u16()?, reader.u8()?);
            let name = str::from_utf8(reader.take(len.into())?).ok();
            let name = name.and_then(|name| Namespace::new(name).ok());
            entries.push((name.ok_or(DropReason::BadSection)?, seconds));
        }
        Ok(Self(entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::section;

    fn take(bytes: &[u8]) -> Result<KeyRequestList, DropReason> {
        KeyRequestList::take(&section::next(&mut Reader::new(bytes))?.unwrap())
    }

    #[test]
    fn w33_encoding_is_stable_and_names_are_checked() {
        let (entries, mut out) = (vec![(Namespace::new("pages").unwrap(), 7_199)], Vec::new());
        KeyRequestList::put(&entries, &mut out);
        assert_eq!(out, b"\x53\0\x08\0\0\0\0\0\x1f\x1c\x05pages");
        assert_eq!(take(&out), Ok(KeyRequestList(entries)));
        out[12] = b' ';
        assert_eq!(take(&out), Err(DropReason::BadSection));
    }
}
