//! A TLS connection that also accepts a self-signed certificate in `SSL_CERT_FILE`.
//!
//! `openssl req -x509` marks its certificates as authorities. rustls refuses those as a server's
//! own, and the crate `redis` takes no other verifier.

use std::io::{self, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::sync::Arc;
use std::time::Duration;

use redis::{ConnectionLike, Parser, RedisConnectionInfo, RedisResult, Value, cmd};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    StreamOwned,
};

pub(super) struct TlsConnection {
    stream: StreamOwned<ClientConnection, TcpStream>,
    parser: Parser,
    db: i64,
}

impl TlsConnection {
    pub(super) fn open(
        host: &str,
        port: u16,
        login: &RedisConnectionInfo,
        timeout: Duration,
    ) -> RedisResult<Self> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(Arc::new(config()?), name).map_err(io::Error::other)?;
        let mut socket = Err(io::ErrorKind::AddrNotAvailable.into());
        for addr in (host, port).to_socket_addrs()? {
            socket = socket.or_else(|_| TcpStream::connect_timeout(&addr, timeout));
        }
        let stream = StreamOwned::new(session, socket?);
        let mut connection = Self { stream, parser: Parser::new(), db: login.db() };
        connection.stream.sock.set_nodelay(true)?;
        connection.set_timeout(timeout)?;
        connection.stream.flush()?;
        if let Some(password) = login.password() {
            cmd("AUTH").arg(login.username()).arg(password).exec(&mut connection)?;
        }
        if login.db() != 0 {
            cmd("SELECT").arg(login.db()).exec(&mut connection)?;
        }
        Ok(connection)
    }

    pub(super) fn set_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.stream.sock.set_read_timeout(Some(timeout))?;
        self.stream.sock.set_write_timeout(Some(timeout))
    }
}

impl ConnectionLike for TlsConnection {
    fn req_packed_command(&mut self, request: &[u8]) -> RedisResult<Value> {
        Ok(self.req_packed_commands(request, 0, 1)?.remove(0))
    }

    fn req_packed_commands(
        &mut self,
        requests: &[u8],
        skipped: usize,
        count: usize,
    ) -> RedisResult<Vec<Value>> {
        self.stream.write_all(requests)?;
        self.stream.flush()?;
        let replies = (0..skipped + count).map(|_| self.parser.parse_value(&mut self.stream));
        Ok(replies.collect::<RedisResult<Vec<_>>>()?.split_off(skipped))
    }

    fn get_db(&self) -> i64 {
        self.db
    }

    fn check_connection(&mut self) -> bool {
        cmd("PING").exec(self).is_ok()
    }

    fn is_open(&self) -> bool {
        self.stream.sock.peer_addr().is_ok()
    }
}

fn config() -> io::Result<ClientConfig> {
    let file = std::env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
    let file = file.map(CertificateDer::pem_file_iter).transpose().map_err(|error| {
        io::Error::other(format!("cannot read the file that SSL_CERT_FILE names: {error}"))
    })?;
    let pinned = file.into_iter().flatten().map_while(Result::ok).collect();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    #[expect(deprecated, reason = "the alternative, aws-lc, is a large C library")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let standard =
        WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
            .build()
            .map_err(|_| io::Error::other("no trusted certificate could be read"))?;
    Ok(ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { standard, pinned }))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    standard: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.standard.verify_server_cert(own, chain, name, ocsp, now) {
            // The dates are checked before this error. The name needs no check, because the holder
            // of a trusted authority's key could certify any name.
            Err(error)
                if format!("{error:?}").contains("CaUsedAsEndEntity")
                    && self.pinned.iter().any(|it| it[..] == own[..]) =>
            {
                Ok(ServerCertVerified::assertion())
            }
            result => result,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
