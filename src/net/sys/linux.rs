//! Linux batched I/O: `recvmmsg` with GRO through `quinn-udp`, and `sendmmsg` with GSO.
//!
//! Sending is implemented here because `quinn-udp` sends to only one destination per call.

use std::{
    fs, io,
    mem::MaybeUninit,
    net::{IpAddr, SocketAddr},
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    ptr,
};

use quinn_udp::{UdpSockRef, UdpSocketState};
use rustix::event::{EventfdFlags, eventfd};
use socket2::Socket;
use std::net::UdpSocket;

use super::{Egress, Message, RecvOutcome};
use crate::net::arena::{RecvArena, SLOTS};

const _: () =
    assert!(SLOTS <= quinn_udp::BATCH_SIZE, "one recvmmsg call must be able to fill all slots");

/// Maximum messages per `sendmmsg`. Beyond a few dozen the system call overhead is negligible, and
/// this many headers (11 KiB) still fit on the stack.
const SEND_BATCH: usize = 64;

/// The kernel doubles a requested buffer size to allow for its own overhead, and reports the
/// doubled value.
pub(in crate::net) const BUFFER_OVERHEAD_FACTOR: usize = 2;

/// The bit in `/sys/class/net/NAME/flags` that indicates multicast support.
const FLAG_MULTICAST: u32 = libc::IFF_MULTICAST as u32;

/// The number of values that `SO_MEMINFO` returns, of which `SK_MEMINFO_DROPS` is the last.
const MEMINFO_VALUES: usize = libc::SK_MEMINFO_DROPS as usize + 1;

/// Per-socket state for batched receiving with GRO.
#[derive(Debug)]
pub(in crate::net) struct Native {
    state: UdpSocketState,
}

