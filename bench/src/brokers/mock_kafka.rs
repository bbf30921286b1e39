//! librdkafka's mock cluster in a `kcat` process, at an address that survives a restart.
//!
//! The mock cluster picks a random port and advertises it in its metadata. Clients therefore
//! connect through a proxy, which substitutes its own port in every response.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::watch;

use crate::fleet::Process;
use crate::server;

/// Time allowed for the mock cluster to print its address.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A mock cluster of one broker, and its proxy.
pub(super) struct MockKafka {
    pub(super) address: SocketAddr,
    /// The cluster's own address, or `None` while it is down.
    upstream: watch::Sender<Option<SocketAddr>>,
    /// kcat exits when its input closes.
    kcat: Option<(Process, ChildStdin)>,
}

impl MockKafka {
    pub(super) fn start() -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let (upstream, current) = watch::channel(None);
        // This thread lasts as long as the benchmark.
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                if let Some(server) = *current.borrow() {
                    thread::spawn(move || relay(&client, server, address.port()));
                }
            }
        });
        let mut mock = Self { address, upstream, kcat: None };
        mock.launch()?;
        Ok(mock)
    }

    /// Kills the cluster, runs `outage`, and returns when a new cluster accepts connections.
    pub(super) fn restart_after(
        &mut self,
        outage: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.upstream.send_replace(None);
        self.kcat = None;
        outage()?;
        self.launch()
    }

    fn launch(&mut self) -> anyhow::Result<()> {
        let (log, writer) = io::pipe()?;
        let mut command = Command::new(server::locate("kcat")?);
        command.args(["-P", "-t", "unused", "-F", "/dev/null", "-X", "test.mock.num.brokers=1"]);
        // kcat requires an address, and replaces it with the mock cluster's.
        command.arg("-b").arg(self.address.to_string());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(writer);
        let mut process = Process::start(&mut command, None)?;
        let (input, _) = process.take_pipes()?;
        let (sender, addresses) = mpsc::sync_channel(1);
        thread::spawn(move || {
            for line in BufReader::new(log).lines().map_while(Result::ok) {
                if let Some((_, address)) = line.split_once("replaced with ") {
                    sender.try_send(address.to_owned()).ok();
                }
            }
        });
        let address =
            addresses.recv_timeout(START_TIMEOUT).context("kcat did not start a mock cluster")?;
        self.upstream.send_replace(Some(address.parse()?));
        self.kcat = Some((process, input));
        Ok(())
    }
}

impl Drop for MockKafka {
    fn drop(&mut self) {
        self.upstream.send_replace(None);
    }
}

/// Relays one connection until either side closes it.
fn relay(mut client: &TcpStream, address: SocketAddr, proxy_port: u16) -> io::Result<()> {
    let mut server = &TcpStream::connect(address)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    // Metadata lists a broker as its host, followed by its port in four bytes.
    let advertised = [b"127.0.0.1\0\0".as_slice(), &address.port().to_be_bytes()].concat();
    thread::scope(|scope| {
        scope.spawn(move || {
            io::copy(&mut client, &mut server).ok();
            server.shutdown(Shutdown::Both).ok();
        });
        while let Ok(mut frame) = read_frame(server) {
            if let Some(start) = frame.windows(advertised.len()).position(|at| at == advertised) {
                let end = start + advertised.len();
                frame[end - 2..end].copy_from_slice(&proxy_port.to_be_bytes());
            }
            if client.write_all(&frame).is_err() {
                break;
            }
        }
        client.shutdown(Shutdown::Both)
    })
}

/// Reads a response, including its length prefix.
fn read_frame(mut server: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    server.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    server.take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;
    Ok(frame)
}
