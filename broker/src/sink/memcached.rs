//! [`MemcachedSink`]: deletes invalidated keys from memcached servers, over the text protocol.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::join_all;
use rustls::pki_types::ServerName;
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite,
    AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;

use super::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
use crate::{BrokerError, ServerUrl, tls};

const DEFAULT_PORT: u16 = 11211;
/// Time limit for one batch on one server, including the connection.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between attempts to reach a server that is down.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The protocol's limit. It also applies to the base64 form of a key.
const KEY_BYTES_MAX: usize = 250;
/// Maximum length of a reply. Those of memcached are far shorter.
const REPLY_BYTES_MAX: u64 = 256;

/// A sink that deletes keys from memcached.
///
/// The URL is `memcached[+tls]://[USER:PASSWORD@]HOST[:11211][,HOST...]`, with the options of every
/// [`ServerUrl`]. Each key is deleted on all of the servers, because clients differ in how they
/// distribute keys. Credentials use the text protocol's authentication (`memcached -Y`), not SASL.
///
/// Keys with spaces or control characters are sent in base64 with the meta protocol, and can have
/// up to 186 bytes. Other keys can have up to 250. Longer keys are refused. memcached cannot delete
/// by prefix.
///
/// If your client alters or hashes keys, invalidate the key that memcached stores. Credentials
/// cannot contain spaces. While one server is down, the others are purged as usual and its keys
/// wait in up to half of the backlog. The sink tests for its return by deleting `weft:probe`.
///
/// # Examples
///
/// ```
/// use weft_broker::sink::MemcachedSink;
///
/// let sink = MemcachedSink::new("memcached://a.internal,b.internal".parse()?, "products:")?;
/// # Ok::<(), weft_broker::BrokerError>(())
/// ```
pub struct MemcachedSink {
    url: ServerUrl,
    prefix: String,
    /// One for each host of the URL.
    servers: Vec<Server>,
}

#[derive(Default)]
struct Server {
    connection: Option<Connection>,
    /// The error of a server that is left out until a task has reached it again.
    outage: Option<watch::Receiver<Result<(), BrokerError>>>,
}

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

type Connection = Box<dyn Socket>;

/// Pipelined commands, each of which has a reply of one line.
#[derive(Default)]
struct Commands {
    bytes: Vec<u8>,
    count: usize,
}

impl MemcachedSink {
    /// Creates a sink that puts `prefix` before every key, without connecting.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL is not valid for memcached, a file that it names cannot be used,
    /// or the prefix leaves no room for a key.
    pub fn new(url: ServerUrl, prefix: impl Into<String>) -> Result<Self, BrokerError> {
        if url.product() != "memcached" || url.variants().next().is_some() || !url.path().is_empty()
        {
            return Err(BrokerError::misconfigured(
                "invalid URL: it is not a memcached URL; write memcached://HOST:PORT or \
                 memcached+tls://HOST:PORT, without a path",
            ));
        }
        url.check_options(&[])?;
        login_command(&url)?;
        tls::client_config(&url)?;
        let prefix = prefix.into();
        if let Err(reason) = Commands::default().push_delete(format!("{prefix}k").as_bytes()) {
            return Err(BrokerError::misconfigured(format_args!("{reason}; shorten the prefix")));
        }
        let servers = url.hosts().map(|_| Server::default()).collect();
        Ok(Self { url, prefix, servers })
    }
}

impl Sink for MemcachedSink {
    fn info(&self) -> SinkInfo {
        SinkInfo::new(&self.url, Accepts::Keys).prefix(&self.prefix)
    }

    fn duplicate(&self) -> Option<DynSink> {
        let fresh = |server: &Server| Server { connection: None, outage: server.outage.clone() };
        let (url, prefix) = (self.url.clone(), self.prefix.clone());
        Some(DynSink::new(Self { url, prefix, servers: self.servers.iter().map(fresh).collect() }))
    }

