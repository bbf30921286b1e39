//! Opens a connection: selects a host, and negotiates encryption as libpq does.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::address::Host;
use super::connection::Socket;
use super::login::{Login, Purpose};
use super::tls::Tls;
use super::{Address, Connection, Error};
use crate::follow::feed::Fault;

/// The SQLSTATE of a refusal by `pg_hba.conf`, whose rules can depend on encryption.
const NOT_AUTHORIZED: &str = "28000";
/// Lets the timeout of the last host, whose error says more, expire before the caller's.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(500);
const NAME_THE_PRIMARY: &str = "name a writable primary among the hosts of the URL";

impl Address {
    /// Returns a deadline for the whole of [`connect`](Self::connect).
    pub(in crate::follow::source) fn timeout(&self) -> Duration {
        self.hosts.iter().map(|_| self.host_timeout).sum::<Duration>() + TIMEOUT_MARGIN
    }

    /// Connects to the first host that suits `purpose`. Rereads the password and certificate files.
    pub(in crate::follow::source) async fn connect(
        &self,
        purpose: Purpose,
    ) -> Result<Connection, Fault> {
        let mut errors = Vec::new();
        for host in &self.hosts {
            let limit = self.host_timeout;
            match timeout(limit, self.try_host(host, purpose)).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => errors.push(error),
                Err(_) => errors.push(Error::new(format_args!("no response within {limit:?}"), "")),
            }
        }
        let causes = self.hosts.iter().zip(&errors).map(|(host, Error { cause, .. })| {
            if errors.len() == 1 { cause.clone() } else { format!("{host}: {cause}") }
        });
        // A standby among the hosts is normal, so the others' remedies come first.
        let remedies = errors.iter().map(|it| it.remedy).filter(|it| !it.is_empty());
        let remedy = remedies.min_by_key(|it| *it == NAME_THE_PRIMARY).unwrap_or_default();
        let error = Error::new(Vec::from_iter(causes).join(", "), remedy);
        Err(Error { is_down: errors.iter().all(|it| it.is_down), ..error }.into())
    }

    async fn try_host(&self, host: &Host, purpose: Purpose) -> Result<Connection, Error> {
        let mut connection = self.log_in(host, purpose).await?;
        let query = match self.get("target_session_attrs") {
            _ if purpose == Purpose::Standby => return Ok(connection),
            None | Some("any") if self.hosts.len() == 1 => return Ok(connection),
            Some("primary") => "SHOW in_hot_standby",
            _ => "SHOW transaction_read_only",
        };
        if connection.query(query).await? != [[Some("off".to_owned())]] {
            return Err(Error::new("the server is a standby or read-only", NAME_THE_PRIMARY));
        }
        Ok(connection)
    }

    async fn log_in(&self, host: &Host, purpose: Purpose) -> Result<Connection, Error> {
        let mode = if host.socket().is_some() { "disable" } else { self.ssl_mode() };
        let (address, target) = (self.clone(), host.clone());
        let files = spawn_blocking(move || {
            let tls = (mode != "disable").then(|| Tls::load(&address)).transpose()?;
            Ok::<_, Error>((address.password(&target)?, tls))
        });
        let (password, tls) = files.await.map_err(io::Error::other)??;
        let login =
            |binding| Login { address: self, purpose, password: password.as_deref(), binding };
        let is_optional = matches!(mode, "allow" | "prefer");
        let (first, second) = (tls.as_ref(), None);
        let (first, second) = if mode == "allow" { (second, first) } else { (first, second) };
        let (socket, binding) = match negotiate(open(host).await?, host, first, is_optional).await {
            // The server may support only algorithms that rustls lacks.
            Err(_) if is_optional => (open(host).await?, None),
            result => result?,
        };
        match login(binding).run(Connection::new(socket)).await {
            Err(error) if is_optional && error.code == NOT_AUTHORIZED => {
                let retry = negotiate(open(host).await?, host, second, false).await;
                let Ok((socket, binding)) = retry else { return Err(error) };
                let result = login(binding).run(Connection::new(socket)).await;
                result.map_err(|it| if it.code == NOT_AUTHORIZED { error } else { it })
            }
            result => result,
        }
    }
}

async fn open(host: &Host) -> Result<Box<dyn Socket>, Error> {
    let socket = async {
        if let Some(path) = host.socket() {
            return Ok(Box::new(UnixStream::connect(path).await?) as Box<dyn Socket>);
        }
        let target = host.ip.map_or_else(|| host.bare_name().to_owned(), |ip| ip.to_string());
        let socket = TcpStream::connect((target, host.port)).await?;
        socket.set_nodelay(true)?;
        Ok(Box::new(socket))
    };
    socket.await.map_err(|error: io::Error| {
        // A stopped server removes its Unix socket.
        let is_down = matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound);
        Error { is_down, ..error.into() }
    })
}

/// Encrypts `socket` if there is `tls`, and returns it with the data for channel binding.
async fn negotiate(
    mut socket: Box<dyn Socket>,
    host: &Host,
    tls: Option<&Tls>,
    is_optional: bool,
) -> Result<(Box<dyn Socket>, Option<Vec<u8>>), Error> {
    let Some(tls) = tls else { return Ok((socket, None)) };
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    socket.write_all(&request).await?;
    // Reading one byte leaves no unencrypted data in a buffer (CVE-2021-23222).
    match socket.read_u8().await? {
        b'S' => tls.handshake(socket, host.bare_name()).await,
        b'N' if is_optional => Ok((socket, None)),
        b'N' => {
            let remedy = "set `ssl = on` on the server, or `sslmode=prefer` in the URL";
            Err(Error::new("the server does not support TLS", remedy))
        }
        _ => Err(Error::protocol()),
    }
}
