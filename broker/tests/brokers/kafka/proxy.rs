//! A Kafka proxy that gives librdkafka's mock cluster a fixed address, TLS, SASL and faults.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

const LIST_OFFSETS: i16 = 2;
const METADATA: i16 = 3;
const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;
const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
const SASL_AUTHENTICATION_FAILED: i16 = 58;

/// The behaviour that the proxy adds to the mock cluster.
#[derive(Clone, Default)]
pub(super) struct Rules {
    pub(super) tls: Option<TlsAcceptor>,
    /// The required SASL mechanism, and text that the client's first message must contain.
    pub(super) sasl: Option<(&'static str, &'static str)>,
    /// A topic, and the error code that its metadata reports.
    pub(super) topic_error: Option<(&'static str, i16)>,
    /// Makes the first offset that each connection asks for lie beyond the end of the partition.
    pub(super) misplaces_tail: bool,
    /// The time that each request takes.
    pub(super) delay: Option<std::time::Duration>,
}

/// Stops listening when dropped.
pub(super) struct Proxy {
    pub(super) addr: SocketAddr,
    /// The address of the mock cluster while it runs.
    pub(super) upstream: watch::Sender<Option<SocketAddr>>,
}

impl Proxy {
    pub(super) fn start(rules: Rules) -> Self {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("an open socket");
        let addr = listener.local_addr().expect("a bound socket");
        let (upstream, mut current) = watch::channel(None);
        let accept = async move {
            let listener = TcpListener::from_std(listener).expect("a runtime");
            loop {
                tokio::select! {
                    Ok((client, _)) = listener.accept() => {
                        if let Some(upstream) = *current.borrow() {
                            tokio::spawn(serve(client, upstream, rules.clone()));
                        }
                    }
                    changed = current.changed() => if changed.is_err() { return },
                }
            }
        };
        // The test's own thread blocks at times.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        std::thread::spawn(move || runtime.expect("a runtime").block_on(accept));
        Self { addr, upstream }
    }
}

async fn serve(client: TcpStream, upstream: SocketAddr, rules: Rules) -> io::Result<()> {
    let (port, server) = (client.local_addr()?.port(), TcpStream::connect(upstream).await?);
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    match rules.tls.clone() {
        Some(tls) => match tls.accept(client).into_fallible().await {
            Ok(client) => relay(client, server, port, rules).await,
            // Closing a socket with unread data resets it, which can discard the TLS alert.
            Err((_, mut client)) => {
                client.shutdown().await?;
                client.read_to_end(&mut Vec::new()).await.map(drop)
            }
        },
        None => relay(client, server, port, rules).await,
    }
}

async fn relay(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    mut server: TcpStream,
    port: u16,
    mut rules: Rules,
) -> io::Result<()> {
    let mut is_authenticated = rules.sasl.is_none();
    let listener = |port: u16| [&b"127.0.0.1\0\0"[..], &port.to_be_bytes()].concat();
    let (real, advertised) = (listener(server.peer_addr()?.port()), listener(port));
    loop {
        let request = read_frame(&mut client).await?;
        let (api, id) = (i16::from_be_bytes([request[0], request[1]]), &request[4..8]);
        let code = |is_ok: bool, error: i16| if is_ok { 0 } else { error }.to_be_bytes();
        if let Some(delay) = rules.delay {
            tokio::time::sleep(delay).await;
        }
        let response = match (api, rules.sasl) {
            (SASL_HANDSHAKE, Some((mechanism, _))) => {
                let code = code(request.ends_with(&string(mechanism)), UNSUPPORTED_SASL_MECHANISM);
                [id, &code, &1_i32.to_be_bytes(), &string(mechanism)].concat()
            }
            (SASL_AUTHENTICATE, Some((_, expected))) => {
                is_authenticated |= find(&request, expected.as_bytes()).is_some();
                // A null error message and no bytes follow the code.
                [id, &code(is_authenticated, SASL_AUTHENTICATION_FAILED), b"\xff\xff\0\0\0\0"]
                    .concat()
            }
            _ if !is_authenticated && api != API_VERSIONS => return Ok(()),
            _ => {
                write_frame(&mut server, &request).await?;
                let mut response = read_frame(&mut server).await?;
                if let (METADATA, Some(at)) = (api, find(&response, &real)) {
                    response[at..at + real.len()].copy_from_slice(&advertised);
                }
                rules.rewrite(api, &mut response);
                response
            }
        };
        write_frame(&mut client, &response).await?;
    }
}

impl Rules {
    fn rewrite(&mut self, api: i16, response: &mut Vec<u8>) {
        if api == API_VERSIONS && self.sasl.is_some() && response[4..6] == [0, 0] {
            // Adds SaslHandshake 1 and SaslAuthenticate 0 to the array after the error code.
            response[9] += 2;
            let entries = [SASL_HANDSHAKE, 1, 1, SASL_AUTHENTICATE, 0, 0];
            response.splice(10..10, entries.into_iter().flat_map(i16::to_be_bytes));
        } else if api == LIST_OFFSETS && std::mem::take(&mut self.misplaces_tail) {
            let at = response.len() - size_of::<i64>();
            response[at..].copy_from_slice(&(1_i64 << 40).to_be_bytes());
        } else if let (METADATA, Some((topic, code))) = (api, self.topic_error)
            && let Some(at) = find(response, &string(topic))
        {
            response[at - 2..at].copy_from_slice(&code.to_be_bytes());
        }
    }
}

/// Encodes a string of the Kafka protocol.
fn string(text: &str) -> Vec<u8> {
    [&u16::try_from(text.len()).expect("a short string").to_be_bytes(), text.as_bytes()].concat()
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; stream.read_u32().await? as usize];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u32::try_from(frame.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), frame].concat()).await?;
    stream.flush().await
}
