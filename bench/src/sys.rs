//! Wrappers for Linux system calls that the standard library does not expose.
//!
//! This module contains all of the package's unsafe code except the counting allocator.

use std::fs::File;
use std::io;
use std::mem::{self, MaybeUninit};
use std::net::{SocketAddrV4, UdpSocket};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Maximum datagrams per batched call. This is the kernel's limit for segmentation offload, and the
/// other batched calls use it too so that results are comparable.
pub(crate) const BATCH_MAX: usize = 64;
/// Buffer size per datagram in [`DatagramBatch`]: the largest payload that fits an Ethernet frame.
pub(crate) const DATAGRAM_BYTES_MAX: usize = 1_472;

fn nanos(time: libc::timespec) -> u64 {
    let seconds = u64::try_from(time.tv_sec).unwrap_or_default();
    let subsec_nanos = u64::try_from(time.tv_nsec).unwrap_or_default();
    seconds * NANOS_PER_SECOND + subsec_nanos
}

fn read_clock(clock: libc::clockid_t) -> Option<u64> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is valid for writes, and an invalid clock ID only returns an error.
    (unsafe { libc::clock_gettime(clock, &raw mut time) } == 0).then(|| nanos(time))
}

/// Returns `CLOCK_MONOTONIC` in nanoseconds.
#[must_use]
pub(crate) fn monotonic_nanos() -> u64 {
    read_clock(libc::CLOCK_MONOTONIC).expect("invariant: Linux has a monotonic clock")
}

/// Returns the CPU time of process `pid` in nanoseconds, or `None` if it does not exist.
#[must_use]
pub(crate) fn cpu_nanos(pid: u32) -> Option<u64> {
    let pid = libc::pid_t::try_from(pid).ok()?;
    let mut clock = 0;
    // SAFETY: `clock` is valid for writing.
    (unsafe { libc::clock_getcpuclockid(pid, &raw mut clock) } == 0).then_some(())?;
    read_clock(clock)
}

/// Returns the CPU time of this process in nanoseconds. Other threads that are running count only
/// up to their last clock tick or call of [`thread_cpu_nanos`].
#[must_use]
pub(crate) fn process_cpu_nanos() -> u64 {
    read_clock(libc::CLOCK_PROCESS_CPUTIME_ID).expect("invariant: Linux has process CPU clocks")
}

/// Returns the CPU time of the calling thread in nanoseconds.
#[must_use]
pub(crate) fn thread_cpu_nanos() -> u64 {
    read_clock(libc::CLOCK_THREAD_CPUTIME_ID).expect("invariant: Linux has per-thread CPU clocks")
}

/// Sleeps until `deadline`, in nanoseconds on the monotonic clock.
pub(crate) fn sleep_until(deadline: u64) {
    let time = libc::timespec {
        tv_sec: libc::time_t::try_from(deadline / NANOS_PER_SECOND).unwrap_or(libc::time_t::MAX),
        tv_nsec: libc::c_long::try_from(deadline % NANOS_PER_SECOND).unwrap_or(0),
    };
    let clock = libc::CLOCK_MONOTONIC;
    // SAFETY: `time` is valid for reads, and the remaining time is not written for absolute sleeps.
    let sleep = || unsafe {
        libc::clock_nanosleep(clock, libc::TIMER_ABSTIME, &raw const time, ptr::null_mut())
    };
    while sleep() == libc::EINTR {}
}

/// Disables the calling thread's timer slack, which otherwise delays wake-ups by up to 50 us.
pub(crate) fn precise_timers() {
    // SAFETY: this only sets the calling thread's timer slack to one nanosecond.
    unsafe { libc::prctl(libc::PR_SET_TIMERSLACK, 1, 0, 0, 0) };
}

/// Makes the kernel kill the child when the thread that spawned it exits for any reason.
pub(crate) fn kill_on_parent_exit(command: &mut Command) {
    // SAFETY: the closure only calls `prctl`, which is safe between fork and exec.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0);
            Ok(())
        });
    }
}

