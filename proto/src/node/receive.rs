//! The receive path: validates and decrypts packets, and dispatches their sections.
//!
//! A packet has no effect until its tag is verified. Invalid input is counted by reason and
//! discarded.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Hop, Node, PacketSource, Route};
use crate::admit::Standing;
use crate::error::DropReason;
use crate::event::{Arrival, Output, Via};
use crate::id::{Origin, PeerId, Seq};
use crate::key::KeyId;
use crate::limits::{DIRECTORY_BYTES_MAX, PACKET_BYTES_MAX};
use crate::member::{Hello, HelloKind, MemberError};
use crate::stream::Receipt;
use crate::time::Now;
use crate::wire::batch::Batch;
use crate::wire::bytes::Reader;
use crate::wire::packet::{self, HEADER_BYTES, Header};
use crate::wire::seal::BodyBuffer;
use crate::wire::section::{
    self, Ack, BatchHead, Digest, Endings, Fragment, Head, Heads, Kind, Pull, Pulled, Section,
    Summary, WholeBatch,
};

/// Number of hello periods for which a multicast confirmation is valid, so that it survives two
/// lost ones.
pub(super) const MULTICAST_VALID_PERIODS: u32 = 3;

/// Returns `true` if the section requests a small response.
///
/// Such a section is processed even from an unverified address, but only a challenge is sent back.
/// With its headers and piggybacked heads, even a small response is larger than the request.
const fn has_small_response(section: &Section<'_>) -> bool {
    match section.kind {
        Kind::Probe | Kind::Hello => true,
        Kind::Heads => section.flags & Heads::ACK_WANTED != 0,
        _ => false,
    }
}

impl Node {
    /// Processes a datagram received from `from`.
    ///
    /// Records to apply are available at once. Other work is deferred to the next
    /// [`Node::poll_transmit`], so it runs once per iteration and after the records are applied.
    pub fn handle_datagram(&mut self, now: Now, from: SocketAddr, via: Via, datagram: &[u8]) {
        let mut body = std::mem::take(&mut self.scratch);
        if let Err(reason) = self.receive(now, from, via, datagram, &mut body) {
            self.count_drop(reason);
        }
        self.scratch = body;
        self.needs_drive = true;
    }

    fn receive(
        &mut self,
        now: Now,
        addr: SocketAddr,
        via: Via,
        datagram: &[u8],
        body: &mut BodyBuffer,
    ) -> Result<(), DropReason> {
        if datagram.len() > PACKET_BYTES_MAX {
            return Err(DropReason::Oversized);
        }
        let decoded = Header::decode(datagram, self.config.wire_version, self.config.cluster.tag());
        if matches!(decoded, Err(DropReason::NotWeft)) && self.take_refusal(now.at, addr, datagram)
        {
            return Ok(());
        }
        // Several meshes may share a multicast group.
        if via == Via::Unicast
            && matches!(decoded, Err(DropReason::ForeignCluster))
            && let Some(packet) = self.evidence_in(now.at, (addr, datagram), body)
        {
            self.peer_keys.record_foreign_cluster(packet);
            self.refuse(now.at, addr, datagram);
        }
        if matches!(decoded, Err(DropReason::FutureVersion | DropReason::PastVersion))
            && let Some(packet) = self.evidence_in(now.at, (addr, datagram), body)
        {
            self.peer_keys.record_other_version(packet);
        }
        let (header, ciphertext) = decoded?;
        if header.sender == self.config.sender {
            if via == Via::Unicast {
                self.routes.echoed = Some((now.at, addr));
            }
            return Err(DropReason::Echo);
        }
        let header_bytes = &datagram[..HEADER_BYTES];
        let mut decrypted = self.gate.open(now.at, addr, &header, header_bytes, ciphertext, body);
        if decrypted == Err(DropReason::UnknownKey)
            && let Some(packet) = self.evidence_in(now.at, (addr, datagram), body)
        {
            self.peer_keys.record_unknown_key(packet, KeyId::new(header.key_id));
            if via == Via::Unicast {
                self.refuse(now.at, addr, datagram);
            }
        }
        if self.config.bugs().seal_off && decrypted == Err(DropReason::BadTag) {
            body.clear();
            body.extend_from_slice(
                &ciphertext[..ciphertext.len().saturating_sub(self.gate.overhead())],
            );
            decrypted = Ok(Standing::Proven);
        }
        let verification = decrypted?;
        let mut reader = Reader::new(body);
        let origin = packet::decode_prelude(&mut reader)?;
        let mut sender = PacketSource { origin, addr, via, bytes: datagram.len(), verification };
        if verification == Standing::Proven {
            self.observe_source(now, origin.peer, addr);
            self.observe_key(origin.peer, &header);
            if via == Via::Unicast {
                self.spread.heard(origin.peer, now.at);
            }
        }
        let (mut skipped_section, mut response_wanted) = (false, false);
        loop {
            let read = section::next(&mut reader).and_then(|section| {
                let Some(section) = section else { return Ok(false) };
                if self.authorize(now, &mut sender, &header, &section)? {
                    response_wanted |= has_small_response(&section);
                    self.route(now, sender, &section)?;
                } else {
                    skipped_section |= !matches!(section.kind, Kind::Challenge | Kind::Response);
                }
                Ok(true)
            });
            match read {
                Ok(true) => {}
                Ok(false) => break,
                Err(reason) => {
                    self.record_violation(now, &sender, reason);
                    return Err(reason);
                }
            }
        }
        if sender.verification != Standing::Proven && (skipped_section || response_wanted) {
            self.challenge(now, &sender, &header);
        }
        if skipped_section && sender.verification != Standing::Proven {
            return Err(DropReason::Unproven);
        }
        Ok(())
    }

