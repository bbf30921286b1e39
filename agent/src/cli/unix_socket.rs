//! Unix socket transport to a local agent. Over this socket, root and the agent's user need no
//! bearer token.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Error, Timeout};

use crate::http::LocalSocket;

/// Connects to the Unix socket that corresponds to one of the resolved addresses. If there is none,
/// the next connector in the chain uses TCP.
#[derive(Debug)]
pub(super) struct UnixConnector;

impl Connector for UnixConnector {
    type Out = UnixTransport;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<UnixTransport>, Error> {
        let mut found = None;
        for addr in details.addrs.iter() {
            let Some(local) = LocalSocket::of(*addr) else { continue };
            match connect(&local, remaining(details.timeout)?) {
                Ok(stream) if is_agent(&local, &stream, *addr) => {
                    found = Some(stream);
                    break;
                }
                // The socket exists, but did not accept the connection before the timeout.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    return Err(Error::Timeout(details.timeout.reason));
                }
                _ => {}
            }
        }
        let (input, output) =
            (details.config.input_buffer_size(), details.config.output_buffer_size());
        Ok(found.map(|stream| UnixTransport { stream, buffers: LazyBuffers::new(input, output) }))
    }
}

/// Connects to an agent's socket.
///
/// If the listener's backlog is full, `connect` blocks until the write timeout. Without one, it
/// would block forever on a stopped process.
fn connect(local: &LocalSocket, timeout: Option<Duration>) -> io::Result<UnixStream> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_write_timeout(timeout)?;
    socket.connect(&SockAddr::unix(local.path()?)?)?;
    Ok(OwnedFd::from(socket).into())
}

/// Returns whether `stream` is known not to lead to another user who poses as the agent.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only used on Linux"))]
fn is_agent(local: &LocalSocket, stream: &UnixStream, addr: SocketAddr) -> bool {
    match local {
        // Only this user can create a file in its directory.
        LocalSocket::File { .. } => true,
        #[cfg(target_os = "linux")]
        LocalSocket::Abstract(_) => belongs_to_listener(stream, addr),
        #[cfg(not(target_os = "linux"))]
        LocalSocket::Abstract(_) => false,
    }
}

/// Returns whether the user at the other end of `stream` also listens on exactly the TCP `addr`.
///
/// When an agent listens on all addresses, any user can bind this socket name, and would then
/// receive the keys that clients send.
#[cfg(target_os = "linux")]
fn belongs_to_listener(stream: &UnixStream, addr: SocketAddr) -> bool {
    let Ok(peer) = peer_uid(stream) else { return false };
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(std::fs::read_to_string);
    tables.iter().flatten().any(|table| listeners(table, addr).any(|uid| uid == peer))
}

/// Returns the user at the other end of `stream`.
///
/// The kernel reports process ID 0 for a peer outside this PID namespace. Tokio's credentials can
/// hold that, and those of rustix cannot.
#[cfg(target_os = "linux")]
fn peer_uid(stream: &UnixStream) -> io::Result<u32> {
    let copy = stream.try_clone()?;
    stream.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let credentials = {
        let _context = runtime.enter();
        tokio::net::UnixStream::from_std(copy).and_then(|copy| copy.peer_cred())
    };
    // Unlike a drop, this is allowed within another runtime.
    runtime.shutdown_background();
    stream.set_nonblocking(false)?;
    Ok(credentials?.uid())
}

/// Returns the UIDs that listen on `addr`, given the contents of `/proc/net/tcp` or `tcp6`.
#[cfg(target_os = "linux")]
fn listeners(table: &str, addr: SocketAddr) -> impl Iterator<Item = u32> {
    const TCP_LISTEN: &str = "0A";
    let mut octets = match addr {
        SocketAddr::V4(addr) => addr.ip().octets().to_vec(),
        SocketAddr::V6(addr) => addr.ip().octets().to_vec(),
    };
    // The kernel prints each four bytes as a number in the host's byte order.
    if cfg!(target_endian = "little") {
        octets.chunks_mut(4).for_each(<[u8]>::reverse);
    }
    let addr = format!("{}:{:04X}", hex::encode_upper(octets), addr.port());
    table.lines().filter_map(move |line| {
        let mut fields = line.split_whitespace();
        let (local, state) = (fields.nth(1)?, fields.nth(1)?);
        let uid = fields.nth(3)?;
        (local == addr && state == TCP_LISTEN).then(|| uid.parse().ok()).flatten()
    })
}

/// A connection to an agent on this host.
#[derive(Debug)]
pub(super) struct UnixTransport {
    stream: UnixStream,
    buffers: LazyBuffers,
}

/// Returns the remaining time, `None` for no timeout, or an error if the timeout has expired.
fn remaining(timeout: NextTimeout) -> Result<Option<Duration>, Error> {
    if timeout.after.is_not_happening() {
        return Ok(None);
    }
    if timeout.after.is_zero() {
        Err(Error::Timeout(timeout.reason))
    } else {
        Ok(Some(*timeout.after))
    }
}

fn map_io_error(error: io::Error, reason: Timeout) -> Error {
    match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Error::Timeout(reason),
        _ => Error::Io(error),
    }
}

impl Transport for UnixTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), Error> {
        let timeout = timeout.for_write();
        self.stream.set_write_timeout(remaining(timeout)?)?;
        let output = &self.buffers.output()[..amount];
        self.stream.write_all(output).map_err(|error| map_io_error(error, timeout.reason))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, Error> {
        let timeout = timeout.for_read();
        match self.stream.set_read_timeout(remaining(timeout)?) {
            // macOS rejects options once the agent has closed its end. The rest of the response can
            // still be read, without blocking.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            result => result?,
        }
        let input = self.buffers.input_append_buf();
        let amount = loop {
            match self.stream.read(input) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(|error| map_io_error(error, timeout.reason))?,
            }
        };
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        // An idle connection must have nothing to read. Pending bytes or EOF make it unusable.
        let is_idle = self.stream.set_nonblocking(true).is_ok()
            && matches!(self.stream.read(&mut [0]), Err(error) if error.kind() == io::ErrorKind::WouldBlock);
        is_idle && self.stream.set_nonblocking(false).is_ok()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn listeners_are_parsed_from_proc_net_tcp() {
        let table =
            "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid
   0: 0100007F:1F2C 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 1
   1: 0100007F:1F2C 0100007F:C001 01 00000000:00000000 00:00000000 00000000  1001        0 2
   2: 00000000:1F2D 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 3
   3: 00000000000000000000000001000000:1F2D 0:0000 0A 0:0 00:00000000 00000000  1002        0 4";
        let uids_on = |addr: &str| listeners(table, addr.parse().unwrap()).collect::<Vec<_>>();
        assert_eq!(uids_on("127.0.0.1:7980"), [1000]);
        assert_eq!(uids_on("[::1]:7981"), [1002]);
        // The same port on another address proves nothing.
        assert!(uids_on("127.0.0.1:7981").is_empty() && uids_on("127.0.0.1:7982").is_empty());
    }
}