/// Gives the calling thread real-time priority, so that it preempts normal threads. Requires
/// privileges.
pub(crate) fn set_realtime_priority() -> io::Result<()> {
    let param = libc::sched_param { sched_priority: 1 };
    // SAFETY: `param` is valid for reads, and PID 0 means the calling thread.
    check_status(unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const param) })
}

fn check_status(code: libc::c_int) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Moves the calling thread into a new network namespace, which contains only a loopback interface
/// that is down. Requires privileges.
pub(crate) fn enter_new_netns() -> io::Result<()> {
    // SAFETY: this affects only the calling thread. Existing sockets stay in their namespace.
    check_status(unsafe { libc::unshare(libc::CLONE_NEWNET) })
}

/// Moves the calling thread into an existing network namespace. Requires privileges.
pub(crate) fn enter_netns(namespace: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: this affects only the calling thread. Existing sockets stay in their namespace.
    check_status(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) })
}

/// Configures `command` to run in a network namespace. The descriptor must remain open until the
/// command is spawned.
pub(crate) fn run_in_netns(command: &mut Command, namespace: BorrowedFd<'_>) {
    let namespace = namespace.as_raw_fd();
    // SAFETY: the closure only calls `setns`, which is safe between fork and exec and returns an
    // error if the descriptor is no longer a network namespace.
    unsafe {
        command.pre_exec(move || check_status(libc::setns(namespace, libc::CLONE_NEWNET)));
    }
}

/// Attaches an open `/dev/net/tun` to a new interface in the calling thread's network namespace.
/// Each read or write then transfers one IP packet. Requires privileges.
pub(crate) fn attach_tun(tun: &File, name: &str) -> io::Result<()> {
    // SAFETY: all zeros is a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    for (slot, &byte) in request.ifr_name.iter_mut().zip(name.as_bytes().iter().take(15)) {
        *slot = libc::c_char::from_ne_bytes([byte]);
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: `request` is valid for reads and writes, and its name is NUL-terminated.
    check_status(unsafe { libc::ioctl(tun.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })
}

/// Waits until a file is readable or the timeout expires. Returns the readiness of each file.
pub(crate) fn wait_readable(files: &[File], timeout: Duration) -> io::Result<Vec<bool>> {
    let (events, revents) = (libc::POLLIN, 0);
    let poll_fd = |file: &File| libc::pollfd { fd: file.as_raw_fd(), events, revents };
    let mut poll_fds: Vec<libc::pollfd> = files.iter().map(poll_fd).collect();
    let time = libc::timespec {
        tv_sec: libc::time_t::try_from(timeout.as_secs()).unwrap_or(libc::time_t::MAX),
        tv_nsec: timeout.subsec_nanos().into(),
    };
    let count = libc::nfds_t::try_from(poll_fds.len()).unwrap_or(0);
    // SAFETY: `poll_fds` has `count` valid elements, `time` is valid for reads, and the signal mask
    // may be null.
    check_count(unsafe {
        libc::ppoll(poll_fds.as_mut_ptr(), count, &raw const time, ptr::null())
    })?;
    Ok(poll_fds.iter().map(|entry| entry.revents != 0).collect())
}

static INTERRUPTED: AtomicBool = AtomicBool::new(false);

extern "C" fn on_signal(_: libc::c_int) {
    // Relaxed: the flag does not publish any other data.
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Installs handlers for SIGINT and SIGTERM that only set the flag read by [`interrupted`].
pub(crate) fn catch_interrupts() {
    for signal in [libc::SIGINT, libc::SIGTERM] {
        let handler = on_signal as extern "C" fn(libc::c_int);
        // SAFETY: the handler only stores to an atomic.
        unsafe { libc::signal(signal, handler as libc::sighandler_t) };
    }
}

/// Returns whether SIGINT or SIGTERM has been received.
#[must_use]
pub(crate) fn interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// Traffic counters of a TCP connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TcpStats {
    /// Payload bytes received.
    pub(crate) bytes_in: u64,
    /// Segments received, including pure acknowledgements.
    pub(crate) segments_in: u64,
    /// Payload bytes sent and acknowledged.
    pub(crate) bytes_out: u64,
    /// Segments sent.
    pub(crate) segments_out: u64,
}

/// A prefix of the kernel's `struct tcp_info`, which is only ever extended at the end.
#[repr(C)]
struct TcpInfo {
    states: [u8; 8],
    numbers: [u32; 24],
    pacing_rate: u64,
    max_pacing_rate: u64,
    bytes_acked: u64,
    bytes_received: u64,
    segs_out: u32,
    segs_in: u32,
}

const _: () = assert!(mem::offset_of!(TcpInfo, bytes_received) == 128);
const _: () = assert!(mem::offset_of!(TcpInfo, segs_in) == 140);

/// Reads the traffic counters of every TCP connection that this process has open.
pub(crate) fn own_tcp_stats() -> io::Result<Vec<TcpStats>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let descriptor = entry?.file_name().to_str().and_then(|name| name.parse::<RawFd>().ok());
        // Reading the counters of any other descriptor fails.
        all.extend(descriptor.and_then(|descriptor| tcp_stats(&descriptor).ok()));
    }
    Ok(all)
}