    fn route(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        match section.kind {
            Kind::Batch => {
                let WholeBatch { head, archive } = WholeBatch::take(section, from.origin)?;
                self.on_batch(now, from, section.flags, head, archive)
            }
            Kind::Fragment => {
                let Fragment { head, part, bytes } = Fragment::take(section, from.origin)?;
                if self.is_duplicate(&head) {
                    self.stats.batches_duplicate += 1;
                    return Ok(());
                }
                let result = self.reassembly.add(head, part, bytes);
                if self.reassembly.take_evicted() {
                    self.count_drop(DropReason::FragmentLimit);
                }
                match result? {
                    Some(wire) => self.on_batch(now, from, section.flags, head, &wire),
                    None => Ok(()),
                }
            }
            Kind::Heads => self.on_heads(now, from, section),
            Kind::Ack => {
                self.on_ack(now, from, Ack::take(section)?);
                Ok(())
            }
            Kind::Pull => self.on_pull(now, from, Pull::take(section)?),
            Kind::Pulled => {
                self.on_pulled(now, from, Pulled::take(section)?);
                Ok(())
            }
            Kind::Summary => {
                let summary = Summary::take(section)?;
                if self.is_trusted_about(now, &from, summary.range.origin) {
                    self.repair.told(from.origin.peer, summary);
                }
                Ok(())
            }
            Kind::Endings => self.on_endings(now, from, &Endings::take(section)?),
            Kind::Departures => self.on_departures(now, from, section),
            Kind::KeyRequests => self.on_key_requests(now, from, section),
            Kind::Digest => {
                let digest = Digest::take(section)?;
                if section.word != self.control.key_fingerprint {
                    self.trust.limits.check_heads(now.at, from.addr)?;
                    self.send_key_requests(now, from.addr);
                }
                self.on_digest(now, from, &digest)
            }
            Kind::Swim => self.on_swim(now, section),
            Kind::Hello => self.on_hello(now, from, section),
            Kind::Directory if !self.outputs.has_capacity() => Err(DropReason::Backlog),
            Kind::Directory if section.body.len() <= DIRECTORY_BYTES_MAX => {
                self.outputs.push(Output::Directory(from.addr, section.body.to_vec()));
                Ok(())
            }
            Kind::Directory => Err(DropReason::BadSection),
            Kind::Service => self.on_service(from, section),
            // From an unverified address, these may be replays of packets meant for another
            // receiver.
            Kind::Heard | Kind::Probe | Kind::Probed if from.verification != Standing::Proven => {
                Ok(())
            }
            Kind::Heard => {
                let period = self.membership.multicast_period();
                let until = now.at + period * MULTICAST_VALID_PERIODS + Duration::from_secs(1);
                self.spread.hears_multicast(from.origin.peer, until);
                Ok(())
            }
            Kind::Probe => {
                self.on_probe(from, section);
                Ok(())
            }
            Kind::Keys => self.on_keys(&from, section),
            // Already handled by `authorize`.
            Kind::Challenge | Kind::Response => Ok(()),
            Kind::FreshnessQuery => self.on_freshness_query(from, section),
            Kind::FreshnessReply => self.on_freshness_reply(now, from, section),
            Kind::Listing => self.on_listing(now, from, section),
            Kind::Farewell => self.on_farewell(now, from, section),
            Kind::Probed => {
                self.spread.probed(from.origin.peer, section.word as usize, now.at);
                Ok(())
            }
        }
    }

