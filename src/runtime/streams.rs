//! Byte streams between hosts: TCP, or its counterpart in the simulator.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, lookup_host};

use crate::net::PrivateSockets;

/// The limit on unsent data in the kernel, which high-priority frames cannot overtake.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
/// A TCP connection is considered dead after this long without incoming data.
pub(crate) const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// An ordered byte stream to another host.
pub(crate) struct Stream {
    pub(crate) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// The connection is considered dead after this long without incoming data.
    pub(crate) idle_timeout: Duration,
}

/// The connections that a listener accepts, each with its remote address.
pub(crate) type Incoming = BoxStream<'static, io::Result<(Stream, SocketAddr)>>;

/// Opens streams.
pub(crate) trait Streams: Sync {
    /// Listens on `addr`. Also returns the bound address.
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<(Incoming, SocketAddr)>>;

    /// Resolves a host and port.
    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Stream>>;
}

pub(super) struct Tcp;

impl Streams for Tcp {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<(Incoming, SocketAddr)>> {
        Box::pin(async move {
            let listener = TcpListener::bind(addr).await?;
            let listener = PrivateSockets::lock().add(listener, AsFd::as_fd);
            let addr = listener.local_addr()?;
            let incoming = stream::poll_fn(move |context| {
                listener
                    .poll_accept(context)
                    .map_ok(|(stream, from)| (tune(stream), from))
                    .map(Some)
            });
            Ok((Box::pin(incoming) as Incoming, addr))
        })
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { lookup_host(addr).await.map(Iterator::collect) })
    }

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move { TcpStream::connect(addr).await.map(tune) })
    }
}

/// Tunes the socket for a long-distance link, keeping the host's defaults for options that it
/// refuses.
///
/// BBR paces by delivery rate, so packet loss does not slow the link down.
fn tune(stream: TcpStream) -> Stream {
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_congestion(b"bbr");
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let _ = stream.set_nodelay(true);
    let (reader, writer) = stream.into_split();
    let reader = Pin::new(PrivateSockets::lock().add(reader, |half| half.as_ref().as_fd()));
    let writer = Pin::new(PrivateSockets::lock().add(writer, |half| half.as_ref().as_fd()));
    Stream { reader: Box::new(reader), writer: Box::new(writer), idle_timeout: TCP_IDLE_TIMEOUT }
}