/// Reads a TCP connection's traffic counters. Requires Linux 4.2 or later.
pub(crate) fn tcp_stats(socket: &impl AsRawFd) -> io::Result<TcpStats> {
    let mut info = MaybeUninit::<TcpInfo>::zeroed();
    let size = size_of::<TcpInfo>();
    let mut length = libc::socklen_t::try_from(size).unwrap_or(0);
    // SAFETY: `info` is valid for writes of `length` bytes, and any bit pattern is a valid
    // `TcpInfo`.
    let (code, info) = unsafe {
        let code = libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        );
        (code, info.assume_init())
    };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    if (length as usize) < size {
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the kernel does not report TCP segment counts",
        ));
    }
    Ok(TcpStats {
        bytes_in: info.bytes_received,
        segments_in: u64::from(info.segs_in),
        bytes_out: info.bytes_acked,
        segments_out: u64::from(info.segs_out),
    })
}

fn raw_address(address: SocketAddrV4) -> libc::sockaddr_in {
    libc::sockaddr_in {
        sin_family: libc::sa_family_t::try_from(libc::AF_INET).unwrap_or_default(),
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from(*address.ip()).to_be() },
        sin_zero: [0; 8],
    }
}

fn check_count(count: libc::c_int) -> io::Result<usize> {
    usize::try_from(count).map_err(|_| io::Error::last_os_error())
}

/// Sends `payload` to every address with one `sendmmsg`. Returns the number of datagrams sent.
pub(crate) fn send_to_all(
    socket: &UdpSocket,
    to: &[SocketAddrV4],
    payload: &[u8],
) -> io::Result<usize> {
    let mut iovec =
        libc::iovec { iov_base: payload.as_ptr().cast_mut().cast(), iov_len: payload.len() };
    let mut addresses: Vec<libc::sockaddr_in> = to.iter().copied().map(raw_address).collect();
    let mut messages: Vec<libc::mmsghdr> = addresses
        .iter_mut()
        .map(|address| {
            // SAFETY: all zeros is a valid, empty `mmsghdr`.
            let mut message: libc::mmsghdr = unsafe { mem::zeroed() };
            message.msg_hdr.msg_name = ptr::from_mut(address).cast();
            message.msg_hdr.msg_namelen = socket_address_length();
            message.msg_hdr.msg_iov = &raw mut iovec;
            message.msg_hdr.msg_iovlen = 1;
            message
        })
        .collect();
    let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
    // SAFETY: the messages point to `addresses` and `iovec`, which outlive the call. The kernel
    // only reads the payload.
    check_count(unsafe { libc::sendmmsg(socket.as_raw_fd(), messages.as_mut_ptr(), count, 0) })
}

fn socket_address_length() -> libc::socklen_t {
    libc::socklen_t::try_from(size_of::<libc::sockaddr_in>()).unwrap_or_default()
}

