//! TCP client code shared by NATS and Redis: connection, local cache and frame loop.
//!
//! Publishers batch frames into large writes. Receivers remove each received key from the cache and
//! record it in the journal. The minimal protocol implementations are in [`super::nats`] and
//! [`super::redis`].

use std::io::{ErrorKind, Read, Write};
use std::marker::PhantomData;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use weft_proto::id::KeyHasher;

use super::{App, AppliedLog, Publisher, Receiver, StopSignal, TrafficProbe};
use crate::keys::{self, KEY_BYTES, KEYS_PER_CALL_MAX, Key};
use crate::sys;
use crate::task::{Task, Traffic};

/// Size of the read buffer, which holds a few thousand messages.
const READ_BYTES: usize = 256 * 1024;
/// Buffered bytes at which a full-speed publisher writes. Larger writes did not make any server
/// faster.
const WRITE_BYTES: usize = 64 * 1024;
/// Removals that share one timestamp. At about 100 ns each, the error stays below the resolution of
/// the results and the cost of reading the clock becomes negligible.
const TIMESTAMP_BATCH: usize = 64;
/// Interval at which an idle receiver checks the stop signal.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for the server to respond to the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(KEYS_PER_CALL_MAX as usize * KEY_BYTES < READ_BYTES * 3 / 4);

/// A frame received from a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame<'a> {
    /// A published message.
    Message(&'a [u8]),
    /// A keepalive request.
    Ping,
    /// Any other frame.
    Other,
}

/// The subset of a publish/subscribe protocol that the benchmark needs.
pub(super) trait Protocol: Send + 'static {
    /// Decodes the first frame and returns it with its length, or `None` if it is incomplete.
    fn decode(bytes: &[u8]) -> anyhow::Result<Option<(usize, Frame<'_>)>>;
    /// Appends the frame that publishes `payload`, which is one or more keys without separators.
    fn encode(payload: &[u8], out: &mut Vec<u8>);
    /// The response to [`Frame::Ping`].
    const PONG: &'static [u8];
}

