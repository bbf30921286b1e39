//! Simulated TCP: ordered byte streams over the simulated network.
//!
//! Each write travels as one segment. A lost segment is sent again after a timeout, and delays those
//! behind it. The streams of a process that has ended are closed.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};

use super::links::nanos;
use super::network::{Event, PORT, Transport};
use super::wake_flag::lock;
use crate::runtime::streams::{Incoming, Stream, Streams, TCP_IDLE_TIMEOUT};

/// The bytes that can be in flight or unread in one direction.
const WINDOW_BYTES: usize = 1 << 20;
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// The connections that a listener can have yet to accept. Further ones are refused.
const BACKLOG: usize = 128;
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// The listeners and connections of all hosts.
#[derive(Default)]
pub(super) struct StreamNetwork {
    /// The address of each host, by the name of a peer that was started on it.
    pub(super) names: BTreeMap<String, SocketAddr>,
    /// By host and port.
    listeners: BTreeMap<(usize, u16), mpsc::Sender<(Stream, SocketAddr)>>,
    /// Connections that the network has yet to see, with the host that opens each.
    dials: Vec<(usize, SocketAddr, Dial)>,
    pipes: Vec<Arc<Mutex<Pipe>>>,
}

/// Receives the dialling side of a connection. It is dropped if the connection is refused.
type Dial = oneshot::Sender<Stream>;

enum Segment {
    Open(u16, Dial),
    Data(Vec<u8>),
    End,
}

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    hosts: (usize, usize),
    /// Each with the true time of its arrival, once that has been drawn.
    segments: VecDeque<(Option<u64>, Segment)>,
    received: VecDeque<u8>,
    /// The bytes in `segments` and `received`.
    bytes: usize,
    has_ended: bool,
    is_abandoned: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

struct Reader(Arc<Mutex<Pipe>>);
struct Writer(Arc<Mutex<Pipe>>);

impl StreamNetwork {
    /// Sends what has been written, and delivers the segments that have arrived.
    pub(super) fn advance(&mut self, transport: &mut Transport) {
        for (from, addr, dial) in std::mem::take(&mut self.dials) {
            let Some(to) = transport.host_of(SocketAddr::new(addr.ip(), PORT)) else { continue };
            let (_, open) = self.pipe(from, to);
            lock(&open.0).segments.push_back((None, Segment::Open(addr.port(), dial)));
        }
        let mut opened = Vec::new();
        self.pipes.retain(|pipe| lock(pipe).advance(transport, &mut opened));
        for ((from, to), port, dial) in opened {
            let Some(listener) = self.listeners.get(&(to, port)).cloned() else { continue };
            let (forward, back) = (self.pipe(from, to), self.pipe(to, from));
            if listener.try_send((stream_of(forward.0, back.1), transport.addr(from))).is_ok() {
                // The dialling side may have timed out.
                let _ = dial.send(stream_of(back.0, forward.1));
            }
        }
    }

    fn pipe(&mut self, from: usize, to: usize) -> (Reader, Writer) {
        let pipe = Arc::new(Mutex::new(Pipe { hosts: (from, to), ..Pipe::default() }));
        self.pipes.push(Arc::clone(&pipe));
        (Reader(Arc::clone(&pipe)), Writer(pipe))
    }
}

fn stream_of(reader: Reader, writer: Writer) -> Stream {
    Stream { reader: Box::new(reader), writer: Box::new(writer), idle_timeout: TCP_IDLE_TIMEOUT }
}