/// Enables UDP segmentation offload, which splits each send into datagrams of `bytes` bytes.
pub(crate) fn enable_segmentation(socket: &UdpSocket, bytes: u16) -> io::Result<()> {
    let value = libc::c_int::from(bytes);
    // SAFETY: `value` is valid for reads of the given length.
    let code = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_UDP,
            libc::UDP_SEGMENT,
            ptr::from_ref(&value).cast(),
            libc::socklen_t::try_from(size_of_val(&value)).unwrap_or_default(),
        )
    };
    check_status(code)
}

/// Buffers for receiving [`BATCH_MAX`] datagrams with one `recvmmsg`.
pub(crate) struct DatagramBatch {
    bytes: Vec<u8>,
}

impl Default for DatagramBatch {
    fn default() -> Self {
        Self { bytes: vec![0; BATCH_MAX * DATAGRAM_BYTES_MAX] }
    }
}

impl DatagramBatch {
    /// Waits for at least one datagram, then discards a batch of them. Returns their number.
    pub(crate) fn drain(&mut self, socket: &UdpSocket) -> io::Result<usize> {
        let mut iovecs: Vec<libc::iovec> = self
            .bytes
            .chunks_mut(DATAGRAM_BYTES_MAX)
            .map(|chunk| libc::iovec { iov_base: chunk.as_mut_ptr().cast(), iov_len: chunk.len() })
            .collect();
        let mut messages: Vec<libc::mmsghdr> = iovecs
            .iter_mut()
            .map(|iovec| {
                // SAFETY: all zeros is a valid, empty `mmsghdr`.
                let mut message: libc::mmsghdr = unsafe { mem::zeroed() };
                message.msg_hdr.msg_iov = ptr::from_mut(iovec);
                message.msg_hdr.msg_iovlen = 1;
                message
            })
            .collect();
        let count = u32::try_from(messages.len()).unwrap_or(u32::MAX);
        // SAFETY: the messages point to `iovecs`, which point to disjoint parts of `self.bytes`.
        // All of them outlive the call, and the timeout may be null.
        check_count(unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                messages.as_mut_ptr(),
                count,
                libc::MSG_WAITFORONE,
                ptr::null_mut(),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::{SocketAddr, TcpListener, TcpStream};

    fn udp() -> (UdpSocket, SocketAddrV4) {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("bind socket");
        let SocketAddr::V4(address) = socket.local_addr().expect("get local address") else {
            panic!("expected an IPv4 address");
        };
        (socket, address)
    }

    #[test]
    fn batched_send_and_receive_transfer_multiple_datagrams() {
        let (sender, _) = udp();
        let (first, first_addr) = udp();
        let (second, second_addr) = udp();
        let sent = send_to_all(&sender, &[first_addr, second_addr, first_addr], b"hello")
            .expect("send batch");
        assert_eq!(sent, 3);
        assert_eq!(DatagramBatch::default().drain(&first).expect("receive batch"), 2);
        let mut bytes = [0; 16];
        assert_eq!(second.recv(&mut bytes).expect("receive datagram"), 5);
    }

    #[test]
    fn segmentation_offload_splits_large_send() {
        let (sender, _) = udp();
        let (receiver, address) = udp();
        enable_segmentation(&sender, 10).expect("enable offload");
        assert_eq!(sender.send_to(&[1; 35], address).expect("send datagram"), 35);
        assert_eq!(DatagramBatch::default().drain(&receiver).expect("receive batch"), 4);
    }

    #[test]
    fn tcp_stats_count_received_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind listener");
        let mut client =
            TcpStream::connect(listener.local_addr().expect("get local address")).expect("connect");
        let (mut server, _) = listener.accept().expect("accept connection");
        client.write_all(&[7; 1_000]).expect("write payload");
        server.read_exact(&mut [0; 1_000]).expect("read");
        let stats = tcp_stats(&server).expect("read TCP counters");
        assert_eq!(stats.bytes_in, 1_000);
        assert!(stats.segments_in >= 1);
    }

    #[test]
    fn cpu_nanos_is_available_only_for_live_processes() {
        assert!(cpu_nanos(std::process::id()).is_some_and(|nanos| nanos > 0));
        assert_eq!(cpu_nanos(u32::MAX), None);
    }
}