    async fn deliver(&mut self, batch: &Batch, receipt: &mut Receipt) -> Result<(), BrokerError> {
        let Batch::Keys(keys) = batch else { return Err(batch.unsupported()) };
        let mut commands = Commands::default();
        for (index, key) in keys.iter().enumerate() {
            if let Err(reason) = commands.push_delete(key) {
                receipt.refuse(index, reason);
            }
        }
        let (url, commands) = (&self.url, &commands);
        let is_pool = self.servers.len() > 1;
        let servers = url.hosts().zip(&mut self.servers);
        // Every server gets the batch, even if another one fails.
        let results = join_all(servers.map(|((host, port), server)| async move {
            let port = port.unwrap_or(DEFAULT_PORT);
            server.outage.iter().try_for_each(|outage| outage.borrow().clone())?;
            let result = attempt(url, (host, port), &mut server.connection, commands).await;
            server.outage = (is_pool && result.is_err()).then(|| {
                let (sender, outage) = watch::channel(result.clone());
                tokio::spawn(probe(url.clone(), (host.to_owned(), port), sender));
                outage
            });
            result
        }));
        let results = results.await;
        receipt.is_partial =
            results.iter().any(Result::is_ok) && results.iter().any(Result::is_err);
        results.into_iter().collect()
    }
}

/// Tries a server until it responds, so that its timeouts do not delay the other servers.
async fn probe(
    url: ServerUrl,
    (host, port): (String, u16),
    outage: watch::Sender<Result<(), BrokerError>>,
) {
    let commands = Commands { bytes: b"delete weft:probe\r\n".to_vec(), count: 1 };
    while outage.send(attempt(&url, (&host, port), &mut None, &commands).await).is_ok()
        && outage.borrow().is_err()
    {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

/// Like [`delete`], with a time limit and an error that names the server.
async fn attempt(
    url: &ServerUrl,
    (host, port): (&str, u16),
    slot: &mut Option<Connection>,
    commands: &Commands,
) -> Result<(), BrokerError> {
    let attempt = tokio::time::timeout(TIMEOUT, delete(url, (host, port), slot, commands));
    let result = attempt.await.unwrap_or_else(|_| {
        Err(BrokerError::unavailable(format_args!("no response within {TIMEOUT:?}")))
    });
    result.map_err(|error| {
        let message = format!("memcached at {host} port {port}: {error}");
        if error.is_transient() {
            BrokerError::unavailable(message)
        } else {
            BrokerError::misconfigured(message)
        }
    })
}

impl fmt::Debug for MemcachedSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("MemcachedSink").field(&self.url).field(&self.prefix).finish()
    }
}

impl Commands {
    /// Appends a command that deletes `key`, or returns the reason why there is none.
    fn push_delete(&mut self, key: &[u8]) -> Result<(), &'static str> {
        let is_plain = key.iter().all(|&byte| byte != b' ' && !byte.is_ascii_control());
        match key.len() {
            0 => return Err("memcached has no empty key"),
            1..=KEY_BYTES_MAX if is_plain => self.bytes.extend([b"delete ", key, b"\r\n"].concat()),
            length if length.div_ceil(3) * 4 <= KEY_BYTES_MAX => {
                self.bytes.extend(format!("md {} b\r\n", BASE64.encode(key)).as_bytes());
            }
            _ => {
                return Err(
                    "a memcached key has at most 250 bytes, or 186 if it contains a space \
                            or a control character",
                );
            }
        }
        self.count += 1;
        Ok(())
    }
}

