//! The send path: assembles the header, prelude and sections of a packet, and encrypts it.
//!
//! Packets are sent in this order: control (membership first), local batches, relayed batches, pull
//! responses, and the batch being built. Every few milliseconds, a small packet also piggybacks
//! this peer's head and other recently advanced heads.

use std::time::Duration;

use super::pull_server::{PULLED_BYTES_MAX, PullReply};
use super::{Node, Route};
use crate::event::Purpose;
use crate::key::KeyId;
use crate::limits::{
    DEPARTURES_MAX, DIRECTORY_BYTES_MAX, ENDINGS_MAX, HEADS_MAX, LISTING_ENTRIES_MAX,
    NAMESPACE_BYTES_MAX, PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, PULL_RANGES_MAX, SERVICE_BYTES_MIN,
    SUMMARY_WIRE_BYTES_LEAST, SUMMARY_WIRE_BYTES_MAX, SWIM_BYTES_MAX,
};
use crate::spread::{Destination, Job};
use crate::time::{Instant, Now};
use crate::wire::packet::{self, HEADER_BYTES, Header, PRELUDE_BYTES};
use crate::wire::seal::TAG_BYTES;
use crate::wire::section::{
    Fragment, Heads, KeyRequestList, Kind, Part, SECTION_HEADER_BYTES, mark_repair,
};

/// Minimum interval between piggybacked heads. Repair needs them within milliseconds, but not in
/// every packet.
const TRAILER_INTERVAL: Duration = Duration::from_millis(5);
/// Only heads that advanced within this time are piggybacked.
const TRAILER_HEAD_AGE_MAX: Duration = Duration::from_secs(1);
/// Maximum number of piggybacked heads per packet, at 32 bytes each.
const TRAILER_HEADS_MAX: usize = 8;
/// Size of a fragment's fields in addition to the batch header.
const FRAGMENT_FIELDS_BYTES: usize = 8;

/// Payload capacity of a single section in a minimum-size packet.
const CONTENT_BYTES_MIN: usize =
    PACKET_BYTES_LEAST - HEADER_BYTES - PRELUDE_BYTES - SECTION_HEADER_BYTES - TAG_BYTES;
/// Every control section fits in a minimum-size packet. The end of a pull response is checked
/// below.
const _: () = assert!(
    8 + PULL_RANGES_MAX * 32 <= CONTENT_BYTES_MIN
        && HEADS_MAX * 32 <= CONTENT_BYTES_MIN
        && DEPARTURES_MAX * 24 + SECTION_HEADER_BYTES + 40 <= CONTENT_BYTES_MIN
        && KeyRequestList::ENTRIES_MAX * (3 + NAMESPACE_BYTES_MAX) <= CONTENT_BYTES_MIN
        && ENDINGS_MAX * 24 <= CONTENT_BYTES_MIN
        && 8 + LISTING_ENTRIES_MAX * 24 <= CONTENT_BYTES_MIN
        && DIRECTORY_BYTES_MAX <= CONTENT_BYTES_MIN
        && SERVICE_BYTES_MIN <= CONTENT_BYTES_MIN
        && SWIM_BYTES_MAX <= CONTENT_BYTES_MIN
);

const _: () = assert!(PULLED_BYTES_MAX + SUMMARY_WIRE_BYTES_LEAST <= CONTENT_BYTES_MIN);
const _: () = assert!(
    PULLED_BYTES_MAX + SUMMARY_WIRE_BYTES_MAX
        <= CONTENT_BYTES_MIN + PACKET_BYTES_SAFE - PACKET_BYTES_LEAST
);

/// The state of the send path.
#[derive(Debug, Default)]
pub(super) struct SendState {
    /// The number of packets sent.
    pub(super) packets: u64,
    /// The packet counters that were left out. See [`Node::skip_counters`].
    skipped: u64,
    /// When heads were last piggybacked.
    trailer_at: Instant,
    fragmenting: Option<Fragmenting>,
}

/// A large batch that is being sent in fragments.
#[derive(Debug)]
struct Fragmenting {
    job: Job,
    /// The number of bytes sent so far.
    sent: usize,
    /// Whether the batch is part of a pull response.
    is_repair: bool,
}

