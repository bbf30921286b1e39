//! The queue of small, urgent control sections, coalesced into packets by destination.

use std::collections::VecDeque;
use std::net::SocketAddr;

use crate::id::{Namespace, Origin, Seq};
use crate::key::KeyId;
use crate::limits::{
    CONTROL_QUEUE_MAX, DEPARTURES_MAX, DIRECTORY_BYTES_MAX, ENDINGS_MAX, HEADS_MAX,
};
use crate::member::{MemberBody, MemberTransmit, Target};
use crate::spread::Destination;
use crate::stream::Streams;
use crate::wire::packet::{HEADER_BYTES, PRELUDE_BYTES};
use crate::wire::section::{
    self, Ack, Departure, Departures, Digest, Endings, Farewell, FreshnessQuery, FreshnessReply,
    Head, Heads, KeyRequestList, Keys, Kind, Listing, Pull, Pulled, SECTION_HEADER_BYTES, Subject,
};

/// Initial buffer capacity for a section. Most sections fit without reallocation.
const SECTION_BYTES_TYPICAL: usize = 128;

/// An encoded section and its destination.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) to: Destination,
    pub(super) section: Vec<u8>,
    /// Whether the section is sent in its own packet, with nothing piggybacked.
    pub(super) standalone: bool,
    /// The key that encrypts the packet, if not the primary key.
    pub(super) key: Option<KeyId>,
}

/// The queue of outgoing control sections.
#[derive(Debug, Default)]
pub(super) struct ControlQueue {
    sections: VecDeque<Outgoing>,
    dropped: u64,
    /// The fingerprint of the key requests, which every digest carries.
    pub(super) key_fingerprint: u32,
}

impl ControlQueue {
    fn push(&mut self, to: Destination, fill: impl FnOnce(&mut Vec<u8>)) {
        if self.sections.len() >= CONTROL_QUEUE_MAX {
            // Only reached if the driver never polls. Dropping is safe, because the state machines
            // retransmit everything in this queue.
            self.dropped += 1;
            return;
        }
        let mut section = Vec::with_capacity(SECTION_BYTES_TYPICAL);
        fill(&mut section);
        self.sections.push_back(Outgoing { to, section, standalone: false, key: None });
    }

    fn push_unicast(&mut self, to: SocketAddr, fill: impl FnOnce(&mut Vec<u8>)) {
        self.push(Destination::One(to), fill);
    }

    pub(super) fn member(&mut self, transmit: MemberTransmit) {
        let to = match transmit.to {
            Target::Addr(addr) => Destination::One(addr),
            Target::Multicast => Destination::Multicast,
        };
        self.push(to, |out| match transmit.body {
            MemberBody::Swim(bytes) => {
                section::put(out, Kind::Swim, 0, 0, |out| out.extend_from_slice(&bytes));
            }
            MemberBody::Hello(hello) => {
                section::put(out, Kind::Hello, 0, 0, |out| hello.encode(out));
            }
        });
    }

    pub(super) fn directory(&mut self, to: SocketAddr, bytes: &[u8]) -> bool {
        let fits =
            bytes.len() <= DIRECTORY_BYTES_MAX && self.sections.len() < CONTROL_QUEUE_MAX / 2;
        if fits {
            self.push_unicast(to, |out| {
                section::put(out, Kind::Directory, 0, 0, |out| out.extend_from_slice(bytes));
            });
        }
        fits
    }

    pub(super) fn replica_message(&mut self, to: SocketAddr, bytes: &[u8]) -> bool {
        let has_capacity = self.sections.len() < CONTROL_QUEUE_MAX / 2;
        if has_capacity {
            self.push_unicast(to, |out| {
                section::put(out, Kind::Service, 0, 0, |out| out.extend_from_slice(bytes));
            });
        }
        has_capacity
    }

    pub(super) fn ack(&mut self, to: SocketAddr, ack: &Ack) {
        self.push_unicast(to, |out| ack.put(out));
    }

    pub(super) fn beacon(&mut self, to: SocketAddr, head: Head) {
        self.list_heads(to, Heads::ACK_WANTED, &[head]);
    }

    pub(super) fn list_heads(&mut self, to: SocketAddr, flags: u8, heads: &[Head]) {
        self.push_unicast(to, |out| Heads::new(flags, heads).put(out));
    }

    pub(super) fn pull(&mut self, to: SocketAddr, pull: &Pull) {
        self.push_unicast(to, |out| pull.put(out));
    }

    pub(super) fn endings(&mut self, to: SocketAddr, forgotten: bool, endings: &[(Origin, Seq)]) {
        for endings in endings.chunks(ENDINGS_MAX) {
            let endings = Endings { forgotten, endings: endings.to_vec() };
            self.push_unicast(to, |out| endings.put(out));
        }
    }

    pub(super) fn digest(&mut self, to: SocketAddr, digest: &Digest) {
        let word = self.key_fingerprint;
        self.push_unicast(to, |out| digest.put_with(Heads::RETIRES, word, out));
    }

    pub(super) fn key_requests(&mut self, to: SocketAddr, entries: &[(Namespace, u16)]) {
        for entries in entries.chunks(KeyRequestList::ENTRIES_MAX) {
            self.push_unicast(to, |out| KeyRequestList::put(entries, out));
        }
    }

