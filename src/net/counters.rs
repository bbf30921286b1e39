//! Per-socket traffic counters.
//!
//! The counters are relaxed atomics, because each is an independent statistic that orders nothing
//! else. Bytes are counted both as UDP payload and on the wire, including IP and UDP headers.

use std::{
    io,
    net::IpAddr,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// Size of the IPv4 header (without options) and the UDP header.
const HEADER_BYTES_V4: u64 = 20 + 8;
/// Size of the IPv6 header (without extensions) and the UDP header.
const HEADER_BYTES_V6: u64 = 40 + 8;

/// A snapshot of a socket's monotonic counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    /// Datagrams received.
    pub(crate) packets_in: u64,
    /// Payload bytes received.
    pub(crate) bytes_in: u64,
    /// Bytes received, including IP and UDP headers.
    pub(crate) wire_bytes_in: u64,
    /// Receive system calls, including those that returned no data.
    pub(crate) calls_in: u64,
    /// Datagrams that did not fit their buffer.
    pub(crate) truncated: u64,
    /// Ignored receive errors that were caused by an earlier outgoing datagram.
    pub(crate) recv_errors: u64,
    /// Datagrams accepted by the kernel.
    pub(crate) packets_out: u64,
    /// Payload bytes sent.
    pub(crate) bytes_out: u64,
    /// Bytes sent, including IP and UDP headers.
    pub(crate) wire_bytes_out: u64,
    /// Send system calls, including failed ones.
    pub(crate) calls_out: u64,
    /// Sends that found the send buffer full.
    pub(crate) blocked: u64,
    /// Destinations skipped because the send buffer stayed full.
    pub(crate) unsent: u64,
    /// Destinations that the kernel rejected, by cause.
    pub(crate) errors: SendErrors,
}

/// Send failures by cause. A failure aborts the transmit for that destination only.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SendErrors {
    /// No socket is listening at the destination.
    pub(crate) refused: u64,
    /// There is no route, or the host or network is down.
    pub(crate) unreachable: u64,
    /// The datagram exceeds the interface's MTU. IP fragmentation is disabled.
    pub(crate) too_large: u64,
    /// The kernel had no memory or queue space.
    pub(crate) no_buffers: u64,
    /// The send was not permitted, because of a packet filter or a broadcast address.
    pub(crate) denied: u64,
    /// Any other error, such as port 0 or the wrong address family.
    pub(crate) other: u64,
}

/// The cause of a send failure. See [`SendErrors`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SendErrorKind {
    Refused,
    Unreachable,
    TooLarge,
    NoBuffers,
    Denied,
    Other,
}

impl SendErrorKind {
    pub(super) fn from_error(error: &io::Error) -> Self {
        match error.raw_os_error() {
            Some(libc::ECONNREFUSED | libc::ECONNRESET) => Self::Refused,
            Some(
                libc::EHOSTUNREACH
                | libc::ENETUNREACH
                | libc::ENETDOWN
                | libc::EHOSTDOWN
                | libc::EADDRNOTAVAIL
                | libc::ENODEV
                | libc::ENXIO,
            ) => Self::Unreachable,
            Some(libc::EMSGSIZE) => Self::TooLarge,
            Some(libc::ENOBUFS | libc::ENOMEM) => Self::NoBuffers,
            Some(libc::EPERM | libc::EACCES) => Self::Denied,
            _ => Self::Other,
        }
    }
}

impl SendErrors {
    pub(crate) const fn total(&self) -> u64 {
        let Self { refused, unreachable, too_large, no_buffers, denied, other } = *self;
        refused + unreachable + too_large + no_buffers + denied + other
    }

    pub(super) fn add(&mut self, kind: SendErrorKind) {
        *match kind {
            SendErrorKind::Refused => &mut self.refused,
            SendErrorKind::Unreachable => &mut self.unreachable,
            SendErrorKind::TooLarge => &mut self.too_large,
            SendErrorKind::NoBuffers => &mut self.no_buffers,
            SendErrorKind::Denied => &mut self.denied,
            SendErrorKind::Other => &mut self.other,
        } += 1;
    }
}

