//! Batched fan-out of equal-sized datagrams to many destinations or to a multicast group.
//!
//! With generic segmentation offload (GSO) a sequence of datagrams takes one message per
//! destination, and otherwise one per datagram. Each system call sends as many messages as fit. A
//! destination that the kernel rejects is counted in the [`SendReport`] and skipped. When the send
//! buffer is full, [`UdpPort::send_fan_out`] waits for a bounded time; the other methods stop and
//! leave the rest to the caller.

use std::{
    io,
    net::{IpAddr, SocketAddr, SocketAddrV6},
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{
    counters::{SendErrorKind, SendErrors, Traffic},
    multicast::MulticastGroup,
    sys::{Egress, Message},
    udp::UdpPort,
    wait,
};
use crate::log;

/// Maximum datagrams per GSO message. This is the kernel's original limit; newer kernels allow 128.
const GSO_SEGMENTS_MAX: usize = 64;

/// Maximum bytes per GSO message, which must not exceed the 65,507 bytes of an IPv4 UDP payload.
const GSO_BYTES_MAX: usize = 65_000;

/// Default time to wait for space in the send buffer. A gigabit link drains 600 KB in this time. If
/// the buffer is still full, repairing the loss later is better than blocking longer.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_millis(5);

/// The outcome of sending datagrams to a list of destinations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub(crate) struct SendReport {
    /// The number of leading destinations that are finished: the kernel either accepted all of
    /// their datagrams or rejected them.
    pub(crate) completed: usize,
    /// The number of destinations skipped because the send buffer was full. The first of them may
    /// have been sent some of the datagrams.
    pub(crate) unsent: usize,
    /// Datagrams accepted by the kernel.
    pub(crate) datagrams: u64,
    /// Rejected destinations by cause.
    pub(crate) errors: SendErrors,
    /// Unicast destinations rejected because a datagram exceeds the MTU of their interface.
    pub(crate) too_large: Vec<SocketAddr>,
}

impl UdpPort {
    /// Like [`Self::send_fan_out`], but stops as soon as the send buffer is full.
    #[cfg(test)]
    pub(super) fn try_send_fan_out(
        &self,
        dests: &[SocketAddr],
        segments: &[u8],
        segment_size: usize,
    ) -> SendReport {
        self.send_now(&Transmit::new(Targets::Unicast(dests), segments, segment_size))
    }

    /// Splits `segments` into datagrams of `segment_size` bytes and sends them to each destination.
    ///
    /// The last datagram may be shorter. A size of 0 or above the total length yields one datagram,
    /// and empty input sends nothing. Waits up to `timeout` in total for space in the send buffer.
    pub(crate) fn send_fan_out(
        &self,
        dests: &[SocketAddr],
        segments: &[u8],
        segment_size: usize,
        timeout: Duration,
    ) -> SendReport {
        let transmit = Transmit::new(Targets::Unicast(dests), segments, segment_size);
        let mut progress = Progress::default();
        let mut deadline = None;
        while !self.drive(&transmit, &mut progress) {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + timeout);
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }
            wait::until_writable(&self.socket, remaining);
        }
        self.finish(&transmit, progress)
    }

    /// Sends the datagrams to `group` once per joined interface, without blocking.
    ///
    /// They are sent from this socket's address, so that receivers can reply to it. The report
    /// counts each interface as a destination.
    pub(crate) fn send_multicast(
        &self,
        group: &MulticastGroup,
        segments: &[u8],
        segment_size: usize,
    ) -> SendReport {
        self.send_now(&Transmit::new(Targets::Multicast(group), segments, segment_size))
    }

    fn send_now(&self, transmit: &Transmit<'_>) -> SendReport {
        let mut progress = Progress::default();
        self.drive(transmit, &mut progress);
        self.finish(transmit, progress)
    }

    fn finish(&self, transmit: &Transmit<'_>, progress: Progress) -> SendReport {
        let completed = progress.position.target;
        let unsent = transmit.targets.len() - completed;
        self.stats.record_unsent(unsent);
        let Progress { datagrams, errors, too_large, .. } = progress;
        SendReport { completed, unsent, datagrams, errors, too_large }
    }

    /// Sends until the transmit is complete (`true`) or the send buffer is full (`false`).
    fn drive(&self, transmit: &Transmit<'_>, progress: &mut Progress) -> bool {
        // A target whose GSO message was rejected is retried without GSO. If the retry succeeds,
        // GSO is unsupported; otherwise the target itself is at fault.
        let mut retry_without_gso = None;
        while progress.position.target < transmit.targets.len() {
            let is_retry = retry_without_gso == Some(progress.position.target);
            let use_gso = !is_retry && self.gso_enabled.load(Relaxed);
            let plan = Plan {
                transmit,
                message_len: if use_gso { transmit.gso_message_len() } else { transmit.segment },
                end: if is_retry { progress.position.target + 1 } else { transmit.targets.len() },
                local: self.local,
            };
            match self.send_batch(&plan, progress.position) {
                Ok(sent) => {
                    if is_retry {
                        self.gso_enabled.store(false, Relaxed);
                        let local = self.local;
                        log::info!(%local, "UDP segmentation offload is unavailable");
                    }
                    self.stats.record_sent(progress.advance(&plan, sent));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.stats.record_blocked();
                    return false;
                }
                Err(error) if plan.uses_gso_at(progress.position) && may_be_gso_error(&error) => {
                    retry_without_gso = Some(progress.position.target);
                }
                Err(error) => {
                    let kind = SendErrorKind::from_error(&error);
                    self.stats.record_send_error(kind);
                    progress.errors.add(kind);
                    if let (SendErrorKind::TooLarge, Targets::Unicast(dests)) =
                        (kind, &transmit.targets)
                    {
                        progress.too_large.push(dests[progress.position.target]);
                    }
                    progress.position = Cursor { target: progress.position.target + 1, offset: 0 };
                }
            }
        }
        true
    }

    /// Makes one system call with the messages starting at `position`, and returns how many were
    /// sent.
    fn send_batch(&self, plan: &Plan<'_>, position: Cursor) -> io::Result<usize> {
        self.stats.record_send_call();
        self.backend.send(&self.socket, plan.messages(position))
    }
}

