//! Path MTU probes, and reporting of paths that cannot carry full-size packets.

use std::net::SocketAddr;

use super::receive::MULTICAST_VALID_PERIODS;
use super::{Node, PacketSource};
use crate::id::PeerId;
use crate::limits::{PACKET_BYTES_LEAST, PACKET_BYTES_SAFE, PROBE_BYTES_LEAST};
use crate::spread::{MtuProbe, PathFault, PathView};
use crate::time::Now;
use crate::wire::section::{PROBE_BLOCKED, PROBE_NARROW, Section};

impl Node {
    /// Reports that the operating system rejected a packet of `bytes` to `to` as too large.
    ///
    /// The next [`Node::poll_transmit`] uses smaller packets, and the lost records are repaired.
    pub fn handle_refused(&mut self, now: Now, to: SocketAddr, bytes: usize) {
        self.spread.refused(to, bytes, now.at);
        self.needs_drive = true;
    }

    /// Returns the packet size that every path is known to carry, in bytes.
    #[must_use]
    pub fn packet_bytes(&self) -> usize {
        self.spread.packet_bytes_least()
    }

    /// Describes the path to a peer, if it is a live member.
    #[must_use]
    pub fn path(&self, peer: PeerId, now: Now) -> Option<PathView> {
        let grace = self.membership.multicast_period() * MULTICAST_VALID_PERIODS;
        self.spread.path(peer, now.at, grace)
    }

    /// Returns the paths to and from live members that cannot carry normal-size packets.
    pub fn path_faults(&self) -> impl Iterator<Item = (PeerId, PathFault)> {
        self.spread.path_faults()
    }

    /// Returns the live members that report a [`PathFault::Narrow`] path to this peer.
    pub fn narrow_senders(&self) -> impl Iterator<Item = PeerId> {
        self.spread.narrow_senders()
    }

    /// Probes the path to a peer that pulled more than a minimum-size packet holds, because the
    /// original packet may have been too large.
    pub(super) fn suspect_path(&mut self, peer: PeerId, now: Now) {
        if !self.config.bugs().paths_trusted {
            self.spread.doubt_path(peer, now.at);
        }
    }

    pub(super) fn probe_path(&mut self, probe: &MtuProbe) {
        let is_narrow = self.spread.packet_bytes_to(probe.peer) < PACKET_BYTES_SAFE;
        for &bytes in &probe.sizes {
            let flags = match bytes {
                PROBE_BYTES_LEAST if probe.is_blocked => PROBE_BLOCKED,
                PACKET_BYTES_LEAST if is_narrow => PROBE_NARROW,
                _ => 0,
            };
            self.control.probe(probe.to, (bytes, flags), self.gate.overhead());
        }
    }

    pub(super) fn on_probe(&mut self, from: PacketSource, section: &Section<'_>) {
        self.control.probe_ack(from.addr, u32::try_from(from.bytes).unwrap_or(u32::MAX));
        let blocked = section.flags & PROBE_BLOCKED != 0;
        if blocked || from.bytes >= PACKET_BYTES_LEAST {
            self.spread.told_of_path(from.origin.peer, blocked);
        }
        let narrow = section.flags & PROBE_NARROW != 0;
        if narrow || from.bytes >= PACKET_BYTES_SAFE {
            self.spread.told_of_narrow_path(from.origin.peer, narrow);
        }
    }
}