    pub(super) fn departures(&mut self, to: SocketAddr, subject: Subject, entries: &[Departure]) {
        for entries in entries.chunks(DEPARTURES_MAX) {
            self.push_unicast(to, |out| Departures::put(subject, entries, out));
        }
    }

    /// Queues a retirement in one packet with the end of its pull response.
    pub(super) fn pulled_retirement(
        &mut self,
        to: SocketAddr,
        entries: &[Departure],
        end: &Pulled,
    ) {
        self.push_unicast(to, |out| {
            Departures::put(Subject::Retirement, entries, out);
            end.put(out);
        });
    }

    /// Queues sections in their own packet, encrypted with `key` if it is in the keyring.
    pub(super) fn push_standalone(
        &mut self,
        to: SocketAddr,
        key: Option<KeyId>,
        fill: impl FnOnce(&mut Vec<u8>),
    ) {
        let before = self.sections.len();
        self.push_unicast(to, fill);
        if let Some(outgoing) = self.sections.get_mut(before) {
            (outgoing.standalone, outgoing.key) = (true, key);
        }
    }

    pub(super) fn keys(&mut self, to: SocketAddr, keys: &Keys) {
        self.push_unicast(to, |out| keys.put(out));
    }

    pub(super) fn freshness_query(&mut self, to: SocketAddr, query: &FreshnessQuery) {
        self.push_unicast(to, |out| query.put(out));
    }

    pub(super) fn freshness_reply(
        &mut self,
        to: SocketAddr,
        reply: &FreshnessReply,
        listings: &[Listing],
    ) {
        self.push_unicast(to, |out| reply.put(out));
        for listing in listings {
            self.push_unicast(to, |out| listing.put(out));
        }
    }

    pub(super) fn farewell(&mut self, to: SocketAddr, head: Seq) {
        self.push_unicast(to, |out| Farewell { head }.put(out));
    }

    pub(super) fn multicast_ack(&mut self, to: SocketAddr) {
        self.push_unicast(to, |out| section::put(out, Kind::Heard, 0, 0, |_| {}));
    }

    pub(super) fn probe_ack(&mut self, to: SocketAddr, bytes: u32) {
        self.push_unicast(to, |out| section::put(out, Kind::Probed, 0, bytes, |_| {}));
    }

    /// Queues an MTU probe padded to exactly `bytes`, which must be a multiple of eight.
    pub(super) fn probe(&mut self, to: SocketAddr, (bytes, flags): (usize, u8), tag_bytes: usize) {
        let fixed = HEADER_BYTES + PRELUDE_BYTES + SECTION_HEADER_BYTES + tag_bytes;
        let content = bytes.saturating_sub(fixed);
        let word = u32::try_from(fixed + content).unwrap_or(u32::MAX);
        self.push_standalone(to, None, |out| {
            section::put(out, Kind::Probe, flags, word, |out| out.resize(out.len() + content, 0));
        });
    }

    /// Queues the heads of the selected buckets in as many sections as needed. The last section
    /// carries `last_flags`.
    pub(super) fn heads(
        &mut self,
        to: SocketAddr,
        streams: &Streams,
        wanted: impl Fn(usize) -> bool,
        last_flags: u8,
    ) {
        let heads: Vec<Head> = streams.heads(wanted).collect();
        let mut chunks = heads.chunks(HEADS_MAX).peekable();
        if chunks.peek().is_none() && last_flags != 0 {
            self.list_heads(to, last_flags, &[]);
        }
        while let Some(chunk) = chunks.next() {
            let flags = if chunks.peek().is_none() { last_flags } else { 0 };
            self.list_heads(to, flags, chunk);
        }
    }

    /// Sends a joining peer's heads and requests all of the recipient's.
    pub(super) fn request_heads(&mut self, to: SocketAddr, streams: &Streams) {
        self.heads(to, streams, |_| true, Heads::WANTED | Heads::RETIRES);
    }

    /// Sends all heads in response to a joining peer. The response began when the queue had the
    /// length `start`.
    pub(super) fn all_heads(&mut self, to: SocketAddr, streams: &Streams, flags: u8, start: usize) {
        let heads: Vec<Head> = streams.heads(|_| true).collect();
        let mut chunks = heads.chunks(HEADS_MAX);
        let last = Heads::new(Heads::ALL | flags, chunks.next_back().unwrap_or_default());
        chunks.for_each(|chunk| self.list_heads(to, Heads::CONTINUED, chunk));
        let preceding = u32::try_from(self.len() - start).unwrap_or(u32::MAX);
        self.push_unicast(to, |out| last.put_after(preceding, out));
    }

    pub(super) fn len(&self) -> usize {
        self.sections.len()
    }

    pub(super) fn front(&self) -> Option<&Outgoing> {
        self.sections.front()
    }

    pub(super) fn pop(&mut self) -> Option<Outgoing> {
        self.sections.pop_front()
    }

    /// Returns the number of sections dropped because the queue was full.
    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.sections.len() <= CONTROL_QUEUE_MAX, "too many control sections");
    }
}
