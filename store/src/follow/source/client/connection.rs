//! The messages of PostgreSQL's protocol 3.0, on an open socket.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::task::{Context, Waker};

use bytes::{Buf as _, Bytes, BytesMut};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::error::{Error, strings};

/// The part of a message that is kept. Any role can write a message of 1 GB to the log.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 << 20;
/// Far more than the catalog's rows for the tables of a source.
const RESULT_BYTES_MAX: usize = 64 << 20;
/// The notifications that wait during queries. PostgreSQL limits each to 8,000 bytes.
const NOTIFICATION_BYTES_MAX: usize = 32 << 20;
const READ_BYTES: usize = 16 << 10;

pub(in crate::follow::source) type Row = Vec<Option<String>>;

pub(super) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

pub(in crate::follow::source) struct Connection {
    socket: Box<dyn Socket>,
    input: Frames,
    /// The bytes that the next `flush` sends.
    pub(super) output: BytesMut,
    pub(super) version: u32,
    /// Whether the response to a query is outstanding, as after a cancellation.
    is_busy: bool,
    notifications: VecDeque<Vec<u8>>,
    notification_bytes: usize,
}

impl Connection {
    pub(super) fn new(socket: Box<dyn Socket>) -> Self {
        let (input, output, notifications, notification_bytes) = Default::default();
        Self {
            socket,
            input,
            output,
            version: 0,
            is_busy: false,
            notifications,
            notification_bytes,
        }
    }

    /// Returns the major version.
    pub(in crate::follow::source) fn server_version(&self) -> u32 {
        self.version
    }

    /// Returns the rows of all statements. The connection remains usable after a server's error.
    pub(in crate::follow::source) async fn query(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.request(sql, b'Z').await
    }

    /// Runs a command that starts a stream in both directions.
    pub(in crate::follow::source) async fn start_copy(&mut self, sql: &str) -> Result<(), Error> {
        self.request(sql, b'W').await.map(drop)
    }

    /// Waits for a notification, and returns its channel and payload. Cancel-safe.
    pub(in crate::follow::source) async fn notification(
        &mut self,
    ) -> Result<(String, String), Error> {
        loop {
            if let Some(body) = self.notifications.pop_front() {
                self.notification_bytes -= body.len();
                // The sender's process ID comes first.
                let mut parts = strings(body.get(4..).unwrap_or_default()).map(String::from);
                return parts.next().zip(parts.next()).ok_or_else(Error::protocol);
            }
            if let (b'E', body) = self.receive().await? {
                return Err(Error::from_server(&body));
            }
        }
    }

    /// Returns the first [`MESSAGE_BYTES_MAX`] of the stream's next message. Cancel-safe.
    pub(in crate::follow::source) async fn copy_data(&mut self) -> Result<Bytes, Error> {
        loop {
            match self.receive().await? {
                (b'd', body) => return Ok(body),
                (b'E', body) => return Err(Error::from_server(&body)),
                (b'c' | b'C', _) => return Err(Error::new("the server has ended the stream", "")),
                _ => {}
            }
        }
    }

    pub(in crate::follow::source) async fn send_copy_data(
        &mut self,
        data: &[u8],
    ) -> Result<(), Error> {
        frontend::CopyData::new(data)?.write(&mut self.output);
        Ok(self.flush().await?)
    }

    /// Sends `sql`, and reads the response up to a message with the tag `end`.
    async fn request(&mut self, sql: &str, end: u8) -> Result<Vec<Row>, Error> {
        self.flush().await?;
        while self.is_busy {
            self.receive().await?;
        }
        let mut message = BytesMut::new();
        frontend::query(sql, &mut message)?;
        (self.output, self.is_busy) = (message, true);
        let (mut rows, mut bytes, mut failure) = (Vec::new(), 0, None);
        // The server's last words explain more than a broken pipe does.
        let sent = self.flush().await;
        loop {
            match self.receive().await {
                Ok((tag, _)) if tag == end && failure.is_none() => return Ok(sent.map(|()| rows)?),
                Ok((b'Z', _)) => return Err(failure.unwrap_or_else(Error::protocol)),
                Ok((b'E', body)) => failure = Some(Error::from_server(&body)),
                Ok((b'D', body)) => {
                    bytes += body.len() + size_of::<Row>();
                    let row = parse_row(&body).filter(|_| bytes <= RESULT_BYTES_MAX);
                    rows.push(row.ok_or_else(|| Error::new("a query's result is too large", ""))?);
                }
                Ok(_) => {}
                Err(error) => return Err(failure.unwrap_or(error)),
            }
        }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all_buf(&mut self.output).await?;
        self.socket.flush().await
    }

    /// Returns the tag and body of the next message. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<(u8, Bytes), Error> {
        if self.notification_bytes > NOTIFICATION_BYTES_MAX {
            return Err(Error::new("too many notifications arrived during a query", ""));
        }
        loop {
            if let Some((tag, body)) = self.input.take()? {
                self.is_busy &= tag != b'Z';
                if tag == b'A' {
                    self.notification_bytes += body.len();
                    self.notifications.push_back(body.to_vec());
                }
                return Ok((tag, body));
            }
            self.input.buffer.reserve(READ_BYTES);
            if self.socket.read_buf(&mut self.input.buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }
}

impl Drop for Connection {
    /// Takes leave if that needs no waiting, because the server logs an abrupt end.
    fn drop(&mut self) {
        // A server that has not accepted the login would log the message instead.
        if self.version > 0 {
            frontend::terminate(&mut self.output);
            let _ = pin!(self.flush()).poll(&mut Context::from_waker(Waker::noop()));
        }
    }
}

/// Splits received bytes into messages.
#[derive(Default)]
pub(super) struct Frames {
    pub(super) buffer: BytesMut,
    /// The bytes of a truncated message that have yet to be discarded.
    excess: usize,
}

impl Frames {
    pub(super) fn take(&mut self) -> Result<Option<(u8, Bytes)>, Error> {
        let skipped = self.excess.min(self.buffer.len());
        self.buffer.advance(skipped);
        self.excess -= skipped;
        let Some((&[tag, length @ ..], rest)) = self.buffer.split_first_chunk::<5>() else {
            return Ok(None);
        };
        let length = usize::try_from(i32::from_be_bytes(length)).ok();
        let length = length.and_then(|it| it.checked_sub(4)).ok_or_else(Error::protocol)?;
        // Any text, such as the greeting of another kind of server, reads as a huge length.
        if length > MESSAGE_BYTES_MAX && !b"dDEN".contains(&tag) {
            return Err(Error::protocol());
        }
        let kept = length.min(MESSAGE_BYTES_MAX);
        if rest.len() < kept {
            return Ok(None);
        }
        self.buffer.advance(5);
        self.excess = length - kept;
        Ok(Some((tag, self.buffer.split_to(kept).freeze())))
    }
}

pub(super) fn parse_row(mut body: &[u8]) -> Option<Row> {
    let columns = (0..body.try_get_u16().ok()?).map(|_| {
        // NULL has the length -1.
        let Ok(length) = usize::try_from(body.try_get_i32().ok()?) else { return Some(None) };
        Some(Some(String::from_utf8_lossy(body.split_off(..length)?).into_owned()))
    });
    columns.collect()
}