/// The live counters behind [`Counters`].
#[derive(Debug, Default)]
pub(super) struct AtomicCounters {
    packets_in: AtomicU64,
    bytes_in: AtomicU64,
    wire_bytes_in: AtomicU64,
    calls_in: AtomicU64,
    truncated: AtomicU64,
    recv_errors: AtomicU64,
    packets_out: AtomicU64,
    bytes_out: AtomicU64,
    wire_bytes_out: AtomicU64,
    calls_out: AtomicU64,
    blocked: AtomicU64,
    unsent: AtomicU64,
    refused: AtomicU64,
    unreachable: AtomicU64,
    too_large: AtomicU64,
    no_buffers: AtomicU64,
    denied: AtomicU64,
    other: AtomicU64,
}

/// An amount of traffic, accumulated locally and added to the counters in one step.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Traffic {
    pub(super) packets: u64,
    pub(super) bytes: u64,
    pub(super) wire_bytes: u64,
}

impl Traffic {
    /// Adds `packets` datagrams exchanged with `peer`, whose payloads total `bytes`.
    pub(super) fn add(&mut self, peer: IpAddr, packets: usize, bytes: usize) {
        let header = if peer.is_ipv4() { HEADER_BYTES_V4 } else { HEADER_BYTES_V6 };
        self.packets += packets as u64;
        self.bytes += bytes as u64;
        self.wire_bytes += bytes as u64 + packets as u64 * header;
    }
}

impl AtomicCounters {
    pub(super) fn record_received(&self, traffic: Traffic, truncated: u64) {
        self.packets_in.fetch_add(traffic.packets, Relaxed);
        self.bytes_in.fetch_add(traffic.bytes, Relaxed);
        self.wire_bytes_in.fetch_add(traffic.wire_bytes, Relaxed);
        self.truncated.fetch_add(truncated, Relaxed);
    }

    pub(super) fn record_recv_calls(&self, calls: u64) {
        self.calls_in.fetch_add(calls, Relaxed);
    }

    pub(super) fn record_recv_error(&self) {
        self.recv_errors.fetch_add(1, Relaxed);
    }

    pub(super) fn record_sent(&self, traffic: Traffic) {
        self.packets_out.fetch_add(traffic.packets, Relaxed);
        self.bytes_out.fetch_add(traffic.bytes, Relaxed);
        self.wire_bytes_out.fetch_add(traffic.wire_bytes, Relaxed);
    }

    pub(super) fn record_send_call(&self) {
        self.calls_out.fetch_add(1, Relaxed);
    }

    pub(super) fn record_blocked(&self) {
        self.blocked.fetch_add(1, Relaxed);
    }

    pub(super) fn record_unsent(&self, destinations: usize) {
        self.unsent.fetch_add(destinations as u64, Relaxed);
    }

    pub(super) fn record_send_error(&self, kind: SendErrorKind) {
        match kind {
            SendErrorKind::Refused => &self.refused,
            SendErrorKind::Unreachable => &self.unreachable,
            SendErrorKind::TooLarge => &self.too_large,
            SendErrorKind::NoBuffers => &self.no_buffers,
            SendErrorKind::Denied => &self.denied,
            SendErrorKind::Other => &self.other,
        }
        .fetch_add(1, Relaxed);
    }

    pub(super) fn snapshot(&self) -> Counters {
        Counters {
            packets_in: self.packets_in.load(Relaxed),
            bytes_in: self.bytes_in.load(Relaxed),
            wire_bytes_in: self.wire_bytes_in.load(Relaxed),
            calls_in: self.calls_in.load(Relaxed),
            truncated: self.truncated.load(Relaxed),
            recv_errors: self.recv_errors.load(Relaxed),
            packets_out: self.packets_out.load(Relaxed),
            bytes_out: self.bytes_out.load(Relaxed),
            wire_bytes_out: self.wire_bytes_out.load(Relaxed),
            calls_out: self.calls_out.load(Relaxed),
            blocked: self.blocked.load(Relaxed),
            unsent: self.unsent.load(Relaxed),
            errors: SendErrors {
                refused: self.refused.load(Relaxed),
                unreachable: self.unreachable.load(Relaxed),
                too_large: self.too_large.load(Relaxed),
                no_buffers: self.no_buffers.load(Relaxed),
                denied: self.denied.load(Relaxed),
                other: self.other.load(Relaxed),
            },
        }
    }
}