/// Runs `commands` on one server. `slot` has a connection afterwards only if they all succeeded.
async fn delete(
    url: &ServerUrl,
    address: (&str, u16),
    slot: &mut Option<Connection>,
    commands: &Commands,
) -> Result<(), BrokerError> {
    let mut connection = match slot.take() {
        Some(connection) => connection,
        None => connect(url, address).await?,
    };
    let (reader, mut writer) = tokio::io::split(&mut connection);
    // Reading starts at once, because a server stops reading while its replies are unread.
    let reading = async {
        let mut reader = BufReader::new(reader);
        for _ in 0..commands.count {
            check_deleted(&read_reply(&mut reader).await?)?;
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, write(&mut writer, &commands.bytes))?;
    *slot = Some(connection);
    Ok(())
}

fn check_deleted(reply: &str) -> Result<(), BrokerError> {
    match reply {
        "DELETED" | "NOT_FOUND" | "HD" | "NF" => Ok(()),
        _ if reply.starts_with("CLIENT_ERROR unauthenticated") => Err(BrokerError::misconfigured(
            "the server requires a password; write memcached://USER:PASSWORD@HOST",
        )),
        _ if reply.starts_with("SERVER_ERROR") || reply.contains("Too many open connections") => {
            Err(BrokerError::unavailable(format_args!("the server replied {reply:?}")))
        }
        _ => Err(BrokerError::misconfigured(format_args!(
            "unexpected reply {reply:?}; check the port, and that the server has the text protocol \
             and, for keys with spaces or control characters, the meta protocol"
        ))),
    }
}

async fn connect(url: &ServerUrl, (host, port): (&str, u16)) -> Result<Connection, BrokerError> {
    let socket = TcpStream::connect((host, port)).await.map_err(explain)?;
    socket.set_nodelay(true).map_err(explain)?;
    let mut connection: Connection = match tls::client_config(url)? {
        Some(config) => {
            let name = ServerName::try_from(host.to_owned()).map_err(|_| {
                BrokerError::misconfigured("the host is not a valid name for TLS; correct it")
            })?;
            let handshake = TlsConnector::from(Arc::new(config)).connect(name, socket);
            Box::new(handshake.await.map_err(explain)?)
        }
        None => Box::new(socket),
    };
    if let Some(command) = login_command(url)? {
        log_in(&mut connection, &command).await?;
    }
    Ok(connection)
}

/// Returns the `set` command that carries the credentials, if the URL has any.
fn login_command(url: &ServerUrl) -> Result<Option<String>, BrokerError> {
    match (url.user(), url.password()?) {
        (None, None) => Ok(None),
        (Some(user), Some(password)) => {
            let has_separator = |text: &str| text.contains(|c: char| c == ' ' || c.is_control());
            if has_separator(user) || has_separator(&password) {
                return Err(BrokerError::misconfigured(
                    "memcached credentials cannot have a space or a control character; change them",
                ));
            }
            let token = format!("{user} {password}");
            Ok(Some(format!("set weft 0 0 {}\r\n{token}\r\n", token.len())))
        }
        _ => Err(BrokerError::misconfigured(
            "invalid URL: memcached needs both a user and a password; write \
             memcached://USER:PASSWORD@HOST, or give the user and `password_file`",
        )),
    }
}

async fn log_in(connection: &mut Connection, command: &str) -> Result<(), BrokerError> {
    let mut connection = BufReader::new(connection);
    // A server without authentication would store the credentials as a value that every client can
    // read, so they are sent only to a server that demands them.
    write(&mut connection, b"version\r\n").await?;
    let reply = read_reply(&mut connection).await?;
    if reply.starts_with("VERSION") {
        return Err(BrokerError::misconfigured(
            "the server has no authentication; remove the user and password from the URL",
        ));
    }
    if !reply.starts_with("CLIENT_ERROR") {
        let unexpected = BrokerError::unavailable("the server's reply does not match the command");
        return check_deleted(&reply).and(Err(unexpected));
    }
    write(&mut connection, command.as_bytes()).await?;
    match read_reply(&mut connection).await?.as_str() {
        "STORED" => Ok(()),
        _ => Err(BrokerError::misconfigured(
            "the server rejected the user name or password; use a pair from its `--auth-file`",
        )),
    }
}

async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> Result<(), BrokerError> {
    writer.write_all(bytes).await.map_err(explain)?;
    writer.flush().await.map_err(explain)
}

async fn read_reply(reader: &mut (impl AsyncBufRead + Unpin)) -> Result<String, BrokerError> {
    let mut line = Vec::new();
    let length =
        reader.take(REPLY_BYTES_MAX).read_until(b'\n', &mut line).await.map_err(explain)?;
    if !line.ends_with(b"\n") && (length as u64) < REPLY_BYTES_MAX {
        return Err(explain(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
}

fn explain(error: io::Error) -> BrokerError {
    let text = error.to_string();
    tls::certificate_error(&text).unwrap_or_else(|| {
        BrokerError::unavailable(format_args!(
            "the connection failed: {text}; check that the server is running, and that the URL has \
             +tls if and only if the server uses TLS"
        ))
    })
}
