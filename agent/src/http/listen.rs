//! TCP and Unix socket listeners, with peer-credential authentication.
//!
//! On Linux, an interface on loopback also listens on a Unix socket named after its TCP address.
//! The kernel reports the connecting user. Root and the agent's own user could control the process
//! anyway, so they need no token; other users are treated like TCP clients. The socket is in the
//! abstract namespace: it has no file, belongs to the same network namespace as the address, and
//! disappears with the process. Other systems have only TCP, so changes there need a token.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::SocketAddr as LocalAddr;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tracing::warn;

use super::limits::ACCEPT_BACKOFF;

/// Returns the name of the Unix socket for an interface at `addr`, if it has one.
pub(crate) fn socket_name(addr: SocketAddr) -> Option<String> {
    (cfg!(target_os = "linux") && addr.ip().is_loopback()).then(|| format!("weft/{addr}"))
}

/// Returns the address of the Unix socket for an interface at `addr`, if it has one.
pub(super) fn unix_addr(addr: SocketAddr) -> Option<LocalAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = socket_name(addr) {
        use std::os::linux::net::SocketAddrExt as _;
        // The name is far shorter than the limit of 107 bytes.
        return LocalAddr::from_abstract_name(name).ok();
    }
    let _ = addr;
    None
}

/// A TCP or Unix stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for S {}

/// The bound TCP and Unix listeners of the admin interface.
pub(crate) struct Listeners {
    tcp: TcpListener,
    unix: Option<UnixListener>,
}

impl Listeners {
    /// Binds the TCP address and, if it has one, its Unix socket. The error names the address.
    pub(crate) async fn open(addr: SocketAddr) -> Result<Self, String> {
        let bind_error = |at: SocketAddr, error: io::Error| {
            format!("cannot listen on {at} for the admin interface: {error}")
        };
        let tcp = TcpListener::bind(addr).await.map_err(|error| bind_error(addr, error))?;
        // The port may have been chosen by the system.
        let addr = tcp.local_addr().map_err(|error| bind_error(addr, error))?;
        let unix = match unix_addr(addr) {
            Some(name) => Some(bind_unix(&name).map_err(|error| bind_error(addr, error))?),
            None => None,
        };
        Ok(Self { tcp, unix })
    }

    /// Returns the bound TCP address.
    pub(crate) fn addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Returns the name of the Unix socket, which 401 responses suggest as an alternative to a
    /// token.
    pub(super) fn socket_name(&self) -> Option<Arc<str>> {
        self.addr().ok().and_then(socket_name).map(Arc::from)
    }

    /// Accepts the next connection, and returns whether it comes from a trusted local user.
    pub(super) async fn accept(&self) -> (Box<dyn Stream>, bool) {
        loop {
            let accepted = tokio::select! {
                accepted = self.tcp.accept() => accepted.map(|(stream, _)| boxed(stream, false)),
                accepted = accept_unix(self.unix.as_ref()) => accepted.map(|stream| {
                    let trusted = is_trusted(&stream);
                    boxed(stream, trusted)
                }),
            };
            match accepted {
                Ok(accepted) => return accepted,
                Err(error) => {
                    warn!(%error, "admin interface cannot accept a connection");
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                }
            }
        }
    }
}

fn boxed(stream: impl Stream, trusted: bool) -> (Box<dyn Stream>, bool) {
    (Box::new(stream), trusted)
}

fn bind_unix(name: &LocalAddr) -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::bind_addr(name)?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn accept_unix(listener: Option<&UnixListener>) -> io::Result<UnixStream> {
    match listener {
        Some(listener) => listener.accept().await.map(|(stream, _)| stream),
        None => std::future::pending().await,
    }
}

/// The overflow UID, which the kernel reports for every user that is not mapped into the agent's
/// user namespace.
const OVERFLOW_UID: u32 = 65_534;

/// Returns whether the client runs as root or as the agent's own user.
fn is_trusted(stream: &UnixStream) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| is_trusted_uid(peer.uid(), own_uid))
}

const fn is_trusted_uid(uid: u32, own_uid: u32) -> bool {
    uid == 0 || (uid == own_uid && uid != OVERFLOW_UID)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_own_user_are_trusted() {
        assert!(is_trusted_uid(0, 1000) && is_trusted_uid(1000, 1000) && is_trusted_uid(0, 0));
        assert!(!is_trusted_uid(1001, 1000) && !is_trusted_uid(1000, 0));
        assert!(
            !is_trusted_uid(OVERFLOW_UID, OVERFLOW_UID),
            "the overflow UID must not be trusted"
        );
    }

    #[test]
    fn unix_socket_exists_only_for_loopback() {
        let name = |addr: &str| unix_addr(addr.parse().expect("valid address")).is_some();
        assert_eq!(name("127.0.0.1:7980"), cfg!(target_os = "linux"));
        assert!(!name("10.0.0.5:7980") && !name("0.0.0.0:7980"));
    }
}
