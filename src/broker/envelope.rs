//! Channel names, mailbox addresses and the header of every message. See `proto/WIRE.md`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use sha2::{Digest as _, Sha256};

const MAGIC: [u8; 2] = *b"Wb";
const VERSION: u8 = 1;
const PROBE: u8 = 0;
const DATA: u8 = 1;
const HEADER_BYTES: usize = 12;
/// Maximum size of a message's body. Far below the default limits of NATS and Kafka, 1 MiB.
pub(crate) const BODY_BYTES_MAX: usize = 60_000;

/// The first byte of a unique local IPv6 address.
const UNIQUE_LOCAL: u8 = 0xfd;

/// Identifies an endpoint, and names the channel on which only it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Mailbox(u64);

impl Mailbox {
    /// Uses seven of the `random` bytes.
    pub(crate) const fn new(mut random: [u8; 8]) -> Self {
        random[0] = UNIQUE_LOCAL;
        Self(u64::from_be_bytes(random))
    }

    /// Returns the address that stands for this mailbox in the mesh protocol. The random bits are
    /// in the upper half, because peers limit the rate of unverified packets per /64.
    pub(crate) fn addr(self) -> SocketAddr {
        SocketAddr::new(Ipv6Addr::from(u128::from(self.0) << 64 | 1).into(), 1)
    }

    /// Returns the mailbox of the connections that check this one's server.
    pub(super) fn of_witness(self) -> Self {
        Self::new((!self.0).to_be_bytes())
    }

    /// Inverts [`addr`](Self::addr).
    pub(crate) fn from_addr(addr: SocketAddr) -> Option<Self> {
        let IpAddr::V6(ip) = addr.ip() else { return None };
        let mailbox = Self::new(*ip.octets().first_chunk()?);
        (mailbox.addr() == addr).then_some(mailbox)
    }
}

/// The destination of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recipient {
    /// Every other endpoint of the group.
    All,
    One(Mailbox),
}

/// A message from another endpoint. Anyone with access to the broker can forge all of it.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) from: Mailbox,
    pub(crate) is_broadcast: bool,
    pub(crate) body: Vec<u8>,
}

/// The common prefix of the channels of one group of endpoints.
#[derive(Clone, Debug)]
pub(super) struct Group(String);

impl Group {
    /// Hashes the name, which may contain characters that are syntax to a server.
    pub(super) fn new(name: &str) -> Self {
        let digest = Sha256::digest(name.as_bytes());
        let id = digest.iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte));
        Self(format!("weft.{id:016x}"))
    }

    pub(super) fn channel(&self, recipient: Recipient) -> String {
        match recipient {
            Recipient::All => format!("{}.all", self.0),
            Recipient::One(Mailbox(id)) => format!("{}.{id:016x}", self.0),
        }
    }
}

/// The content of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    /// A message to the sender's own mailbox, with the time of sending on its clock.
    Probe(u64),
    Data(&'a [u8]),
}

pub(super) fn encode(from: Mailbox, content: Content<'_>) -> Vec<u8> {
    let message = |kind, body| [&MAGIC, &[VERSION, kind][..], &from.0.to_be_bytes(), body].concat();
    match content {
        Content::Probe(sent_at) => message(PROBE, &sent_at.to_be_bytes()),
        Content::Data(body) => message(DATA, body),
    }
}

/// Returns `None` for a message that this version of Weft did not write.
pub(super) fn decode(payload: &[u8]) -> Option<(Mailbox, Content<'_>)> {
    let (&[m0, m1, version, kind, ref from @ ..], body) =
        payload.split_first_chunk::<HEADER_BYTES>()?;
    if [m0, m1] != MAGIC || version != VERSION || from[0] != UNIQUE_LOCAL {
        return None;
    }
    let content = match kind {
        PROBE => Content::Probe(u64::from_be_bytes(body.try_into().ok()?)),
        DATA if body.len() <= BODY_BYTES_MAX => Content::Data(body),
        _ => return None,
    };
    Some((Mailbox::new(*from), content))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAILBOX: Mailbox = Mailbox::new([0, 1, 2, 3, 4, 5, 6, 7]);

    #[test]
    fn version_1_is_stable() {
        let data = b"Wb\x01\x01\xfd\x01\x02\x03\x04\x05\x06\x07body";
        let probe = b"Wb\x01\x00\xfd\x01\x02\x03\x04\x05\x06\x07\0\0\0\0\0\0\x01\x02";
        for (bytes, content) in [(&data[..], Content::Data(b"body")), (probe, Content::Probe(258))]
        {
            assert_eq!(encode(MAILBOX, content), bytes);
            assert_eq!(decode(bytes), Some((MAILBOX, content)));
        }
        let group = Group::new("abc");
        assert_eq!(group.channel(Recipient::All), "weft.ba7816bf8f01cfea.all");
        assert_eq!(
            group.channel(Recipient::One(MAILBOX)),
            "weft.ba7816bf8f01cfea.fd01020304050607"
        );
    }

    #[test]
    fn only_mailbox_addresses_convert() {
        assert_eq!(MAILBOX.addr().to_string(), "[fd01:203:405:607::1]:1");
        assert_eq!(Mailbox::from_addr(MAILBOX.addr()), Some(MAILBOX));
        for other in ["127.0.0.1:1", "[::1]:1", "[fd01:203:405:607::1]:2", "[fd01::2]:1"] {
            assert_eq!(Mailbox::from_addr(other.parse().unwrap()), None, "{other}");
        }
    }

    proptest! {
        #[test]
        fn damaged_message_is_rejected_or_encodes_back(at in 0..20usize, byte: u8, len in 0..=20usize) {
            let mut bytes = encode(MAILBOX, Content::Probe(7));
            bytes[at] = byte;
            bytes.truncate(len);
            if let Some((from, content)) = decode(&bytes) {
                prop_assert_eq!(encode(from, content), bytes);
            }
        }
    }
}