/// Returns `true` if `error` may mean that GSO is unsupported.
///
/// The kernel returns `EIO` if the interface lacks checksum offload. Old kernels return `EINVAL`,
/// which is also the error for segments above the MTU.
fn may_be_gso_error(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EINVAL))
}

/// The destinations of a [`Transmit`].
enum Targets<'a> {
    Unicast(&'a [SocketAddr]),
    Multicast(&'a MulticastGroup),
}

impl Targets<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Unicast(dests) => dests.len(),
            Self::Multicast(group) => group.interfaces().len(),
        }
    }

    /// Returns the destination and outgoing interface of one target, for a socket bound to `local`.
    fn get(&self, index: usize, local: SocketAddr) -> (SocketAddr, Option<Egress>) {
        match self {
            Self::Unicast(dests) => (adapt_destination(local, dests[index], 0), None),
            Self::Multicast(group) => {
                let interface = &group.interfaces()[index];
                let source = match local.ip() {
                    IpAddr::V4(ip) if !ip.is_unspecified() => Some(ip),
                    _ => None,
                };
                let egress = Egress { index: interface.index, v4: interface.first_v4(), source };
                (adapt_destination(local, group.addr(), interface.index), Some(egress))
            }
        }
    }
}

/// Adapts `to` for a socket bound to `local`: maps IPv4 addresses on an IPv6 socket, and sets the
/// scope ID of IPv6 addresses if an interface is given.
fn adapt_destination(local: SocketAddr, to: SocketAddr, interface: u32) -> SocketAddr {
    match to {
        SocketAddr::V4(v4) if local.is_ipv6() => {
            SocketAddrV6::new(v4.ip().to_ipv6_mapped(), v4.port(), 0, 0).into()
        }
        SocketAddr::V6(mut v6) if interface != 0 => {
            v6.set_scope_id(interface);
            v6.into()
        }
        other => other,
    }
}

/// A sequence of equal-sized datagrams and their destinations.
struct Transmit<'a> {
    targets: Targets<'a>,
    bytes: &'a [u8],
    segment: usize,
}

impl<'a> Transmit<'a> {
    fn new(targets: Targets<'a>, bytes: &'a [u8], segment_size: usize) -> Self {
        let targets = if bytes.is_empty() { Targets::Unicast(&[]) } else { targets };
        let segment = if segment_size == 0 { bytes.len() } else { segment_size.min(bytes.len()) };
        Self { targets, bytes, segment }
    }

    /// Returns the number of bytes per message when GSO is used.
    fn gso_message_len(&self) -> usize {
        let datagrams = (GSO_BYTES_MAX / self.segment).clamp(1, GSO_SEGMENTS_MAX);
        datagrams * self.segment
    }
}

/// A position within a [`Transmit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Cursor {
    target: usize,
    /// Bytes already sent to this target.
    offset: usize,
}

#[derive(Clone, Debug, Default)]
struct Progress {
    position: Cursor,
    datagrams: u64,
    errors: SendErrors,
    too_large: Vec<SocketAddr>,
}

impl Progress {
    /// Advances past `messages` sent messages and returns their traffic.
    fn advance(&mut self, plan: &Plan<'_>, messages: usize) -> Traffic {
        let mut volume = Traffic::default();
        for _ in 0..messages {
            let len = plan.bytes_at(self.position).len();
            let (to, _) = plan.transmit.targets.get(self.position.target, plan.local);
            volume.add(to.ip().to_canonical(), len.div_ceil(plan.transmit.segment), len);
            self.position = plan.after(self.position);
        }
        self.datagrams += volume.packets;
        volume
    }
}

/// The division of a [`Transmit`] into messages.
struct Plan<'a> {
    transmit: &'a Transmit<'a>,
    /// Bytes per message, which is a multiple of the segment size.
    message_len: usize,
    /// The exclusive upper bound of the target indices.
    end: usize,
    local: SocketAddr,
}

impl<'a> Plan<'a> {
    fn bytes_at(&self, position: Cursor) -> &'a [u8] {
        let bytes = self.transmit.bytes;
        &bytes[position.offset..bytes.len().min(position.offset + self.message_len)]
    }

    fn after(&self, position: Cursor) -> Cursor {
        let offset = position.offset + self.message_len;
        if offset < self.transmit.bytes.len() {
            Cursor { offset, ..position }
        } else {
            Cursor { target: position.target + 1, offset: 0 }
        }
    }

    fn uses_gso_at(&self, position: Cursor) -> bool {
        self.bytes_at(position).len() > self.transmit.segment
    }

    fn messages(&self, from: Cursor) -> impl Iterator<Item = Message<'a>> {
        let mut position = from;
        std::iter::from_fn(move || {
            if position.target >= self.end {
                return None;
            }
            let bytes = self.bytes_at(position);
            let (to, egress) = self.transmit.targets.get(position.target, self.local);
            // Skip GSO for a single datagram: it is unnecessary, and some drivers handle it badly.
            let segment = if bytes.len() > self.transmit.segment {
                u16::try_from(self.transmit.segment).ok()
            } else {
                None
            };
            position = self.after(position);
            Some(Message { to, bytes, segment, egress })
        })
    }
}
