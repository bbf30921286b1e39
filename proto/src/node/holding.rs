//! Transport for opaque replica-to-replica messages between live members.

use super::Node;
use super::receive::PacketSource;
use crate::admit::Standing;
use crate::error::DropReason;
use crate::event::Output;
use crate::id::PeerId;
use crate::wire::packet::{HEADER_BYTES, PRELUDE_BYTES};
use crate::wire::section::{SECTION_HEADER_BYTES, Section};

impl Node {
    /// Sends a best-effort message of at most [`holding_bytes_max`](Self::holding_bytes_max) bytes
    /// to a peer's replicas.
    ///
    /// Returns `false` if the peer is not a live member or the send queue is full.
    pub fn send_holding(&mut self, to: PeerId, bytes: &[u8]) -> bool {
        let addr = self.spread.addr_of(to).filter(|_| bytes.len() <= self.holding_bytes_max(to));
        addr.is_some_and(|addr| self.control.holding(addr, bytes))
    }

    /// Returns the largest replica message that the path to a peer can carry, in bytes.
    #[must_use]
    pub fn holding_bytes_max(&self, to: PeerId) -> usize {
        let around = HEADER_BYTES + PRELUDE_BYTES + SECTION_HEADER_BYTES + self.gate.overhead();
        (self.spread.packet_bytes_to(to) - around) & !7
    }

    pub(super) fn on_holding(
        &mut self,
        from: PacketSource,
        section: &Section<'_>,
    ) -> Result<(), DropReason> {
        if from.standing != Standing::Proven || self.spread.addr_of(from.origin.peer).is_none() {
            return Ok(());
        }
        if !self.outputs.has_room() {
            return Err(DropReason::Backlog);
        }
        self.outputs.push(Output::Holding(from.origin, section.body.to_vec()));
        Ok(())
    }
}
