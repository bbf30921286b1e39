//! Reusable receive buffers.
//!
//! One arena serves any number of sockets in turn. Each receive call overwrites it, and datagrams
//! are read in place until the next call. A buffer holds one datagram, or several of equal size
//! coalesced by generic receive offload (GRO), which the arena splits again.

use std::{net::SocketAddr, slice::ChunksExactMut};

use quinn_udp::RecvMeta;

use super::counters::Traffic;

/// Maximum messages per receive call, which is the `recvmmsg` batch size of `quinn-udp`.
pub(super) const SLOTS: usize = 32;

/// Buffers passed to a receive call, unless the previous call filled all of its buffers. Each
/// buffer adds overhead, and datagrams usually arrive one at a time.
const SLOTS_INITIAL: usize = 4;

/// Size of each buffer. The largest UDP payload is 65,527 bytes and GRO never coalesces more than
/// that, so a buffer of this size is never completely filled.
const SLOT_BYTES: usize = 64 * 1024;

/// One received datagram, borrowed from the arena.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received<'a> {
    /// The source address. IPv4 senders have an IPv4 address, even on a dual-stack socket.
    pub(crate) from: SocketAddr,
    /// The UDP payload.
    pub(crate) bytes: &'a [u8],
    /// Whether the datagram may have been truncated to fit its buffer.
    pub(crate) truncated: bool,
}

/// Buffers for one receive call. Reserves 2 MiB of address space, whose pages are touched on
/// demand.
#[derive(Debug)]
pub(crate) struct RecvArena {
    bytes: Box<[u8]>,
    slot_bytes: usize,
    metas: [RecvMeta; SLOTS],
    messages: usize,
    /// The number of buffers to pass to the next receive call.
    batch_size: usize,
}

impl Default for RecvArena {
    fn default() -> Self {
        Self::new()
    }
}

impl RecvArena {
    pub(crate) fn new() -> Self {
        Self::with_slot_bytes(SLOT_BYTES)
    }

    /// Creates an arena with a custom buffer size, which lets tests cause truncation.
    pub(super) fn with_slot_bytes(slot_bytes: usize) -> Self {
        Self {
            bytes: vec![0; slot_bytes * SLOTS].into_boxed_slice(),
            slot_bytes,
            metas: [RecvMeta::default(); SLOTS],
            messages: 0,
            batch_size: SLOTS_INITIAL,
        }
    }

    /// Returns the datagrams of the last receive call in arrival order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Received<'_>> {
        self.messages().flat_map(|(meta, bytes)| {
            // A message that fills its buffer exactly may have been truncated.
            let is_truncated = bytes.len() == self.slot_bytes;
            let stride = meta.stride;
            let count = datagram_count(meta, bytes);
            (0..count).map(move |index| {
                let start = index * stride;
                let end = (start + stride).min(bytes.len());
                Received {
                    from: meta.addr,
                    bytes: &bytes[start..end],
                    truncated: is_truncated && index + 1 == count,
                }
            })
        })
    }

    /// Discards the received datagrams.
    pub(super) const fn clear(&mut self) {
        self.messages = 0;
    }

    /// Calls `fill` to receive messages into the buffers. It must store each message's source and
    /// length in the matching `RecvMeta`, and return the number of messages.
    pub(super) fn fill<E>(
        &mut self,
        fill: impl FnOnce(ChunksExactMut<'_, u8>, &mut [RecvMeta]) -> Result<usize, E>,
    ) -> Result<usize, E> {
        self.messages = 0;
        let batch_size = std::mem::replace(&mut self.batch_size, SLOTS_INITIAL);
        let slots = self.bytes[..batch_size * self.slot_bytes].chunks_exact_mut(self.slot_bytes);
        let filled = fill(slots, &mut self.metas[..batch_size])?.min(batch_size);
        if filled == batch_size {
            self.batch_size = SLOTS;
        }
        for meta in &mut self.metas[..filled] {
            meta.addr = canonical(meta.addr);
            meta.len = meta.len.min(self.slot_bytes);
        }
        self.messages = filled;
        Ok(filled)
    }

    /// Returns the traffic of the last receive call and the number of truncated datagrams.
    pub(super) fn traffic(&self) -> (Traffic, u64) {
        let mut traffic = Traffic::default();
        let mut truncated = 0;
        for (meta, bytes) in self.messages() {
            traffic.add(meta.addr.ip(), datagram_count(meta, bytes), bytes.len());
            truncated += u64::from(bytes.len() == self.slot_bytes);
        }
        (traffic, truncated)
    }

    fn messages(&self) -> impl Iterator<Item = (&RecvMeta, &[u8])> {
        let slots = self.bytes.chunks_exact(self.slot_bytes);
        self.metas[..self.messages].iter().zip(slots).map(|(meta, slot)| (meta, &slot[..meta.len]))
    }
}

/// Returns the number of datagrams in a message. An empty message is one empty datagram.
fn datagram_count(meta: &RecvMeta, bytes: &[u8]) -> usize {
    bytes.len().div_ceil(meta.stride.max(1)).max(1)
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
pub(super) const fn canonical(address: SocketAddr) -> SocketAddr {
    match address {
        SocketAddr::V6(v6) if v6.ip().to_ipv4_mapped().is_some() => {
            SocketAddr::new(address.ip().to_canonical(), v6.port())
        }
        other => other,
    }
}