    fn on_service(&mut self, from: PacketSource, section: &Section<'_>) -> Result<(), DropReason> {
        if from.verification != Standing::Proven || self.spread.addr_of(from.origin.peer).is_none()
        {
            return Ok(());
        }
        if !self.outputs.has_capacity() {
            return Err(DropReason::Backlog);
        }
        self.outputs.push(Output::Service(from.origin, section.body.to_vec()));
        Ok(())
    }

    fn on_swim(&mut self, now: Now, section: &Section<'_>) -> Result<(), DropReason> {
        let result = self.membership.handle_packet(now.at, section.body);
        result.map_err(|error| match error {
            MemberError::TooLong { .. } | MemberError::Malformed(_) => DropReason::BadMember,
            MemberError::Namesake => DropReason::Namesake,
            MemberError::Full => DropReason::MemberLimit,
            MemberError::OutOfPlace => DropReason::OutOfPlace,
        })
    }

    fn is_duplicate(&self, head: &BatchHead) -> bool {
        self.streams.is_duplicate(head.origin, head.first, head.last())
    }

    fn on_batch(
        &mut self,
        now: Now,
        from: PacketSource,
        flags: u8,
        head: BatchHead,
        wire: &[u8],
    ) -> Result<(), DropReason> {
        let own = self.streams.own();
        if head.origin == own {
            return Ok(());
        }
        if self.is_duplicate(&head) {
            self.stats.batches_duplicate += 1;
            return Ok(());
        }
        let last = head.last();
        self.check_claim(now, &from, head.origin, last)?;
        if !self.outputs.has_capacity() {
            // Record the head, so that the batch is pulled once the driver catches up.
            let head = Head { origin: head.origin, head: last, floor: Seq(1) };
            self.on_head(now, from.origin.peer, head)?;
            return Err(DropReason::Backlog);
        }
        let BatchHead { origin, first, count, base, raw_len, form, interval } = head;
        let wire = self.streams.copy_of(wire);
        let batch = Batch { first, count, base, raw_len, form, wire };
        let body = batch.open()?;
        if self.clock.observe(base, now.wall).is_err() {
            self.record_clock_ahead(now, &from, origin);
        }
        if self.streams.receive(origin, batch.clone(), now.at)? == Receipt::Duplicate {
            return Ok(());
        }
        self.stats.records_applied += u64::from(count);
        self.stats.batches_applied += 1;
        self.repair.digests.ask_soon(now.at);
        self.horizon.applied(origin);
        if self.streams.is_missing(origin) {
            self.streams.revealed(origin, from.origin.peer);
            self.schedule_pull(now, from.origin.peer, origin);
        } else {
            self.repair.gap_closed(origin, now.at);
        }
        // Only the origin's current generation needs acknowledgements.
        if from.origin == origin || self.spread.addr_of(origin.peer).is_some() {
            let members = self.spread.members().len();
            self.spread.acks.received(origin, batch.wire.len(), members, now.at);
            if body.is_urgent() {
                self.spread.acks.urgent(origin, members, now.at);
            }
        }
        if let Some(interval) = interval {
            self.spread.relay(origin, &batch, interval, from.origin.peer, &mut self.rng);
        }
        self.journal(origin, &batch, || {
            let unmarked = if from.origin == origin { Route::Direct } else { Route::Relayed };
            let route = if flags & section::FLAG_REPAIR == 0 { unmarked } else { Route::Repaired };
            Hop::Received(route, from.origin.peer)
        });
        self.outputs.push(Output::Apply(Arrival { origin, first, count, base, body }));
        Ok(())
    }

    /// Records a head that a peer reported, and schedules a pull if records are missing.
    pub(super) fn on_head(&mut self, now: Now, from: PeerId, head: Head) -> Result<(), DropReason> {
        if self.streams.hear(head, from, now.at)? && !self.retirements.is_pending(head.origin) {
            self.schedule_pull(now, from, head.origin);
        }
        Ok(())
    }

    fn schedule_pull(&mut self, now: Now, from: PeerId, origin: Origin) {
        self.repair.want(origin, Some(from), now.at, self.rng.below(100));
    }

