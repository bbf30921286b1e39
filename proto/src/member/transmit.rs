//! The queue of outgoing membership messages between foca and the driver.

use std::collections::VecDeque;
use std::net::SocketAddr;

use super::hello::Hello;
use crate::id::PeerId;

/// Maximum number of messages waiting for [`poll_transmit`](super::Membership::poll_transmit).
///
/// A burst of hellos to every known address, plus a packet to every indirect prober, fits many
/// times over. The limit is reached only if the driver fails to drain the queue after each input.
/// The newest message is then dropped and counted, which the protocol treats as packet loss.
pub(super) const TRANSMITS_MAX: usize = 4_096;

/// The destination of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// One address.
    Addr(SocketAddr),
    /// The multicast group of the mesh.
    Multicast,
}

/// The body of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberBody {
    /// A SWIM message, for [`handle_packet`](super::Membership::handle_packet) at the other end.
    Swim(Vec<u8>),
    /// A hello, for [`handle_hello`](super::Membership::handle_hello) at the other end.
    Hello(Hello),
}

/// One message to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberTransmit {
    /// The destination.
    pub to: Target,
    /// The intended recipient, if known.
    pub peer: Option<PeerId>,
    /// The message.
    pub body: MemberBody,
}

/// A bounded queue of outgoing messages.
#[derive(Debug, Default)]
pub(super) struct Transmits {
    queue: VecDeque<MemberTransmit>,
    dropped: u64,
}

impl Transmits {
    pub(super) fn push(&mut self, transmit: MemberTransmit) {
        if self.queue.len() < TRANSMITS_MAX {
            self.queue.push_back(transmit);
        } else {
            self.dropped += 1;
        }
    }

    pub(super) fn pop(&mut self) -> Option<MemberTransmit> {
        self.queue.pop_front()
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    pub(super) const fn dropped(&self) -> u64 {
        self.dropped
    }
}
