//! Tells a sender that its key or its cluster name is wrong (W-35).
//!
//! Such a peer would otherwise see only silence, as behind a firewall. A refusal is not
//! authenticated, so it affects nothing but the text of a diagnosis.

use std::net::SocketAddr;
use std::time::Duration;

use super::Node;
use crate::admit::{Bucket, Rate};
use crate::error::DropReason;
use crate::key::KeyId;
use crate::time::{Instant, Now};
use crate::wire::packet::{HEADER_BYTES, Header, SenderId};

/// The first byte, which differs from that of a packet.
const MAGIC: u8 = 0x52;
const OTHER_KEY: u8 = 1;
const OTHER_CLUSTER: u8 = 2;
const REFUSAL_BYTES: usize = 2 + size_of::<SenderId>();
const _: () = assert!(REFUSAL_BYTES < HEADER_BYTES, "a refusal must not amplify its cause");
/// A misconfigured peer repeats its hello, so it soon gets one of these.
const RATE: Rate = Rate { burst: 16, per_second: 8 };
/// How long a refusal is reported. A sweep over the ports of a few hosts repeats in this time.
const REPORT_DURATION: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The refusal to send. A later one replaces it.
    pending: Option<(SocketAddr, u8, SenderId)>,
    limit: Bucket,
    received: Option<(Instant, SocketAddr, DropReason)>,
}

impl Refusals {
    /// Writes the pending refusal to `buf`, and returns its destination.
    pub(super) fn poll_transmit(&mut self, buf: &mut Vec<u8>) -> Option<SocketAddr> {
        let (to, reason, sender) = self.pending.take()?;
        buf.clear();
        buf.extend([MAGIC, reason].into_iter().chain(sender));
        Some(to)
    }
}

impl Node {
    /// Returns the peer that last refused this one, if one did so in the last minute, and either
    /// [`DropReason::UnknownKey`] or [`DropReason::ForeignCluster`].
    #[doc(hidden)]
    #[must_use]
    pub fn refused_by(&self, now: Now) -> Option<(SocketAddr, DropReason)> {
        let (at, from, reason) = self.refusals.received?;
        (now.at < at + REPORT_DURATION).then_some((from, reason))
    }

    /// Responds to a datagram with an unknown key or another cluster. A sender that has neither the
    /// cluster name nor a key ID gets no response, so a port scan does not reveal this peer.
    pub(super) fn refuse(&mut self, now: Instant, to: SocketAddr, datagram: &[u8]) {
        let Some(Header { key_id, cluster, sender, .. }) = Header::peek(datagram) else { return };
        let reason = if cluster == self.config.cluster.tag() {
            OTHER_KEY
        } else if self.gate.method(KeyId::new(key_id)).1 == key_id {
            OTHER_CLUSTER
        } else {
            return;
        };
        if self.refusals.limit.take(now, RATE, 1) {
            self.refusals.pending = Some((to, reason, sender));
        }
    }

    /// Records the datagram if it refuses a packet of this process, and returns whether it does.
    pub(super) fn take_refusal(&mut self, now: Instant, from: SocketAddr, datagram: &[u8]) -> bool {
        let reason = match datagram.split_first_chunk() {
            Some((_, sender)) if sender != self.config.sender => return false,
            Some(([MAGIC, OTHER_KEY], _)) => DropReason::UnknownKey,
            Some(([MAGIC, OTHER_CLUSTER], _)) => DropReason::ForeignCluster,
            _ => return false,
        };
        self.refusals.received = Some((now, from, reason));
        true
    }
}
