//! Packet capture on the bridge of a [`Net`], and packet injection from its hosts.
//!
//! A capture holds the payload of every UDP datagram, in order. A datagram can appear more than
//! once, because it crosses several bridge ports. Datagrams coalesced for segmentation offload are
//! not split.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::{Host, Net, in_namespace};

/// Size of the kernel's capture buffer, enough for several seconds of test traffic.
const BUFFER_BYTES: libc::c_int = 64 << 20;
/// Upper bound on the size of a coalesced frame.
const FRAME_BYTES_MAX: usize = 70_000;
/// Size of an Ethernet header.
const ETHERNET_HEADER_BYTES: usize = 14;

/// A running packet capture.
pub(crate) struct Tap {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Vec<u8>>>,
}

impl Tap {
    pub(crate) fn start(net: &Net) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let stopped = Arc::clone(&stop);
        let socket = in_namespace(&net.switch(), packet_socket).expect("open a packet socket");
        let thread = std::thread::spawn(move || capture(&socket, &stopped));
        Self { stop, thread }
    }

    /// Stops the capture and returns the payloads.
    ///
    /// Panics if the kernel dropped packets from the capture.
    pub(crate) fn stop(self) -> Vec<Vec<u8>> {
        // Relaxed: the flag publishes no other data.
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("capture thread does not panic")
    }
}

/// Binds a UDP socket to a free port on `host`.
pub(crate) fn socket_on(host: &Host) -> UdpSocket {
    let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0));
    in_namespace(host.namespace(), bind).expect("bind a socket")
}

/// Sends `packets` on a connected socket in one system call and returns the number sent. The rest
/// are dropped if the send buffer fills up.
pub(crate) fn send_batch(socket: &UdpSocket, packets: &[Vec<u8>]) -> u32 {
    let mut iovecs: Vec<libc::iovec> = packets
        .iter()
        .map(|packet| libc::iovec {
            iov_base: packet.as_ptr().cast_mut().cast(),
            iov_len: packet.len(),
        })
        .collect();
    let mut messages: Vec<libc::mmsghdr> = iovecs
        .iter_mut()
        .map(|iovec| {
            // SAFETY: all zeros is a valid `mmsghdr`, with no address, data or flags.
            let mut message: libc::mmsghdr = unsafe { std::mem::zeroed() };
            message.msg_hdr.msg_iov = iovec;
            message.msg_hdr.msg_iovlen = 1;
            message
        })
        .collect();
    let count = u32::try_from(messages.len()).expect("count fits in u32");
    // SAFETY: `messages`, `iovecs` and `packets` outlive the call, which only reads `packets`.
    let sent = unsafe { libc::sendmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), count, 0) };
    u32::try_from(sent).unwrap_or(0)
}

/// Opens a socket that receives every frame in its namespace, before the bridge consumes it.
fn packet_socket() -> io::Result<OwnedFd> {
    let protocol = libc::c_int::from(u16::to_be(libc::ETH_P_ALL as u16));
    // SAFETY: `socket` takes no pointers.
    let fd =
        unsafe { libc::socket(libc::AF_PACKET, libc::SOCK_RAW | libc::SOCK_CLOEXEC, protocol) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created and has no other owner.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    let timeout = libc::timeval { tv_sec: 0, tv_usec: 50_000 };
    set_option(&socket, libc::SO_RCVBUFFORCE, &BUFFER_BYTES)?;
    set_option(&socket, libc::SO_RCVTIMEO, &timeout)?;
    Ok(socket)
}

fn set_option<T>(socket: &OwnedFd, name: libc::c_int, value: &T) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of::<T>()).expect("size fits in socklen_t");
    // SAFETY: `value` outlives the call and is `length` bytes long.
    let result = unsafe {
        let value = std::ptr::from_ref(value).cast();
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, name, value, length)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

fn capture(socket: &OwnedFd, stopped: &AtomicBool) -> Vec<Vec<u8>> {
    let mut payloads = Vec::new();
    let mut frame = vec![0_u8; FRAME_BYTES_MAX];
    // After `stop`, keep reading until the kernel's buffer is empty.
    loop {
        // SAFETY: `frame` is valid for writes of `frame.len()` bytes.
        let received =
            unsafe { libc::recv(socket.as_raw_fd(), frame.as_mut_ptr().cast(), frame.len(), 0) };
        match usize::try_from(received) {
            Ok(received) => payloads.extend(udp_payload(&frame[..received.min(FRAME_BYTES_MAX)])),
            // Relaxed: see `stop`.
            Err(_) if stopped.load(Ordering::Relaxed) => break,
            Err(_) => {}
        }
    }
    assert_eq!(dropped_packets(socket), 0, "the capture buffer overflowed");
    payloads
}

/// Returns the number of packets dropped because the capture buffer was full.
fn dropped_packets(socket: &OwnedFd) -> u32 {
    // `struct tpacket_stats`: packets, drops.
    let mut stats = [0_u32; 2];
    let mut length =
        libc::socklen_t::try_from(size_of_val(&stats)).expect("size fits in socklen_t");
    // SAFETY: `stats` outlives the call and is `length` bytes long.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_STATISTICS,
            stats.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    assert_eq!(result, 0, "{}", io::Error::last_os_error());
    stats[1]
}

fn udp_payload(frame: &[u8]) -> Option<Vec<u8>> {
    let is_ipv4 = frame.get(12..ETHERNET_HEADER_BYTES)? == [8, 0];
    let packet = frame.get(ETHERNET_HEADER_BYTES..).filter(|_| is_ipv4)?;
    let header_bytes = usize::from(packet.first()? & 15) * 4;
    let is_udp = *packet.get(9)? == 17;
    let payload = packet.get(header_bytes + 8..)?;
    is_udp.then(|| payload.to_vec())
}
