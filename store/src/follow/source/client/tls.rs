//! Encrypts a connection, and verifies the server as libpq does.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use tokio_rustls::TlsConnector;

use super::certificate::{Certificate, is_signed};
use super::connection::Socket;
use super::{Address, Error};

/// Twenty times the size of a system's bundle of roots.
const PEM_BYTES_MAX: u64 = 4 << 20;

pub(super) struct Tls(TlsConnector);

impl Tls {
    /// Reads the files that `address` names.
    pub(super) fn load(address: &Address) -> Result<Self, Error> {
        #[expect(deprecated, reason = "the alternative, aws-lc, is a large C library")]
        let (mode, provider) = (address.ssl_mode(), Arc::new(ring::default_provider()));
        let (mut roots, mut named) = (RootCertStore::empty(), Vec::new());
        let checks_chain = match (mode, address.get("sslrootcert")) {
            // These modes would go on without encryption, which is no safer.
            ("allow" | "prefer", _) | ("require", None) => false,
            (_, None | Some("system")) => {
                roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                true
            }
            (_, Some(file)) => {
                named = read_pem("sslrootcert", file, "certificate")?;
                roots.add_parsable_certificates(named.clone());
                true
            }
        };
        let (algorithms, checks_name) =
            (provider.signature_verification_algorithms, mode == "verify-full");
        let verifier = Verifier { roots, named, checks_chain, checks_name, algorithms };
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let config = match (address.get("sslcert"), address.get("sslkey")) {
            (None, None) => builder.with_no_client_auth(),
            (Some(chain), Some(key)) => builder.with_client_cert_resolver(identity(chain, key)?),
            _ => {
                let remedy = "set both for a client certificate, or `sslrootcert` for the server's";
                return Err(Error::new("only one of `sslcert` and `sslkey` is set", remedy));
            }
        };
        Ok(Self(Arc::new(config).into()))
    }

    /// Returns the encrypted socket, and the data for channel binding.
    pub(super) async fn handshake(
        &self,
        socket: Box<dyn Socket>,
        host: &str,
    ) -> Result<(Box<dyn Socket>, Option<Vec<u8>>), Error> {
        // With `hostaddr`, the host need not be a valid name. No certificate has this one.
        let name = ServerName::try_from(host.to_owned()).or_else(|_| "invalid".try_into());
        let socket = self.0.connect(name.map_err(io::Error::other)?, socket).await;
        let socket = socket.map_err(explain)?;
        let leaf = socket.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let binding = leaf.and_then(|it| Certificate::parse(it)?.binding());
        Ok((Box::new(socket), binding))
    }
}

/// `value` is a path, or the text itself. Either could contain a secret.
fn read_pem<T: PemObject>(option: &str, value: &str, noun: &str) -> Result<Vec<T>, Error> {
    let text = if value.trim_start().starts_with("-----BEGIN") {
        value.trim().to_owned()
    } else {
        weft::file::read_text(Path::new(value), PEM_BYTES_MAX).map_err(|error| {
            let remedy = "check the path and its permissions, and that the format is PEM";
            Error::new(format_args!("cannot read `{option}`: {error}"), remedy)
        })?
    };
    let items = T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    items.ok().filter(|it| !it.is_empty()).ok_or_else(|| {
        let remedy = "name a complete and unencrypted file in PEM format";
        Error::new(format_args!("`{option}` has no valid {noun}"), remedy)
    })
}

fn identity(chain: &str, key: &str) -> Result<Arc<SingleCertAndKey>, Error> {
    let chain: Vec<CertificateDer<'_>> = read_pem("sslcert", chain, "certificate")?;
    let key: PrivateKeyDer<'_> = read_pem("sslkey", key, "private key")?.swap_remove(0);
    let key = ring::sign::any_supported_type(&key).map_err(|_| {
        Error::new("`sslkey` is not supported", "use RSA with 2,048 bits or more, P-256 or P-384")
    })?;
    // The comparison in rustls refuses version 1.
    let certified = Certificate::parse(&chain[0]).map(|it| it.key.whole);
    if certified != key.public_key().as_deref() {
        return Err(Error::new("`sslkey` does not match `sslcert`", "name the certificate's key"));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key).into()))
}

fn explain(error: io::Error) -> Error {
    use CertificateError as Why;
    let inner = error.get_ref().and_then(|it| it.downcast_ref());
    let Some(rustls::Error::InvalidCertificate(why)) = inner else {
        let remedy =
            "check that the server offers TLS 1.2 or later, with an RSA, P-256 or P-384 key";
        return Error::new(format_args!("TLS failed: {}", Error::from(error)), remedy);
    };
    let refused = |cause: &dyn fmt::Display, remedy| {
        Error::new(format_args!("the server's certificate {cause}"), remedy)
    };
    match why {
        Why::NotValidForName | Why::NotValidForNameContext { .. } => refused(
            &"does not name the host",
            "use a host from its subjectAltName in the URL, or `sslmode=verify-ca`",
        ),
        Why::Expired | Why::ExpiredContext { .. } => refused(&"has expired", "renew it"),
        Why::NotValidYet | Why::NotValidYetContext { .. } => {
            refused(&"is not valid yet", "check this host's clock")
        }
        Why::UnknownIssuer | Why::BadSignature => refused(
            &"is not signed by a trusted authority",
            "set `sslrootcert` to the certificate of the CA that signed it, or to a copy of it if \
             it is self-signed",
        ),
        _ => refused(
            &format_args!("cannot be verified: {why}"),
            "set `sslrootcert` to a copy of the server's own certificate",
        ),
    }
}

#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The certificates in `sslrootcert`.
    named: Vec<CertificateDer<'static>>,
    checks_chain: bool,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if !self.checks_chain {
            return Ok(ServerCertVerified::assertion());
        }
        let (leaf, all) = (parse(der)?, self.algorithms.all);
        let is_named = self.named.iter().any(|it| it == der);
        // Without intermediates, no constraint can apply that only rustls would check.
        let is_direct = is_named || self.roots.roots.iter().any(|it| leaf.is_issued_by(it, all));
        let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if !is_direct && leaf.is_self_issued() {
            return Err(CertificateError::UnknownIssuer.into());
        } else if !is_named && leaf.extensions.is_some() {
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                all,
            )?;
        } else if !is_direct {
            return Err(CertificateError::UnknownIssuer.into());
        } else if seconds < *leaf.validity.start() {
            return Err(CertificateError::NotValidYet.into());
        } else if seconds > *leaf.validity.end() {
            return Err(CertificateError::Expired.into());
        }
        let has_name = || {
            ParsedCertificate::try_from(der).and_then(|it| verify_server_name(&it, host)).is_ok()
                || is_direct && leaf.has_common_name(&host.to_str())
        };
        if self.checks_name && !has_name() {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = parse(der)?.key.content;
        let mut schemes = self.algorithms.mapping.iter().filter(|it| it.0 == signed.scheme);
        if !schemes.any(|(_, any)| is_signed(key, any, message, signed.signature())) {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = parse(der)?.key.whole.into();
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn parse(der: &[u8]) -> Result<Certificate<'_>, CertificateError> {
    Certificate::parse(der).ok_or(CertificateError::BadEncoding)
}
