//! Maximum write throughput of Redis with replicas, for comparison with replicated namespaces.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context as _, bail};

use crate::server::{Server, unavailable};
use crate::task::System;

/// Commands sent before reading their responses.
const AT_ONCE: u64 = 1_000;

struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    fn connect(address: SocketAddr) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream) })
    }

    fn send(&mut self, commands: &[u8]) -> anyhow::Result<()> {
        Ok(self.stream.get_mut().write_all(commands)?)
    }

    /// Reads a single-line response.
    fn answer(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        if line.is_empty() || line.starts_with('-') {
            bail!("unexpected Redis response: {line:?}");
        }
        Ok(line.trim_end().to_owned())
    }

    fn ask(&mut self, words: &[&[u8]]) -> anyhow::Result<String> {
        let mut command = Vec::new();
        put(&mut command, words);
        self.send(&command)?;
        self.answer()
    }
}

fn put(out: &mut Vec<u8>, words: &[&[u8]]) {
    out.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        out.extend_from_slice(word);
        out.extend_from_slice(b"\r\n");
    }
}

/// Returns the writes per second, measured until all replicas have them, or `None` if Redis is not
/// installed.
pub(crate) fn writes_per_second(
    count: u64,
    value: &[u8],
    replicas: usize,
) -> anyhow::Result<Option<f64>> {
    if unavailable(System::Redis).is_some() {
        return Ok(None);
    }
    let directory = tempfile::tempdir()?;
    let start = || {
        let mut server = Server::start(System::Redis, directory.path(), &[])?;
        server.pop().context("no Redis server was started")
    };
    let first = start()?;
    let others = (0..replicas).map(|_| start()).collect::<anyhow::Result<Vec<_>>>()?;
    let port = first.address.port().to_string();
    for other in &others {
        let words = [&b"REPLICAOF"[..], b"127.0.0.1", port.as_bytes()];
        Client::connect(other.address)?.ask(&words)?;
    }
    let mut client = Client::connect(first.address)?;
    let wanted = format!(":{replicas}");
    let all = replicas.to_string();
    let wait = |client: &mut Client| {
        client.ask(&[b"SET", b"mark", b"1"])?;
        client.ask(&[b"WAIT", all.as_bytes(), b"1000"])
    };
    while wait(&mut client)? != wanted {}
    let begin = Instant::now();
    let mut commands = Vec::new();
    let mut sent = 0;
    while sent < count {
        let some = AT_ONCE.min(count - sent);
        commands.clear();
        for number in sent..sent + some {
            put(&mut commands, &[b"SET", &number.to_be_bytes(), value]);
        }
        client.send(&commands)?;
        for _ in 0..some {
            client.answer()?;
        }
        sent += some;
    }
    while wait(&mut client)? != wanted {}
    Ok(Some(count as f64 / begin.elapsed().as_secs_f64()))
}
