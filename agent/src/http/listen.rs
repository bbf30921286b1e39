//! TCP and Unix socket listeners, with peer-credential authentication.
//!
//! An interface on loopback also listens on a [`LocalSocket`], where the kernel reports the
//! connecting user. Root and the agent's own user could control the process anyway, so they need no
//! token; other users are treated like TCP clients.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::{Arc, LazyLock};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixStream};
use tracing::warn;

use super::limits::ACCEPT_BACKOFF;
use super::local_socket::{LocalListener, LocalSocket};

/// A TCP or Unix stream.
pub(super) trait Stream: AsyncRead + AsyncWrite + AsFd + Send + Unpin + 'static {}
impl<S: AsyncRead + AsyncWrite + AsFd + Send + Unpin + 'static> Stream for S {}

/// The bound TCP and Unix listeners of the admin interface.
pub(crate) struct Listeners {
    /// Dropped first, while the TCP address still keeps a successor from binding the same file.
    unix: Option<LocalListener>,
    tcp: TcpListener,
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
        let unix = LocalSocket::of(addr).map(LocalSocket::bind).transpose();
        Ok(Self { unix: unix.map_err(|error| bind_error(addr, error))?, tcp })
    }

    /// Returns the bound TCP address.
    pub(crate) fn addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Returns `curl`'s option for the Unix socket, which 401 responses suggest as an alternative
    /// to a token.
    pub(super) fn curl_option(&self) -> Option<Arc<str>> {
        self.unix.as_ref().map(|unix| unix.socket.curl_option().into())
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

async fn accept_unix(unix: Option<&LocalListener>) -> io::Result<UnixStream> {
    match unix {
        Some(unix) => unix.listener.accept().await.map(|(stream, _)| stream),
        None => std::future::pending().await,
    }
}

/// The overflow UID, which the kernel reports for every user that is not mapped into the agent's
/// user namespace.
const OVERFLOW_UID: u32 = 65_534;

/// The users of this process's user namespace. Empty if they are unknown.
static UID_MAP: LazyLock<String> =
    LazyLock::new(|| std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default());

/// Returns whether the client runs as root or as the agent's own user.
fn is_trusted(stream: &UnixStream) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    stream.peer_cred().is_ok_and(|peer| is_trusted_uid(peer.uid(), own_uid, &UID_MAP))
}

fn is_trusted_uid(uid: u32, own_uid: u32, uid_map: &str) -> bool {
    // Where every user is mapped, as outside containers, the overflow UID is just `nobody`.
    let maps_every_user = || uid_map.split_whitespace().eq(["0", "0", "4294967295"]);
    uid == 0 || (uid == own_uid && (uid != OVERFLOW_UID || maps_every_user()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY_USER: &str = "         0          0 4294967295\n";

    #[test]
    fn only_root_and_own_user_are_trusted() {
        for map in [EVERY_USER, ""] {
            let trusts = |uid, own_uid| is_trusted_uid(uid, own_uid, map);
            assert!(trusts(0, 1000) && trusts(1000, 1000) && trusts(0, 0));
            assert!(!trusts(1001, 1000) && !trusts(1000, 0) && !trusts(OVERFLOW_UID, 1000));
        }
    }

    #[test]
    fn overflow_uid_is_trusted_only_where_it_is_one_user() {
        assert!(is_trusted_uid(OVERFLOW_UID, OVERFLOW_UID, EVERY_USER));
        for map in ["", "0 100000 65536\n", "65534 1000 1\n", "0 0 65535\n"] {
            assert!(!is_trusted_uid(OVERFLOW_UID, OVERFLOW_UID, map), "{map}");
        }
    }
}
