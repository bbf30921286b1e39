//! Packet layout: a 40-byte cleartext header, followed by the encrypted or checksummed body.
//!
//! The body has a 16-byte prelude that identifies the sender, and then sections (see
//! [`super::section`]). Header and prelude are multiples of eight bytes, so sections are aligned in
//! the decrypted body.

use crate::error::DropReason;
use crate::id::{Boot, ClusterTag, Origin, PeerId};
use crate::wire::bytes::{Reader, Write};

/// A random ID that a process chooses at startup to identify itself on the wire.
pub(crate) type SenderId = [u8; 16];

/// The first byte of every packet (W-1).
pub const MAGIC: u8 = 0x57;
/// The current wire version.
pub const VERSION: u8 = 2;
/// The oldest wire version that this code can read.
pub(crate) const OLDEST_VERSION: u8 = 2;
/// Length of the cleartext header, in bytes (W-1).
pub const HEADER_BYTES: usize = 40;
/// Length of the prelude at the start of the body, in bytes (W-4).
pub(crate) const PRELUDE_BYTES: usize = 16;
/// Where the header has the cluster tag (W-1).
const CLUSTER_OFFSET: usize = 8;

/// The cleartext packet header (W-1), which is authenticated as associated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The sender's wire version.
    pub version: u8,
    /// The oldest version that can read this packet (W-2).
    pub readable_by: u8,
    /// The cipher suite, or 0 if the body is unencrypted.
    pub suite: u8,
    /// The encryption key's ID, or 0 if the body is unencrypted.
    pub key_id: u32,
    /// The mesh this packet belongs to.
    pub cluster: ClusterTag,
    /// The sender's random ID, which identifies its nonce space.
    pub sender: SenderId,
    /// The sender's packet counter, which is never reused for different contents.
    pub counter: u64,
}

impl Header {
    /// Appends the header's bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(MAGIC);
        out.put_u8(self.version);
        out.put_u8(self.readable_by);
        out.put_u8(self.suite);
        out.put_u32(self.key_id);
        out.put_u64(self.cluster.0);
        out.extend_from_slice(&self.sender);
        out.put_u64(self.counter);
    }

    /// Decodes the header of a datagram, and returns it with the still-protected body.
    ///
    /// # Errors
    /// Returns [`DropReason::NotWeft`], [`DropReason::Truncated`], [`DropReason::FutureVersion`],
    /// [`DropReason::PastVersion`] or [`DropReason::ForeignCluster`], in this order (W-3).
    pub fn decode(
        datagram: &[u8],
        own_version: u8,
        cluster: ClusterTag,
    ) -> Result<(Self, &[u8]), DropReason> {
        let mut reader = Reader::new(datagram);
        if reader.u8()? != MAGIC {
            return Err(DropReason::NotWeft);
        }
        let version = reader.u8()?;
        let readable_by = reader.u8()?;
        if readable_by > own_version {
            return Err(DropReason::FutureVersion);
        }
        if version < OLDEST_VERSION {
            return Err(DropReason::PastVersion);
        }
        let suite = reader.u8()?;
        let header = Self {
            version,
            readable_by,
            suite,
            key_id: reader.u32()?,
            cluster: ClusterTag(reader.u64()?),
            sender: reader.bytes16()?,
            counter: reader.u64()?,
        };
        if header.cluster != cluster {
            return Err(DropReason::ForeignCluster);
        }
        Ok((header, reader.rest()))
    }

    /// Decodes a header of the current version, whichever cluster it belongs to.
    pub(crate) fn peek(datagram: &[u8]) -> Option<Self> {
        let cluster = ClusterTag(Reader::new(datagram.get(CLUSTER_OFFSET..)?).u64().ok()?);
        Some(Self::decode(datagram, VERSION, cluster).ok()?.0)
    }
}

/// Appends the prelude: the origin that sends this packet (W-4).
pub(crate) fn encode_prelude(origin: Origin, out: &mut Vec<u8>) {
    out.put_u64(origin.peer.0);
    out.put_u64(origin.boot.0);
}

/// Decodes the prelude at the start of a decrypted body.
///
/// # Errors
/// Returns [`DropReason::Truncated`] if the input is too short.
pub fn decode_prelude(reader: &mut Reader<'_>) -> Result<Origin, DropReason> {
    Ok(Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> Header {
        Header {
            version: VERSION,
            readable_by: 2,
            suite: 0,
            key_id: 0,
            cluster: ClusterTag(0x0102_0304_0506_0708),
            sender: *b"0123456789abcdef",
            counter: 9,
        }
    }

    #[test]
    fn w1_header_matches_golden_bytes() {
        let mut bytes = Vec::new();
        header().encode(&mut bytes);
        let golden: [u8; HEADER_BYTES] = *b"\x57\x02\x02\x00\x00\x00\x00\x00\x08\x07\x06\x05\x04\x03\x02\x010123456789abcdef\x09\x00\x00\x00\x00\x00\x00\x00";
        assert_eq!(bytes, golden);
        let (decoded, rest) = Header::decode(&bytes, VERSION, header().cluster).unwrap();
        assert_eq!(decoded, header());
        assert!(rest.is_empty());
    }

    #[test]
    fn w2_adjacent_versions_are_compatible() {
        let mut newer = header();
        newer.version = VERSION + 1;
        let mut bytes = Vec::new();
        newer.encode(&mut bytes);
        assert!(Header::decode(&bytes, VERSION, newer.cluster).is_ok());
        newer.readable_by = VERSION + 1;
        bytes.clear();
        newer.encode(&mut bytes);
        assert_eq!(Header::decode(&bytes, VERSION, newer.cluster), Err(DropReason::FutureVersion));
        let older = Header { version: OLDEST_VERSION - 1, readable_by: 1, ..header() };
        bytes.clear();
        older.encode(&mut bytes);
        assert_eq!(Header::decode(&bytes, VERSION, older.cluster), Err(DropReason::PastVersion));
    }

    #[test]
    fn w3_invalid_headers_report_their_drop_reason() {
        let mut bytes = Vec::new();
        header().encode(&mut bytes);
        let decode = |b: &[u8]| Header::decode(b, VERSION, header().cluster).map(|_| ());
        assert_eq!(decode(b""), Err(DropReason::Truncated));
        assert_eq!(decode(b"GET / HTTP/1.1"), Err(DropReason::NotWeft));
        assert_eq!(decode(&bytes[..39]), Err(DropReason::Truncated));
        bytes[8] ^= 1;
        assert_eq!(decode(&bytes), Err(DropReason::ForeignCluster));
    }
}