impl Native {
    pub(super) fn new(socket: &UdpSocket) -> io::Result<Self> {
        let state = UdpSocketState::new(UdpSockRef::from(socket))?;
        // `quinn-udp` also enables reporting of each datagram's destination, traffic class and
        // timestamp. They are unused here, and each costs the kernel a copy per message.
        for (level, option) in [
            (libc::SOL_SOCKET, libc::SO_TIMESTAMPNS),
            (libc::IPPROTO_IP, libc::IP_PKTINFO),
            (libc::IPPROTO_IP, libc::IP_RECVTOS),
            (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
            (libc::IPPROTO_IPV6, libc::IPV6_RECVTCLASS),
        ] {
            // Options of the other address family fail, and none is needed for correctness.
            let _ = set_option(socket.as_fd(), level, option, 0);
        }
        Ok(Self { state })
    }

    pub(super) fn supports_gso(&self) -> bool {
        self.state.max_gso_segments() > 1
    }

    #[cfg(test)]
    pub(super) fn supports_gro(&self) -> bool {
        self.state.gro_segments() > 1
    }

    /// Receives into the arena with one `recvmmsg` call.
    pub(super) fn recv(&self, socket: &UdpSocket, arena: &mut RecvArena) -> RecvOutcome {
        let mut batch_size = 0;
        let messages = arena.fill(|mut slots, metas| {
            batch_size = slots.len();
            let mut buffers: [io::IoSliceMut<'_>; SLOTS] =
                std::array::from_fn(|_| io::IoSliceMut::new(slots.next().unwrap_or_default()));
            self.state.recv(UdpSockRef::from(socket), &mut buffers[..batch_size], metas)
        });
        let is_drained = matches!(messages, Ok(count) if count < batch_size);
        RecvOutcome { messages, calls: 1, is_drained }
    }
}

/// A socket address in the kernel's representation.
#[derive(Clone, Copy)]
#[repr(C)]
union RawSockAddr {
    v4: libc::sockaddr_in,
    v6: libc::sockaddr_in6,
}

impl RawSockAddr {
    /// Converts `to`, and returns it with its length in bytes.
    fn new(to: SocketAddr) -> (Self, libc::socklen_t) {
        match to {
            SocketAddr::V4(v4) => {
                let name = libc::sockaddr_in {
                    sin_family: libc::AF_INET as libc::sa_family_t,
                    sin_port: v4.port().to_be(),
                    sin_addr: in_addr(*v4.ip()),
                    sin_zero: [0; 8],
                };
                (Self { v4: name }, size_of::<libc::sockaddr_in>() as libc::socklen_t)
            }
            SocketAddr::V6(v6) => {
                let name = libc::sockaddr_in6 {
                    sin6_family: libc::AF_INET6 as libc::sa_family_t,
                    sin6_port: v6.port().to_be(),
                    sin6_flowinfo: v6.flowinfo(),
                    sin6_addr: libc::in6_addr { s6_addr: v6.ip().octets() },
                    sin6_scope_id: v6.scope_id(),
                };
                (Self { v6: name }, size_of::<libc::sockaddr_in6>() as libc::socklen_t)
            }
        }
    }
}

fn in_addr(ip: std::net::Ipv4Addr) -> libc::in_addr {
    libc::in_addr { s_addr: u32::from_ne_bytes(ip.octets()) }
}

/// A control message buffer, aligned for `cmsghdr`, with capacity for a segment size and an
/// outgoing interface.
#[repr(C, align(8))]
struct ControlBuffer {
    bytes: [MaybeUninit<u8>; CONTROL_BYTES],
    used: usize,
}

const CONTROL_BYTES: usize = 64;

// SAFETY: `CMSG_SPACE` only computes a size and accesses no memory.
const CONTROL_NEEDED: usize = unsafe {
    libc::CMSG_SPACE(size_of::<u16>() as u32)
        + libc::CMSG_SPACE(size_of::<libc::in6_pktinfo>() as u32)
} as usize;
const _: () = assert!(CONTROL_NEEDED <= CONTROL_BYTES, "both control messages fit");
const _: () = assert!(align_of::<libc::cmsghdr>() <= align_of::<ControlBuffer>());

impl ControlBuffer {
    const EMPTY: Self = Self { bytes: [MaybeUninit::uninit(); CONTROL_BYTES], used: 0 };

    /// Appends one control message.
    fn push<T: Copy>(&mut self, level: libc::c_int, kind: libc::c_int, value: T) {
        let len = size_of::<T>() as u32;
        // SAFETY: CMSG_SPACE and CMSG_LEN only compute sizes.
        let (space, len) = unsafe { (libc::CMSG_SPACE(len) as usize, libc::CMSG_LEN(len)) };
        assert!(self.used + space <= CONTROL_BYTES, "invariant: at most two control messages");
        // SAFETY: `used + space` bytes lie within `bytes` (asserted above), which is aligned for
        // cmsghdr because `ControlBuffer` is and every space is a multiple of that alignment.
        // Zeroing first initialises the header's fields and the padding the kernel copies;
        // CMSG_DATA stays within the space by CMSG_SPACE's definition, and the value is written
        // unaligned.
        unsafe {
            let header = self.bytes.as_mut_ptr().add(self.used).cast::<libc::cmsghdr>();
            ptr::write_bytes(header.cast::<u8>(), 0, space);
            (*header).cmsg_level = level;
            (*header).cmsg_type = kind;
            (*header).cmsg_len = len as _;
            libc::CMSG_DATA(header).cast::<T>().write_unaligned(value);
        }
        self.used += space;
    }

    fn push_pktinfo(&mut self, to: SocketAddr, egress: Egress) {
        // Interface indexes are positive ints in the kernel.
        let index = egress.index.cast_signed();
        match to.ip().to_canonical() {
            IpAddr::V4(_) => self.push(
                libc::IPPROTO_IP,
                libc::IP_PKTINFO,
                libc::in_pktinfo {
                    ipi_ifindex: index,
                    // If this is unspecified, the kernel uses the interface's first address rather
                    // than the socket's.
                    ipi_spec_dst: in_addr(egress.source.unwrap_or(std::net::Ipv4Addr::UNSPECIFIED)),
                    ipi_addr: libc::in_addr { s_addr: 0 },
                },
            ),
            IpAddr::V6(_) => self.push(
                libc::IPPROTO_IPV6,
                libc::IPV6_PKTINFO,
                libc::in6_pktinfo {
                    // An unspecified address selects the socket's own.
                    ipi6_addr: libc::in6_addr { s6_addr: [0; 16] },
                    ipi6_ifindex: index as _,
                },
            ),
        }
    }
}

/// Sends a prefix of `messages` with one `sendmmsg` call and returns how many the kernel accepted.
///
/// Fails only if the first message is rejected. An error for a later message is returned by the
/// next call.
pub(super) fn send<'a>(
    socket: &UdpSocket,
    messages: impl Iterator<Item = Message<'a>>,
) -> io::Result<usize> {
    let mut names = [const { MaybeUninit::<RawSockAddr>::uninit() }; SEND_BATCH];
    let mut iovecs = [const { MaybeUninit::<libc::iovec>::uninit() }; SEND_BATCH];
    let mut controls = [const { MaybeUninit::<ControlBuffer>::uninit() }; SEND_BATCH];
    let mut headers = [const { MaybeUninit::<libc::mmsghdr>::uninit() }; SEND_BATCH];
    let mut count: libc::c_uint = 0;

    let rows = names.iter_mut().zip(&mut iovecs).zip(&mut controls).zip(&mut headers);
    for ((((name, iovec), control), header), message) in rows.zip(messages) {
        let (to, name_len) = RawSockAddr::new(message.to);
        let iovec = iovec.write(libc::iovec {
            // The kernel only reads the buffer. The pointer is mutable because `iovec` is also used
            // for receiving.
            iov_base: message.bytes.as_ptr().cast_mut().cast(),
            iov_len: message.bytes.len(),
        });
        // SAFETY: `mmsghdr` contains only integers and raw pointers, for which zero is valid.
        let header = header.write(unsafe { std::mem::zeroed() });
        header.msg_hdr.msg_name = ptr::from_mut(name.write(to)).cast();
        header.msg_hdr.msg_namelen = name_len;
        header.msg_hdr.msg_iov = iovec;
        header.msg_hdr.msg_iovlen = 1;
        if message.segment.is_some() || message.egress.is_some() {
            let control = control.write(ControlBuffer::EMPTY);
            if let Some(segment) = message.segment {
                control.push(libc::SOL_UDP, libc::UDP_SEGMENT, segment);
            }
            if let Some(egress) = message.egress {
                control.push_pktinfo(message.to, egress);
            }
            header.msg_hdr.msg_controllen = control.used as _;
            header.msg_hdr.msg_control = control.bytes.as_mut_ptr().cast();
        }
        count += 1;
    }
    if count == 0 {
        return Ok(0);
    }
    let fd = socket.as_raw_fd();
    loop {
        // SAFETY: the first `count` headers were written above. Each points to a name, an iovec and
        // possibly a control buffer in arrays of this frame, not moved since, and to payload that
        // `messages` borrows for 'a. The kernel writes only `msg_len` of each header.
        let sent = unsafe { libc::sendmmsg(fd, headers.as_mut_ptr().cast(), count, 0) };
        match usize::try_from(sent) {
            Ok(sent) => return Ok(sent),
            Err(_) => {
                let error = io::Error::last_os_error();
                if error.kind() != io::ErrorKind::Interrupted {
                    return Err(error);
                }
            }
        }
    }
}

fn set_option(
    fd: BorrowedFd<'_>,
    level: libc::c_int,
    name: libc::c_int,
    value: libc::c_int,
) -> io::Result<()> {
    let len = size_of_val(&value) as libc::socklen_t;
    // SAFETY: the descriptor is open for as long as it is borrowed, and the pointer and the length
    // describe `value`, which the call only reads.
    let result =
        unsafe { libc::setsockopt(fd.as_raw_fd(), level, name, (&raw const value).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets the receive buffer size, bypassing the system limit. Requires privileges.
pub(in crate::net) fn force_recv_buffer(socket: &Socket, bytes: usize) -> io::Result<()> {
    force_buffer(socket, libc::SO_RCVBUFFORCE, bytes)
}

/// Sets the send buffer size, bypassing the system limit. Requires privileges.
pub(in crate::net) fn force_send_buffer(socket: &Socket, bytes: usize) -> io::Result<()> {
    force_buffer(socket, libc::SO_SNDBUFFORCE, bytes)
}

fn force_buffer(socket: &Socket, name: libc::c_int, bytes: usize) -> io::Result<()> {
    let bytes = libc::c_int::try_from(bytes).map_err(io::Error::other)?;
    set_option(socket.as_fd(), libc::SOL_SOCKET, name, bytes)
}

/// Disables IP fragmentation of outgoing datagrams.
///
/// `PMTUDISC_PROBE` ignores the path MTU that the kernel has learned, so that a forged message
/// cannot reduce the packet size.
pub(in crate::net) fn disable_fragmentation(socket: &Socket, v6: bool) -> io::Result<()> {
    let fd = socket.as_fd();
    // IPv6 sockets need this too, for IPv4-mapped addresses.
    set_option(fd, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_PROBE)?;
    if v6 {
        set_option(fd, libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_PROBE)?;
        if_supported(set_option(fd, libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 1))?;
    }
    Ok(())
}

/// Stops the socket from receiving multicast groups that only other sockets on this host joined.
/// Where that is unsupported, the extra datagrams are filtered by content.
pub(in crate::net) fn restrict_to_joined_groups(socket: &Socket, v6: bool) -> io::Result<()> {
    if v6 {
        if_supported(socket.set_multicast_all_v6(false))?;
    }
    if_supported(socket.set_multicast_all_v4(false))
}

/// Accepts the absence of an option, as under qemu-user and on kernels before 4.20.
fn if_supported(result: io::Result<()>) -> io::Result<()> {
    match result.as_ref().map_err(io::Error::raw_os_error) {
        Err(Some(libc::ENOPROTOOPT | libc::EOPNOTSUPP)) => Ok(()),
        _ => result,
    }
}

/// Returns how many datagrams the kernel has dropped on this socket because of a full receive
/// buffer or a bad checksum.
pub(in crate::net) fn kernel_drops(socket: &UdpSocket) -> Option<u64> {
    let mut values = [0_u32; MEMINFO_VALUES];
    let mut len = size_of_val(&values) as libc::socklen_t;
    // SAFETY: the descriptor is open for as long as `socket` is borrowed. The pointer and the
    // length describe `values`, for which any bit pattern is valid, and `len` is a writable local.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_MEMINFO,
            values.as_mut_ptr().cast(),
            &raw mut len,
        )
    };
    (result == 0).then(|| u64::from(values[libc::SK_MEMINFO_DROPS as usize]))
}

/// Returns whether an interface supports multicast, or `true` if that cannot be determined.
pub(in crate::net) fn supports_multicast(name: &str) -> bool {
    let Ok(text) = fs::read_to_string(format!("/sys/class/net/{name}/flags")) else {
        return true;
    };
    let digits = text.trim().trim_start_matches("0x");
    u32::from_str_radix(digits, 16).map_or(true, |flags| flags & FLAG_MULTICAST != 0)
}

/// Creates an `eventfd`, which is readable while its counter is nonzero.
pub(super) fn open_event() -> io::Result<OwnedFd> {
    Ok(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?)
}

/// Increments the counter of an `eventfd`.
pub(super) fn set_event(event: &OwnedFd) {
    // An error means that the counter is saturated, so the descriptor is already readable.
    let _ = rustix::io::write(event, &1_u64.to_ne_bytes());
}

/// Resets the counter of an `eventfd` to zero.
pub(super) fn clear_event(event: &OwnedFd) {
    // An error means that the counter is already zero.
    let _ = rustix::io::read(event, &mut [0; size_of::<u64>()]);
}

/// Simulates missing GSO support by disabling checksums, which makes the kernel reject GSO
/// messages.
#[cfg(test)]
pub(in crate::net) fn force_gso_failure(socket: &UdpSocket) -> io::Result<()> {
    set_option(socket.as_fd(), libc::SOL_SOCKET, libc::SO_NO_CHECK, 1)
}
