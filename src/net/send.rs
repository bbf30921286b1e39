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
    counters::{SendErrorKind, SendErrors, Volume},
    multicast::MulticastGroup,
    sys::{Message, Via},
    udp::UdpPort,
    wait,
};
use crate::log;

/// Maximum datagrams per GSO message. This is the kernel's original limit; newer kernels allow 128.
const SPLIT_DATAGRAMS_MAX: usize = 64;

/// Maximum bytes per GSO message, which must not exceed the 65,507 bytes of an IPv4 UDP payload.
const SPLIT_BYTES_MAX: usize = 65_000;

/// Default time to wait for space in the send buffer. A gigabit link drains 600 KB in this time. If
/// the buffer is still full, repairing the loss later is better than blocking longer.
pub(crate) const SEND_PATIENCE: Duration = Duration::from_millis(5);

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
    pub(super) fn send_fan(
        &self,
        dests: &[SocketAddr],
        segments: &[u8],
        segment_size: usize,
    ) -> SendReport {
        self.send_now(&Run::new(Targets::Each(dests), segments, segment_size))
    }

    /// Splits `segments` into datagrams of `segment_size` bytes and sends them to each destination.
    ///
    /// The last datagram may be shorter. A size of 0 or above the total length yields one datagram,
    /// and empty input sends nothing. Waits up to `timeout` in total for space in the send buffer.
    pub(crate) fn send_fan_all(
        &self,
        dests: &[SocketAddr],
        segments: &[u8],
        segment_size: usize,
        patience: Duration,
    ) -> SendReport {
        let run = Run::new(Targets::Each(dests), segments, segment_size);
        let mut progress = Progress::default();
        let mut deadline = None;
        while !self.drive(&run, &mut progress) {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + patience);
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            wait::until_writable(&self.socket, left);
        }
        self.conclude(&run, progress)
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
        self.send_now(&Run::new(Targets::Group(group), segments, segment_size))
    }

    fn send_now(&self, run: &Run<'_>) -> SendReport {
        let mut progress = Progress::default();
        self.drive(run, &mut progress);
        self.conclude(run, progress)
    }

    fn conclude(&self, run: &Run<'_>, progress: Progress) -> SendReport {
        let completed = progress.at.target;
        let unsent = run.targets.len() - completed;
        self.tally.unsent(unsent);
        let Progress { datagrams, errors, too_large, .. } = progress;
        SendReport { completed, unsent, datagrams, errors, too_large }
    }

    /// Sends until the transmit is complete (`true`) or the send buffer is full (`false`).
    fn drive(&self, run: &Run<'_>, progress: &mut Progress) -> bool {
        // A target whose GSO message was rejected is retried without GSO. If the retry succeeds,
        // GSO is unsupported; otherwise the target itself is at fault.
        let mut suspect = None;
        while progress.at.target < run.targets.len() {
            let is_suspect = suspect == Some(progress.at.target);
            let may_split = !is_suspect && self.may_split.load(Relaxed);
            let plan = Plan {
                run,
                span: if may_split { run.split_span() } else { run.segment },
                end: if is_suspect { progress.at.target + 1 } else { run.targets.len() },
                local: self.local,
            };
            match self.offer(&plan, progress.at) {
                Ok(taken) => {
                    if is_suspect {
                        self.may_split.store(false, Relaxed);
                        let local = self.local;
                        log::info!(%local, "UDP segmentation offload is unavailable");
                    }
                    self.tally.sent(progress.took(&plan, taken));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.tally.blocked();
                    return false;
                }
                Err(error) if plan.is_split_at(progress.at) && may_be_about_splitting(&error) => {
                    suspect = Some(progress.at.target);
                }
                Err(error) => {
                    let kind = SendErrorKind::of(&error);
                    self.tally.refused(kind);
                    progress.errors.add(kind);
                    if let (SendErrorKind::TooLarge, Targets::Each(dests)) = (kind, &run.targets) {
                        progress.too_large.push(dests[progress.at.target]);
                    }
                    progress.at = Cursor { target: progress.at.target + 1, offset: 0 };
                }
            }
        }
        true
    }

    /// Makes one system call with the messages starting at `position`, and returns how many were
    /// sent.
    fn offer(&self, plan: &Plan<'_>, at: Cursor) -> io::Result<usize> {
        self.tally.send_call();
        self.path.send(&self.socket, plan.messages(at))
    }
}

