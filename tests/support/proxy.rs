//! A loopback TCP proxy that injects network faults between a client and a test server.
//!
//! The proxy never drops or reorders the bytes of a connection that stays open. A silenced
//! connection buffers its data and its end-of-stream, as a partitioned network with
//! retransmission would, and delivers both after [`Proxy::release`].

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until};

/// Each direction buffers this many reads of up to [`CHUNK_BYTES`], then applies backpressure.
const BUFFERED_CHUNKS: usize = 1024;
const CHUNK_BYTES: usize = 64 * 1024;

/// A running proxy. Dropping it closes the listener and all connections.
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
    listener: JoinHandle<()>,
}

struct Shared {
    rules: watch::Sender<Rules>,
    /// Connections are numbered in the order of arrival, so this is also the next number.
    accepted: AtomicUsize,
    open: AtomicUsize,
    held_bytes: AtomicUsize,
}

/// The current faults. Each `*_before` and `*_from` field is a connection number.
#[derive(Clone, Default)]
struct Rules {
    target: u16,
    delay: Duration,
    pause: Duration,
    silent_before: usize,
    silent_from: Option<usize>,
    /// The number of reads from clients until a silence begins.
    requests_until_silence: Option<usize>,
    cut_before: usize,
    clients_cut_before: usize,
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Requests,
    Responses,
}

impl Proxy {
    /// Listens on a new loopback port and forwards connections to the loopback port `target`.
    pub async fn start(target: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("a bound socket").port();
        let shared = Arc::new(Shared {
            rules: watch::Sender::new(Rules { target, ..Rules::default() }),
            accepted: AtomicUsize::new(0),
            open: AtomicUsize::new(0),
            held_bytes: AtomicUsize::new(0),
        });
        Self { port, listener: tokio::spawn(accept(listener, shared.clone())), shared }
    }

    /// Returns the port that the proxy listens on.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Adds `delay` to every response from now on.
    pub fn delay(&self, delay: Duration) {
        self.shared.rules.send_modify(|rules| rules.delay = delay);
    }

    /// Limits each connection's bandwidth, by waiting for `pause` after it forwards a read.
    pub fn throttle(&self, pause: Duration) {
        self.shared.rules.send_modify(|rules| rules.pause = pause);
    }

    /// Holds all traffic of existing and new connections.
    pub fn silence(&self) {
        self.silence_new();
        self.silence_existing();
    }

    /// Holds all traffic of the connections accepted so far.
    pub fn silence_existing(&self) {
        self.shared.rules.send_modify(|rules| rules.silent_before = self.accepted());
    }

    /// Forwards `count` more reads from clients, and then calls [`Self::silence_existing`]. If a
    /// client waits for each response, this selects the request that stays in the network.
    pub fn silence_after_requests(&self, count: usize) {
        self.shared.rules.send_modify(|rules| rules.requests_until_silence = Some(count));
    }

    /// Accepts new connections, but holds all their traffic.
    pub fn silence_new(&self) {
        self.shared.rules.send_modify(|rules| rules.silent_from = Some(self.accepted()));
    }

    /// Lets new connections work again. The connections accepted so far become or stay silent.
    pub fn admit_new(&self) {
        self.shared.rules.send_modify(|rules| {
            (rules.silent_before, rules.silent_from) = (self.accepted(), None);
        });
    }

    /// Ends every silence and delivers the held bytes, even if their sender has disconnected.
    pub fn release(&self) {
        self.shared.rules.send_modify(|rules| {
            rules.silent_before = 0;
            (rules.silent_from, rules.requests_until_silence) = (None, None);
        });
    }

    /// Closes both sides of the connections accepted so far, and discards their held bytes.
    pub fn cut(&self) {
        self.shared.rules.send_modify(|rules| rules.cut_before = self.accepted());
    }

    /// Closes only the client's side of the connections accepted so far. The server still
    /// receives their held requests after [`Self::release`].
    pub fn cut_clients(&self) {
        self.shared.rules.send_modify(|rules| rules.clients_cut_before = self.accepted());
    }

    /// Forwards new connections to the loopback port `target`. Existing ones keep their server.
    pub fn redirect(&self, target: u16) {
        self.shared.rules.send_modify(|rules| rules.target = target);
    }