/// Connects to the task's server.
pub(super) fn connect(task: &Task) -> anyhow::Result<TcpStream> {
    let server =
        task.addresses.get(task.region(task.index)).context("no server address for this region")?;
    let stream = TcpStream::connect_timeout(server, HANDSHAKE_TIMEOUT)
        .with_context(|| format!("cannot connect to {server}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends `request` and reads until the received data ends with `response`. The server must send
/// nothing after it.
pub(super) fn handshake(
    stream: &mut TcpStream,
    request: &[u8],
    response: &[u8],
) -> anyhow::Result<()> {
    stream.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
    stream.write_all(request)?;
    let mut received = Vec::new();
    while !received.ends_with(response) {
        let mut chunk = [0; 1024];
        let count = stream.read(&mut chunk).context("cannot read the server's greeting")?;
        if count == 0 {
            bail!("the server closed the connection: {}", String::from_utf8_lossy(&received));
        }
        received.extend_from_slice(&chunk[..count]);
    }
    stream.set_read_timeout(None)?;
    Ok(())
}

/// An application that publishes over a TCP connection.
pub(super) struct TcpPublisher<P> {
    app: App,
    stream: TcpStream,
    out: Vec<u8>,
    pinged: Arc<AtomicBool>,
    protocol: PhantomData<P>,
}

impl<P: Protocol> TcpPublisher<P> {
    /// Wraps a connection that has completed its handshake.
    pub(super) fn new(task: &Task, keys: &[Key], stream: TcpStream) -> anyhow::Result<Self> {
        let app = App::standalone(task, keys)?;
        let pinged = Arc::new(AtomicBool::new(false));
        let responses = stream.try_clone()?;
        let ping = Arc::clone(&pinged);
        // Drain responses in the background, because the server stops reading if they pile up.
        thread::Builder::new()
            .name("answers".into())
            .spawn(move || drain_responses::<P>(responses, &ping))?;
        let out = Vec::with_capacity(WRITE_BYTES * 2);
        Ok(Self { app, stream, out, pinged, protocol: PhantomData })
    }
}

fn drain_responses<P: Protocol>(mut stream: TcpStream, pinged: &AtomicBool) {
    let mut buffer = Buffer::default();
    while let Ok(true) = buffer.fill(&mut stream) {
        let ping = buffer.frames::<P>(|frame| {
            if frame == Frame::Ping {
                // Relaxed: the flag does not publish any other data.
                pinged.store(true, Ordering::Relaxed);
            }
        });
        if ping.is_err() {
            return;
        }
    }
}

impl<P: Protocol> Publisher for TcpPublisher<P> {
    fn publish(&mut self, keys: &[Key]) -> anyhow::Result<()> {
        self.app.invalidate(keys).local().expect("key should be within the length limit");
        P::encode(keys.as_flattened(), &mut self.out);
        if self.out.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> anyhow::Result<()> {
        if self.pinged.swap(false, Ordering::Relaxed) {
            self.out.extend_from_slice(P::PONG);
        }
        self.stream.write_all(&self.out)?;
        self.out.clear();
        Ok(())
    }
}

/// An application that subscribes over a TCP connection.
pub(super) struct TcpSubscriber<P> {
    app: App,
    stream: TcpStream,
    hasher: KeyHasher,
    protocol: PhantomData<P>,
}

impl<P: Protocol> TcpSubscriber<P> {
    /// Wraps a connection that has subscribed.
    pub(super) fn new(task: &Task, keys: &[Key], stream: TcpStream) -> anyhow::Result<Self> {
        let app = App::standalone(task, keys)?;
        Ok(Self { app, stream, hasher: keys::hasher(), protocol: PhantomData })
    }
}

impl<P: Protocol> Receiver for TcpSubscriber<P> {
    fn traffic_probe(&self) -> anyhow::Result<TrafficProbe> {
        let stream = self.stream.try_clone()?;
        Ok(Box::new(move || Ok(Some(Traffic::of_tcp(&[sys::tcp_stats(&stream)?])))))
    }

    fn run(&mut self, applied: &mut AppliedLog, stop: &StopSignal) -> anyhow::Result<()> {
        self.stream.set_read_timeout(Some(STOP_POLL_INTERVAL))?;
        let mut buffer = Buffer::default();
        let mut hashes = Vec::with_capacity(TIMESTAMP_BATCH);
        while !stop.is_set() {
            match buffer.fill(&mut self.stream) {
                Ok(true) => {}
                Ok(false) => bail!("the server closed the connection"),
                Err(error) if is_timeout(error.kind()) => continue,
                Err(error) => return Err(error.into()),
            }
            let mut pinged = false;
            buffer.frames::<P>(|frame| match frame {
                Frame::Message(payload) => {
                    // A truncated key is never applied, so it counts as lost.
                    let (keys, _) = payload.as_chunks();
                    self.app
                        .invalidate(keys)
                        .local()
                        .expect("key should be within the length limit");
                    hashes.extend(keys.iter().map(|key| self.hasher.hash(key).0));
                    if hashes.len() >= TIMESTAMP_BATCH {
                        applied.record(&hashes, sys::monotonic_nanos());
                        hashes.clear();
                    }
                }
                Frame::Ping => pinged = true,
                Frame::Other => {}
            })?;
            if !hashes.is_empty() {
                applied.record(&hashes, sys::monotonic_nanos());
                hashes.clear();
            }
            if pinged {
                self.stream.write_all(P::PONG)?;
            }
        }
        Ok(())
    }

    fn cache_len(&self) -> usize {
        self.app.cache.len()
    }
}

fn is_timeout(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

/// A read buffer whose last frame may be incomplete.
struct Buffer {
    bytes: Vec<u8>,
    filled: usize,
}

impl Default for Buffer {
    fn default() -> Self {
        Self { bytes: vec![0; READ_BYTES], filled: 0 }
    }
}

impl Buffer {
    /// Reads once. Returns `false` at the end of the stream.
    fn fill(&mut self, stream: &mut impl Read) -> std::io::Result<bool> {
        let count = stream.read(&mut self.bytes[self.filled..])?;
        self.filled += count;
        Ok(count > 0)
    }

    /// Passes each complete frame to `on_frame` and keeps the remaining bytes.
    fn frames<P: Protocol>(&mut self, mut on_frame: impl FnMut(Frame<'_>)) -> anyhow::Result<()> {
        let mut consumed = 0;
        while let Some((length, frame)) = P::decode(&self.bytes[consumed..self.filled])? {
            on_frame(frame);
            consumed += length;
        }
        if consumed == 0 && self.filled == self.bytes.len() {
            bail!("the server sent a frame of more than {READ_BYTES} bytes");
        }
        self.bytes.copy_within(consumed..self.filled, 0);
        self.filled -= consumed;
        Ok(())
    }
}

/// Returns the first line without its terminator, and its length including the terminator.
pub(super) fn line(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let end = bytes.iter().position(|&byte| byte == b'\n')?;
    let line = &bytes[..end];
    Some((line.strip_suffix(b"\r").unwrap_or(line), end + 1))
}

/// Parses a decimal number.
pub(super) fn number(digits: &[u8]) -> anyhow::Result<usize> {
    std::str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse().ok())
        .with_context(|| format!("{:?} is not a number", String::from_utf8_lossy(digits)))
}

#[cfg(test)]
mod tests {
    use super::super::nats::Nats;
    use super::*;

    /// A reader that returns at most 7 bytes per call.
    struct ChunkedReader<'a>(&'a [u8]);

    impl Read for ChunkedReader<'_> {
        fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
            let count = self.0.len().min(7).min(buf.len());
            buf[..count].copy_from_slice(&self.0[..count]);
            self.0 = &self.0[count..];
            Ok(count)
        }
    }

    #[test]
    fn buffer_reassembles_frames_split_across_reads() {
        let mut reader =
            ChunkedReader(b"MSG bench 1 3\r\nabc\r\nPING\r\nMSG bench 1 4\r\n\r\n\r\n\r\n");
        let mut buffer = Buffer::default();
        let mut received = Vec::new();
        while buffer.fill(&mut reader).expect("read") {
            buffer
                .frames::<Nats>(|frame| match frame {
                    Frame::Message(key) => received.push(key.to_vec()),
                    Frame::Ping => received.push(b"ping".to_vec()),
                    Frame::Other => {}
                })
                .expect("frames should decode");
        }
        assert_eq!(received, [b"abc".to_vec(), b"ping".to_vec(), b"\r\n\r\n".to_vec()]);
        assert_eq!(buffer.filled, 0);
    }
}
