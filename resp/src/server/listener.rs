//! Listening sockets.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpListener, UnixListener};
use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use thiserror::Error;

use super::listen::Listen;
use super::socket_file::SocketFile;
use super::stream::Stream;

/// Holds the connection pools of a host's services when they all reconnect after a restart. The
/// kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4_096;
/// Idle time before TCP probes a client. Frees the slots of hosts that have disappeared.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(300);

/// A bound socket, to be passed to [`Server::start`](crate::Server::start).
///
/// Binding is a separate step, so that a program can report an unusable address before it joins
/// the mesh. Dropping the listener of a Unix socket removes its file.
#[derive(Debug)]
pub struct Listener {
    socket: Bound,
    addr: Listen,
}

/// The error returned by [`Listener::bind`].
#[derive(Debug, Error)]
#[error("cannot listen on {addr} for Redis clients: {error}")]
#[non_exhaustive]
pub struct BindError {
    /// The address that could not be bound.
    pub addr: Listen,
    /// The cause.
    pub error: io::Error,
}

#[derive(Debug)]
enum Bound {
    Tcp(TcpListener),
    // The file comes first, so that it is removed while the open socket still reserves its inode.
    Unix { _file: SocketFile, listener: UnixListener },
}

/// A new connection, with the addresses that `CLIENT LIST` shows.
pub(super) struct Accepted {
    pub(super) stream: Stream,
    pub(super) addr: String,
    pub(super) local_addr: String,
}

impl Listener {
    /// Binds `addr`. A Unix socket replaces a socket file on which no process listens.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use or not permitted, or if the path of a Unix socket is too
    /// long or names a file of another kind.
    pub fn bind(addr: &Listen) -> Result<Self, BindError> {
        let result = match addr {
            Listen::Tcp(addr) => Self::bind_tcp(*addr),
            Listen::Unix(path) => Self::bind_unix(path),
        };
        result.map_err(|error| BindError { addr: addr.clone(), error })
    }

    /// Returns the bound address, with the actual port if port 0 was requested.
    #[must_use]
    pub const fn addr(&self) -> &Listen {
        &self.addr
    }

    fn bind_tcp(addr: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
        // Lets a restarted server bind while the connections of the previous one linger.
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        let listener = TcpListener::from(listen(socket)?);
        Ok(Self { addr: Listen::Tcp(listener.local_addr()?), socket: Bound::Tcp(listener) })
    }

    fn bind_unix(path: &Path) -> io::Result<Self> {
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        let file = SocketFile::bind(&socket, path)?;
        let socket = Bound::Unix { _file: file, listener: listen(socket)?.into() };
        Ok(Self { socket, addr: Listen::Unix(path.to_owned()) })
    }

    pub(super) fn accept(&self) -> io::Result<Accepted> {
        match &self.socket {
            Bound::Tcp(listener) => {
                let (stream, addr) = listener.accept()?;
                stream.set_nodelay(true)?;
                let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_IDLE);
                SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                let local_addr = stream.local_addr()?.to_string();
                Ok(Accepted { stream: Stream::Tcp(stream), addr: addr.to_string(), local_addr })
            }
            Bound::Unix { listener, .. } => {
                let (stream, _) = listener.accept()?;
                // Clients split addresses into a host and a port, so Redis reports `PATH:0`.
                let addr = format!("{}:0", self.addr.to_string().trim_start_matches("unix:"));
                Ok(Accepted { stream: Stream::Unix(stream), local_addr: addr.clone(), addr })
            }
        }
    }

    pub(super) fn source(&mut self) -> &mut dyn Source {
        match &mut self.socket {
            Bound::Tcp(listener) => listener,
            Bound::Unix { listener, .. } => listener,
        }
    }
}

fn listen(socket: Socket) -> io::Result<OwnedFd> {
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}