    /// Returns the number of connections accepted since the start.
    pub fn accepted(&self) -> usize {
        self.shared.accepted.load(SeqCst)
    }

    /// Returns the number of connections that either side still has open.
    pub fn open(&self) -> usize {
        self.shared.open.load(SeqCst)
    }

    /// Returns the number of bytes, in both directions, that a silence has held since the start.
    pub fn held_bytes(&self) -> usize {
        self.shared.held_bytes.load(SeqCst)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

impl Rules {
    fn is_silent(&self, connection: usize) -> bool {
        connection < self.silent_before || self.silent_from.is_some_and(|from| connection >= from)
    }
}

impl Shared {
    fn count_request(&self) {
        self.rules.send_if_modified(|rules| {
            let Some(left) = rules.requests_until_silence else { return false };
            rules.requests_until_silence = left.checked_sub(1);
            if left == 0 {
                rules.silent_before = self.accepted.load(SeqCst);
            }
            true
        });
    }

    async fn until(&self, condition: impl FnMut(&Rules) -> bool) {
        self.rules.subscribe().wait_for(condition).await.expect("`self` owns the sender");
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let (client, _) = listener.accept().await.expect("a free file descriptor");
        while connections.try_join_next().is_some() {}
        let target = shared.rules.borrow().target;
        shared.open.fetch_add(1, SeqCst);
        let number = shared.accepted.fetch_add(1, SeqCst);
        let shared = shared.clone();
        connections.spawn(async move {
            tokio::select! {
                biased;
                () = shared.until(|rules| number < rules.cut_before) => {}
                () = serve(&shared, number, client, target) => {}
            }
            shared.open.fetch_sub(1, SeqCst);
        });
    }
}

async fn serve(shared: &Shared, number: usize, client: TcpStream, target: u16) {
    let Ok(server) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else {
        return shared.until(|rules| !rules.is_silent(number)).await;
    };
    for stream in [&client, &server] {
        // Fails only if the connection has already been reset.
        let _ = stream.set_nodelay(true);
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let responses = async {
        tokio::select! {
            biased;
            () = shared.until(|rules| number < rules.clients_cut_before) => {}
            () = forward(shared, number, Direction::Responses, &from_server, to_client) => {}
        }
        // Keep reading, so that the server is not reset before it has seen the held requests.
        while read(&from_server).await.is_some() {}
    };
    tokio::join!(forward(shared, number, Direction::Requests, &from_client, to_server), responses);
}

/// Copies one direction. Dropping `to` passes the end of the stream on.
async fn forward(
    shared: &Shared,
    number: usize,
    direction: Direction,
    from: &OwnedReadHalf,
    mut to: OwnedWriteHalf,
) {
    let (sender, mut chunks) = mpsc::channel(BUFFERED_CHUNKS);
    let receive = async move {
        while let Some(chunk) = read(from).await {
            if direction == Direction::Requests {
                shared.count_request();
            }
            let rules = shared.rules.borrow().clone();
            if rules.is_silent(number) {
                shared.held_bytes.fetch_add(chunk.len(), SeqCst);
            }
            let delayed = direction == Direction::Responses && !rules.delay.is_zero();
            if sender.send((delayed.then(|| Instant::now() + rules.delay), chunk)).await.is_err() {
                return;
            }
        }
    };
    let deliver = async move {
        loop {
            let next: Option<(Option<Instant>, Vec<u8>)> = chunks.recv().await;
            if let Some((Some(due), _)) = next {
                sleep_until(due).await;
            }
            shared.until(|rules| !rules.is_silent(number)).await;
            let Some((_, chunk)) = next else { return };
            if to.write_all(&chunk).await.is_err() {
                return;
            }
            let pause = shared.rules.borrow().pause;
            if !pause.is_zero() {
                sleep_until(Instant::now() + pause).await;
            }
        }
    };
    tokio::join!(receive, deliver);
}

/// Returns the next bytes, or `None` once the connection has been closed or reset.
async fn read(from: &OwnedReadHalf) -> Option<Vec<u8>> {
    loop {
        from.readable().await.ok()?;
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        match from.try_read_buf(&mut chunk) {
            Ok(1..) => return Some(chunk),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return None,
        }
    }
}