impl Pipe {
    /// Returns `false` once the pipe has nothing more to deliver.
    fn advance(
        &mut self,
        transport: &mut Transport,
        opened: &mut Vec<((usize, usize), u16, Dial)>,
    ) -> bool {
        let (now, (from, to)) = (transport.now, self.hosts);
        for (arrival, _) in self.segments.iter_mut().rev().take_while(|(at, _)| at.is_none()) {
            let fate = transport.network.fate(&mut transport.rng, from, to, 1);
            let at = *arrival.insert(now + nanos(fate.copies[0].unwrap_or(RETRANSMIT_TIMEOUT)));
            transport.schedule(at, Event::Streams);
        }
        while let Some((Some(arrival), _)) = self.segments.front_mut()
            && *arrival <= now
        {
            // Data needs acknowledgements, so a cut in either direction stalls it.
            if transport.network.is_cut(from, to) || transport.network.is_cut(to, from) {
                *arrival = now + nanos(RETRANSMIT_TIMEOUT);
                transport.schedule(*arrival, Event::Streams);
                break;
            }
            match self.segments.pop_front() {
                Some((_, Segment::Open(port, dial))) => opened.push((self.hosts, port, dial)),
                Some((_, Segment::Data(bytes))) => {
                    transport.trace(now ^ (bytes.len() as u64) << 40);
                    self.received.extend(bytes);
                }
                _ => self.has_ended = true,
            }
            self.reader.take().into_iter().for_each(Waker::wake);
        }
        let is_dialling = |(_, segment): &(_, Segment)| matches!(segment, Segment::Open(_, dial) if !dial.is_closed());
        !self.has_ended && (!self.is_abandoned || self.segments.front().is_some_and(is_dialling))
    }
}

impl AsyncRead for Reader {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.0);
        if pipe.received.is_empty() && !pipe.has_ended {
            pipe.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        let bytes = pipe.received.as_slices().0;
        let len = bytes.len().min(buffer.remaining());
        buffer.put_slice(&bytes[..len]);
        pipe.received.drain(..len);
        pipe.bytes -= len;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Writer {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut pipe = lock(&self.0);
        // The writer learns of a closed connection from its own reader, across the network.
        if pipe.is_abandoned {
            return Poll::Ready(Ok(bytes.len()));
        }
        let len = bytes.len().min(WINDOW_BYTES - pipe.bytes);
        if len == 0 && !bytes.is_empty() {
            pipe.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        pipe.bytes += len;
        pipe.segments.push_back((None, Segment::Data(bytes[..len].to_vec())));
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let mut pipe = lock(&self.0);
        pipe.is_abandoned = true;
        pipe.writer.take().into_iter().for_each(Waker::wake);
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        lock(&self.0).segments.push_back((None, Segment::End));
    }
}

/// One process's access to the network, its host and that host's address.
#[derive(Default)]
pub(super) struct HostStreams(pub(super) OnceLock<(Arc<Mutex<StreamNetwork>>, usize, SocketAddr)>);

impl HostStreams {
    fn with<T>(
        &self,
        act: impl FnOnce(&mut StreamNetwork, usize) -> io::Result<T>,
    ) -> io::Result<T> {
        let (network, host, _) = self.0.get().ok_or(io::ErrorKind::NetworkDown)?;
        act(&mut lock(network), *host)
    }
}

impl Streams for HostStreams {
    fn listen(&self, mut addr: SocketAddr) -> BoxFuture<'_, io::Result<(Incoming, SocketAddr)>> {
        Box::pin(ready(self.with(|network, host| {
            network.listeners.retain(|_, listener| !listener.is_closed());
            let any = FIRST_EPHEMERAL_PORT..=u16::MAX;
            let mut ports = if addr.port() == 0 { any } else { addr.port()..=addr.port() };
            let port = ports.find(|&port| !network.listeners.contains_key(&(host, port)));
            addr.set_port(port.ok_or(io::ErrorKind::AddrInUse)?);
            addr.set_ip(self.0.get().map_or_else(|| addr.ip(), |(.., own)| own.ip()));
            let (listener, mut accepted) = mpsc::channel(BACKLOG);
            network.listeners.insert((host, addr.port()), listener);
            let incoming = stream::poll_fn(move |context| {
                accepted.poll_recv(context).map(|stream| stream.map(Ok))
            });
            Ok((Box::pin(incoming) as Incoming, addr))
        })))
    }

    fn resolve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        Box::pin(ready(self.with(|network, _| {
            let named = || {
                let (name, port) = addr.rsplit_once(':')?;
                Some(SocketAddr::new(network.names.get(name)?.ip(), port.parse().ok()?))
            };
            let unknown = || io::Error::other("no simulated peer has that name");
            Ok(vec![addr.parse().ok().or_else(named).ok_or_else(unknown)?])
        })))
    }

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(async move {
            let (dial, stream) = oneshot::channel();
            self.with(|network, host| {
                network.dials.push((host, addr, dial));
                Ok(())
            })?;
            stream.await.map_err(|_| io::ErrorKind::ConnectionRefused.into())
        })
    }
}