impl Node {
    /// Clears `buf`, writes the next packet into it, and returns the packet's destination.
    ///
    /// Returns `None` if there is nothing to send. A packet never exceeds the configured size.
    pub fn poll_transmit(&mut self, now: Now, buf: &mut Vec<u8>) -> Option<Destination> {
        if self.needs_drive {
            self.drive(now);
        }
        self.send_freshness_replies(now);
        loop {
            if let Some(to) = self.control_packet(now, buf) {
                return Some(to);
            }
            if let Some(to) = self.fragment_packet(buf) {
                return Some(to);
            }
            if let Some(job) = self.spread.next_job() {
                let is_relayed = job.origin != self.streams.own();
                self.stats.batches_relayed += u64::from(is_relayed);
                self.journal_send(&job, if is_relayed { Route::Relayed } else { Route::Direct });
                if let Some(to) = self.job_packet(now, job, buf) {
                    return Some(to);
                }
                continue;
            }
            if let Some(to) = self.pull_response_packet(now, buf) {
                return Some(to);
            }
            if !self.spread.is_gathering() {
                return self.refusals.poll_transmit(buf).map(Destination::One);
            }
            self.close_batch(now);
            // Without receivers, closing a batch creates no job.
            if !self.spread.has_jobs() {
                return None;
            }
        }
    }

    /// Continues the packet counter, which is the nonce, at a distance that `random` selects.
    ///
    /// Call this with fresh randomness whenever the process may have been restored from a memory
    /// snapshot, so that two copies of it do not repeat nonces. The first skip has 2^51 possible
    /// lengths, and all of them together leave half of the counters for packets.
    pub const fn skip_counters(&mut self, random: u64) {
        self.sending.skipped += random % ((u64::MAX / 2 - self.sending.skipped) / 4_096 + 1);
    }

    /// Starts a packet that will be encrypted with `key`, or with the primary key if `None`.
    fn start_packet(&mut self, key: Option<KeyId>, buf: &mut Vec<u8>) -> Header {
        buf.clear();
        let header = self.next_header(key);
        header.encode(buf);
        packet::encode_prelude(self.streams.own(), buf);
        header
    }

    /// Returns the header of the next packet, which uses `key` or else the primary key.
    pub(super) fn next_header(&self, key: Option<KeyId>) -> Header {
        let (suite, key_id) = self.gate.method(key);
        Header {
            version: self.config.wire_version,
            readable_by: packet::VERSION.min(self.config.wire_version),
            suite,
            key_id,
            cluster: self.config.cluster.tag(),
            sender: self.config.sender,
            counter: self.sending.packets + self.sending.skipped,
        }
    }

    fn finish_packet(&mut self, header: &Header, buf: &mut Vec<u8>) {
        self.sending.packets += 1;
        self.gate.seal(header, buf, HEADER_BYTES);
    }

    /// Builds a packet from as many control sections for one destination as fit.
    fn control_packet(&mut self, now: Now, buf: &mut Vec<u8>) -> Option<Destination> {
        let first = self.control.pop()?;
        let header = self.start_packet(first.key, buf);
        buf.extend_from_slice(&first.section);
        let capacity = PACKET_BYTES_LEAST - self.gate.overhead();
        while !first.standalone
            && let Some(next) = self.control.front()
            && next.to == first.to
            && !next.standalone
            && buf.len() + next.section.len() <= capacity
        {
            buf.extend_from_slice(&next.section);
            self.control.pop();
        }
        if !first.standalone {
            self.add_trailer(now, buf);
        }
        self.finish_packet(&header, buf);
        self.stats.control_packets[purpose(&first.section) as usize] += first.to.receivers();
        Some(first.to)
    }

    /// Piggybacks the local and remote heads that advanced recently.
    fn add_trailer(&mut self, now: Now, buf: &mut Vec<u8>) {
        let capacity = PACKET_BYTES_LEAST - self.gate.overhead();
        let fit = capacity.saturating_sub(buf.len() + SECTION_HEADER_BYTES) / 32;
        if fit == 0 || now.at < self.sending.trailer_at + TRAILER_INTERVAL {
            return;
        }
        let since = now.at - TRAILER_HEAD_AGE_MAX;
        let mut heads = Vec::with_capacity(TRAILER_HEADS_MAX);
        heads.extend(self.streams.moved_since(since, fit.min(TRAILER_HEADS_MAX)));
        if !heads.is_empty() {
            self.sending.trailer_at = now.at;
            Heads::new(0, &heads).put(buf);
        }
    }