/// Returns `true` if `error` may mean that GSO is unsupported.
///
/// The kernel returns `EIO` if the interface lacks checksum offload. Old kernels return `EINVAL`,
/// which is also the error for segments above the MTU.
fn may_be_about_splitting(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EINVAL))
}

/// The destinations of a [`Transmit`].
enum Targets<'a> {
    Each(&'a [SocketAddr]),
    Group(&'a MulticastGroup),
}

impl Targets<'_> {
    fn len(&self) -> usize {
        match self {
            Self::Each(dests) => dests.len(),
            Self::Group(group) => group.interfaces().len(),
        }
    }

    /// Returns the destination and outgoing interface of one target, for a socket bound to `local`.
    fn get(&self, index: usize, local: SocketAddr) -> (SocketAddr, Option<Via>) {
        match self {
            Self::Each(dests) => (in_family_of(local, dests[index], 0), None),
            Self::Group(group) => {
                let interface = &group.interfaces()[index];
                let source = match local.ip() {
                    IpAddr::V4(ip) if !ip.is_unspecified() => Some(ip),
                    _ => None,
                };
                let via = Via { index: interface.index, v4: interface.first_v4(), source };
                (in_family_of(local, group.addr(), interface.index), Some(via))
            }
        }
    }
}

/// Adapts `to` for a socket bound to `local`: maps IPv4 addresses on an IPv6 socket, and sets the
/// scope ID of IPv6 addresses if an interface is given.
fn in_family_of(local: SocketAddr, to: SocketAddr, interface: u32) -> SocketAddr {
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
struct Run<'a> {
    targets: Targets<'a>,
    bytes: &'a [u8],
    segment: usize,
}

impl<'a> Run<'a> {
    fn new(targets: Targets<'a>, bytes: &'a [u8], segment_size: usize) -> Self {
        let targets = if bytes.is_empty() { Targets::Each(&[]) } else { targets };
        let segment = if segment_size == 0 { bytes.len() } else { segment_size.min(bytes.len()) };
        Self { targets, bytes, segment }
    }

    /// Returns the number of bytes per message when GSO is used.
    fn split_span(&self) -> usize {
        let datagrams = (SPLIT_BYTES_MAX / self.segment).clamp(1, SPLIT_DATAGRAMS_MAX);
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
    at: Cursor,
    datagrams: u64,
    errors: SendErrors,
    too_large: Vec<SocketAddr>,
}

impl Progress {
    /// Advances past `messages` sent messages and returns their traffic.
    fn took(&mut self, plan: &Plan<'_>, messages: usize) -> Volume {
        let mut volume = Volume::default();
        for _ in 0..messages {
            let len = plan.bytes_at(self.at).len();
            let (to, _) = plan.run.targets.get(self.at.target, plan.local);
            volume.add(to.ip().to_canonical(), len.div_ceil(plan.run.segment), len);
            self.at = plan.after(self.at);
        }
        self.datagrams += volume.packets;
        volume
    }
}

/// The division of a [`Transmit`] into messages.
struct Plan<'a> {
    run: &'a Run<'a>,
    /// Bytes per message, which is a multiple of the segment size.
    span: usize,
    /// The exclusive upper bound of the target indices.
    end: usize,
    local: SocketAddr,
}

impl<'a> Plan<'a> {
    fn bytes_at(&self, at: Cursor) -> &'a [u8] {
        let bytes = self.run.bytes;
        &bytes[at.offset..bytes.len().min(at.offset + self.span)]
    }

    fn after(&self, at: Cursor) -> Cursor {
        let offset = at.offset + self.span;
        if offset < self.run.bytes.len() {
            Cursor { offset, ..at }
        } else {
            Cursor { target: at.target + 1, offset: 0 }
        }
    }

    fn is_split_at(&self, at: Cursor) -> bool {
        self.bytes_at(at).len() > self.run.segment
    }

    fn messages(&self, from: Cursor) -> impl Iterator<Item = Message<'a>> {
        let mut at = from;
        std::iter::from_fn(move || {
            if at.target >= self.end {
                return None;
            }
            let bytes = self.bytes_at(at);
            let (to, via) = self.run.targets.get(at.target, self.local);
            // Skip GSO for a single datagram: it is unnecessary, and some drivers handle it badly.
            let segment = if bytes.len() > self.run.segment {
                u16::try_from(self.run.segment).ok()
            } else {
                None
            };
            at = self.after(at);
            Some(Message { to, bytes, segment, via })
        })
    }
}