    fn on_heads(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let mut forgotten = Vec::new();
        let heads = Heads::take(section)?;
        let (flags, first_origin) = (heads.flags, heads.iter().next());
        let first_origin = first_origin.map_or(from.origin, |head| head.origin);
        for head in heads.iter() {
            if self.streams.forgotten(head.origin).is_some_and(|last_seq| head.head <= last_seq) {
                forgotten.push(head.origin);
                continue;
            }
            if !self.is_trusted_about(now, &from, head.origin)
                || self.is_early_retirement(head, flags)
            {
                continue;
            }
            if let Err(reason) = self.check_claim(now, &from, head.origin, head.head) {
                self.record_violation(now, &from, reason);
                self.count_drop(reason);
                continue;
            }
            self.on_head(now, from.origin.peer, head)?;
        }
        if !forgotten.is_empty() {
            self.send_forgotten(from, forgotten);
        }
        if flags & (Heads::LEAVING | Heads::ACCEPTED) != 0 {
            self.on_handover(from, &heads);
        }
        if flags & Heads::ACK_WANTED != 0 {
            let is_own_stream = first_origin == from.origin;
            if is_own_stream {
                self.streams.ensure_tracked(first_origin, now.at)?;
            }
            if is_own_stream && self.spread.addr_of(first_origin.peer).is_some() {
                self.spread.acks.wanted(first_origin, now.at);
            } else if from.verification == Standing::Proven {
                // A joining peer that is not a member yet, or the stream of a previous generation.
                self.spread.acks.asked(from.addr, first_origin);
            }
        }
        if flags & Heads::WANTED != 0 {
            self.trust.limits.check_heads(now.at, from.addr)?;
            // From now on, no peer that relies on this one's proofs can overlook the joining peer.
            self.horizon.learn(from.origin, now.at);
            let start = self.control.len();
            self.send_departures(now, from.addr);
            self.send_key_requests(now, from.addr);
            let extra_flags = if self.streams.joined() { 0 } else { Heads::FROM_JOINER };
            self.control.all_heads(from.addr, &self.streams, extra_flags, start);
        }
        if flags & Heads::ALL != 0 {
            self.on_join_response(
                now,
                from.origin.peer,
                Some((section.word, flags & Heads::FROM_JOINER != 0)),
            );
        } else if flags & Heads::CONTINUED != 0 {
            self.on_join_response(now, from.origin.peer, None);
        }
        Ok(())
    }

    fn on_pulled(&mut self, now: Now, from: PacketSource, mut response: Pulled) {
        response.gone.retain(|range| self.is_trusted_about(now, &from, range.origin));
        response.absent.retain(|range| self.is_trusted_about(now, &from, range.origin));
        // A quarantined peer cannot be a witness for other streams. Waiting for it would never end.
        let origin_peer =
            response.gone.iter().chain(&response.absent).next().map(|range| range.origin.peer);
        let trust = &self.trust;
        let can_witness =
            |peer: &PeerId| origin_peer == Some(*peer) || trust.is_trusted(now.at, *peer);
        let live: Vec<PeerId> = self.spread.members().iter().copied().filter(can_witness).collect();
        let peer = from.origin.peer;
        self.repair.answered(peer, &response, &self.streams, &live, now.at, &mut self.rng);
    }

    fn on_digest(
        &mut self,
        now: Now,
        from: PacketSource,
        digest: &Digest,
    ) -> Result<(), DropReason> {
        let local = self.streams.fingerprint();
        if !digest.ask
            && let Some(rtt) = self.repair.digests.answered(from.origin.peer, digest.nonce, now.at)
        {
            self.repair.measured(from.origin.peer, rtt);
        }
        let differs = |bucket: usize| local[bucket] != digest.buckets[bucket];
        if (0..local.len()).any(differs) {
            self.trust.limits.check_heads(now.at, from.addr)?;
            self.control.heads(from.addr, &self.streams, differs, 0);
        }
        if digest.ask {
            let response = Digest { ask: false, nonce: digest.nonce, buckets: local };
            self.control.digest(from.addr, &response);
        }
        Ok(())
    }

    fn on_hello(
        &mut self,
        now: Now,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        let hello = Hello::decode(section.body).map_err(|_| DropReason::BadMember)?;
        if hello.kind == HelloKind::Request && from.verification != Standing::Proven {
            // Challenge the sender instead. A hello reply piggybacks heads, so it is larger than
            // the request.
            return Ok(());
        }
        let multicast = from.via == Via::Multicast;
        if hello.kind == HelloKind::Reply {
            // The membership is about to send to this peer.
            self.route_to(&hello.from);
            // A replayed packet can come from any address, so it must not redirect traffic.
            if from.verification == Standing::Proven {
                self.observe_source(now, hello.from.peer(), from.addr);
            }
        }
        self.founding.is_sought |= hello.kind == HelloKind::Request;
        let is_request = hello.kind == HelloKind::Request && !multicast;
        self.membership.handle_hello(now.at, hello, from.addr, multicast);
        let is_member = self.spread.addr_of(from.origin.peer).is_some();
        if is_request
            && !is_member
            && self.member(from.origin.peer).is_some_and(|member| member.addr == from.addr)
        {
            self.futile_hellos.record(from.origin.peer, now.at);
        }
        if multicast && is_member && from.verification == Standing::Proven {
            self.control.multicast_ack(from.addr);
        }
        Ok(())
    }
}
