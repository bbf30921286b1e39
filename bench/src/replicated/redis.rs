//! Maximum write throughput of Redis with replicas, for comparison with replicated namespaces.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Instant;

use anyhow::{Context as _, bail};

use crate::server::{Server, unavailable};
use crate::task::System;

/// Commands sent before reading their responses.
const PIPELINE_DEPTH: u64 = 1_000;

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
    fn read_response(&mut self) -> anyhow::Result<String> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        if line.is_empty() || line.starts_with('-') {
            bail!("unexpected Redis response: {line:?}");
        }
        Ok(line.trim_end().to_owned())
    }

    fn request(&mut self, args: &[&[u8]]) -> anyhow::Result<String> {
        let mut command = Vec::new();
        encode_command(&mut command, args);
        self.send(&command)?;
        self.read_response()
    }
}

fn encode_command(out: &mut Vec<u8>, args: &[&[u8]]) {
    out.extend_from_slice(format!("*{}\r\n", args.len()).as_bytes());
    for arg in args {
        out.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
        out.extend_from_slice(arg);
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
    let primary = start()?;
    let replica_servers = (0..replicas).map(|_| start()).collect::<anyhow::Result<Vec<_>>>()?;
    let port = primary.address.port().to_string();
    for replica in &replica_servers {
        let args = [&b"REPLICAOF"[..], b"127.0.0.1", port.as_bytes()];
        Client::connect(replica.address)?.request(&args)?;
    }
    let mut client = Client::connect(primary.address)?;
    let all_acked = format!(":{replicas}");
    let replica_count = replicas.to_string();
    let wait = |client: &mut Client| {
        client.request(&[b"SET", b"mark", b"1"])?;
        client.request(&[b"WAIT", replica_count.as_bytes(), b"1000"])
    };
    while wait(&mut client)? != all_acked {}
    let started_at = Instant::now();
    let mut commands = Vec::new();
    let mut sent = 0;
    while sent < count {
        let batch_len = PIPELINE_DEPTH.min(count - sent);
        commands.clear();
        for number in sent..sent + batch_len {
            encode_command(&mut commands, &[b"SET", &number.to_be_bytes(), value]);
        }
        client.send(&commands)?;
        for _ in 0..batch_len {
            client.read_response()?;
        }
        sent += batch_len;
    }
    while wait(&mut client)? != all_acked {}
    Ok(Some(count as f64 / started_at.elapsed().as_secs_f64()))
}