    /// Builds the packet for a batch, or the first fragment of a large one.
    fn job_packet(&mut self, now: Now, job: Job, buf: &mut Vec<u8>) -> Option<Destination> {
        if job.is_large() {
            self.sending.fragmenting = Some(Fragmenting { job, sent: 0, is_repair: false });
            return self.fragment_packet(buf);
        }
        let header = self.start_packet(None, buf);
        self.stats.batch_packets += job.to.receivers();
        job.put(self.streams.own(), buf);
        self.add_trailer(now, buf);
        self.finish_packet(&header, buf);
        Some(job.to)
    }

    /// Builds a packet from as much of a pull response as fits, so that repairing many small
    /// batches takes one or two packets instead of one each.
    fn pull_response_packet(&mut self, now: Now, buf: &mut Vec<u8>) -> Option<Destination> {
        let first = self.pop_pull_reply()?;
        let first = match first {
            PullReply::Batch(job) if job.is_large() => {
                self.sending.fragmenting = Some(Fragmenting { job, sent: 0, is_repair: true });
                return self.fragment_packet(buf);
            }
            other => other,
        };
        let (to, mut packet_bytes) = (first.to(), first.packet_bytes());
        let header = self.start_packet(None, buf);
        match first {
            PullReply::Batch(_) => self.stats.batch_packets += to.receivers(),
            PullReply::End(..) => {
                self.stats.control_packets[Purpose::Pull as usize] += to.receivers();
            }
        }
        let own = self.streams.own();
        first.put(own, buf);
        while let Some(next) = self.pulls.front()
            && next.to() == to
        {
            let before = buf.len();
            packet_bytes = packet_bytes.min(next.packet_bytes());
            next.put(own, buf);
            if buf.len() + self.gate.overhead() > packet_bytes {
                buf.truncate(before);
                break;
            }
            self.pop_pull_reply();
        }
        self.add_trailer(now, buf);
        self.finish_packet(&header, buf);
        Some(to)
    }

    /// Dequeues an element of a pull response, and counts it as sent.
    fn pop_pull_reply(&mut self) -> Option<PullReply> {
        let reply = self.pulls.pop()?;
        if let PullReply::Batch(job) = &reply {
            self.stats.batches_repaired += 1;
            self.journal_send(job, Route::Repaired);
        }
        Some(reply)
    }

    /// Builds the next fragment of the batch that is being fragmented.
    fn fragment_packet(&mut self, buf: &mut Vec<u8>) -> Option<Destination> {
        let Fragmenting { job, sent, is_repair } = self.sending.fragmenting.take()?;
        let wire = &job.batch.wire;
        // Fragments of any size can be combined, so an MTU change does not waste those already
        // received.
        let end = (sent + job.archive_bytes_max() - FRAGMENT_FIELDS_BYTES).min(wire.len());
        let to_u32 = |bytes: usize| u32::try_from(bytes).expect("invariant: BATCH_BYTES_MAX fits");
        let part = Part { offset: to_u32(sent), whole: to_u32(wire.len()) };
        let header = self.start_packet(None, buf);
        self.stats.batch_packets += job.to.receivers();
        let fragment = Fragment { head: job.head(), part, bytes: &wire[sent..end] };
        let start = buf.len();
        fragment.put(self.streams.own(), buf);
        if is_repair {
            mark_repair(&mut buf[start..]);
        }
        self.finish_packet(&header, buf);
        let to = job.to.clone();
        if end < wire.len() {
            self.sending.fragmenting = Some(Fragmenting { job, sent: end, is_repair });
        }
        Some(to)
    }
}

/// Classifies a locally encoded section for the packet counters.
fn purpose(section: &[u8]) -> Purpose {
    let &[kind, flags, ..] = section else { return Purpose::Other };
    match Kind::from_wire(kind) {
        Some(Kind::Ack) => Purpose::Confirmation,
        Some(Kind::Heads) if flags & Heads::ACK_WANTED != 0 => Purpose::Beacon,
        Some(Kind::Heads | Kind::Digest) => Purpose::Comparison,
        Some(Kind::Pull | Kind::Pulled | Kind::Summary) => Purpose::Pull,
        Some(Kind::FreshnessQuery | Kind::FreshnessReply | Kind::Listing | Kind::Farewell) => {
            Purpose::Horizon
        }
        Some(Kind::Swim | Kind::Hello) => Purpose::Membership,
        Some(Kind::Probe | Kind::Probed) => Purpose::Path,
        Some(Kind::Service) => Purpose::Service,
        _ => Purpose::Other,
    }
}
