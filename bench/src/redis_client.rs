//! A minimal blocking Redis client, and loopback servers for it.
//!
//! The client shares the machine's cores with the server, so reading a response allocates nothing
//! but the value.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::server::{self, Server};
use crate::task::System;

/// Holds the responses to a pipeline of a thousand small values, so that few reads are needed.
const READ_BUFFER_BYTES: usize = 256 << 10;
/// Time allowed for a response. Far longer than any pipeline takes.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to a Redis server.
pub(crate) struct Client {
    stream: BufReader<TcpStream>,
    line: String,
}

impl Client {
    pub(crate) fn connect(server: &Server) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(server.address).context("cannot connect to Redis")?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Self {
            stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream),
            line: String::new(),
        })
    }

    /// Sends commands that were encoded with [`encode`].
    pub(crate) fn send(&mut self, commands: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.get_mut().write_all(commands)?)
    }

    /// Reads a single-line response. Fails if it is an error.
    pub(crate) fn read_line(&mut self) -> anyhow::Result<&str> {
        self.line.clear();
        self.stream.read_line(&mut self.line)?;
        let line = self.line.trim_end();
        ensure!(!line.is_empty() && !line.starts_with('-'), "unexpected Redis response: {line:?}");
        Ok(line)
    }

    /// Reads the response to a `GET`. Fails if the key has no value.
    pub(crate) fn read_value(&mut self) -> anyhow::Result<Vec<u8>> {
        let line = self.read_line()?;
        let length = line.strip_prefix('$').and_then(|length| length.parse::<u16>().ok());
        let length =
            length.with_context(|| format!("Redis returned {line:?} instead of a value"))?;
        let mut value = vec![0; length.into()];
        self.stream.read_exact(&mut value)?;
        self.stream.read_exact(&mut [0; b"\r\n".len()])?;
        Ok(value)
    }

    /// Sends one command and returns its single-line response.
    pub(crate) fn request(&mut self, args: &[&[u8]]) -> anyhow::Result<&str> {
        self.send_command(args)?;
        self.read_line()
    }

    /// Returns the value of `key`. Fails if it has none.
    pub(crate) fn get(&mut self, key: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.send_command(&[b"GET", key])?;
        self.read_value()
    }

    fn send_command(&mut self, args: &[&[u8]]) -> anyhow::Result<()> {
        let mut command = Vec::new();
        encode(&mut command, args);
        self.send(&command)
    }
}

/// Appends a command to `out`.
pub(crate) fn encode(out: &mut Vec<u8>, args: &[&[u8]]) {
    write!(out, "*{}\r\n", args.len()).ok();
    for arg in args {
        write!(out, "${}\r\n", arg.len()).ok();
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns whether `redis-server` is installed.
#[must_use]
pub(crate) fn is_installed() -> bool {
    server::unavailable(System::Redis).is_none()
}

/// Starts an empty server on loopback. It is killed when the calling thread exits.
pub(crate) fn start_server(directory: &Path) -> anyhow::Result<Server> {
    Server::start(System::Redis, directory, &[])?.pop().context("no Redis server was started")
}
