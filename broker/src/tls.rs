//! Builds the TLS configuration of a client from the options of a [`ServerUrl`].

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

use crate::{BrokerError, ServerUrl};

/// Returns the process's default provider, after making that ring if there is none. Some clients
/// use the default, and panic if rustls was built with two providers and none was chosen.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "the alternative, aws-lc, is a large C library")]
    let ring = rustls::crypto::ring::default_provider();
    // This fails if the application has chosen a provider, which then stays.
    let _ = ring.install_default();
    Arc::clone(CryptoProvider::get_default().expect("a provider was just installed"))
}

/// Returns the configuration for `url`, or `None` if its scheme does not select TLS.
///
/// This reads the certificate files, so call it for each connection to pick up renewed ones.
pub(crate) fn client_config(url: &ServerUrl) -> Result<Option<ClientConfig>, BrokerError> {
    if !url.uses_tls() {
        return Ok(None);
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(root_certificates(url)?);
    if roots.is_empty() {
        return Err(BrokerError::misconfigured(
            "no usable root certificate was found; set `ca_file`, or install the system's",
        ));
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(BrokerError::misconfigured)?
        .with_root_certificates(roots);
    let (Some(chain), Some(key)) = (certificates(url, "cert_file")?, url.read_file("key_file")?)
    else {
        return Ok(Some(builder.with_no_client_auth()));
    };
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).map_err(|_| {
        BrokerError::misconfigured("`key_file` has no private key; give an unencrypted PEM key")
    })?;
    builder.with_client_auth_cert(chain, key).map(Some).map_err(|error| {
        BrokerError::misconfigured(format_args!(
            "the client certificate cannot be used: {error}; give a `cert_file` and `key_file` that \
             belong together"
        ))
    })
}

/// Returns the certificates in `ca_file`, or else the system's.
pub(crate) fn root_certificates(
    url: &ServerUrl,
) -> Result<Vec<CertificateDer<'static>>, BrokerError> {
    Ok(certificates(url, "ca_file")?
        .unwrap_or_else(|| rustls_native_certs::load_native_certs().certs))
}

/// Reads the PEM certificates in the file that `option` names, if it is set.
pub(crate) fn certificates(
    url: &ServerUrl,
    option: &str,
) -> Result<Option<Vec<CertificateDer<'static>>>, BrokerError> {
    let Some(text) = url.read_file(option)? else { return Ok(None) };
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(Some(certificates)),
        _ => Err(BrokerError::misconfigured(format_args!(
            "`{option}` has no valid certificate; give a PEM file with BEGIN CERTIFICATE blocks"
        ))),
    }
}

/// Returns an error with a remedy if a client's error `text` reports a certificate problem.
///
/// The clients wrap the errors of rustls in different ways, and some keep only the text.
pub(crate) fn certificate_error(text: &str) -> Option<BrokerError> {
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    let remedy = if has(&["not valid for name", "NotValidForName"]) {
        "use a host name that the server's certificate lists"
    } else if has(&["invalid peer certificate"]) {
        "set `ca_file` to the authority that signed the server's certificate, and check its dates"
    } else if has(&["CertificateRequired", "BadCertificate", "UnknownCA", "CertificateExpired"]) {
        "set `cert_file` and `key_file` to a client certificate that the server trusts"
    } else {
        return None;
    };
    Some(BrokerError::misconfigured(format_args!("TLS failed: {text}; {remedy}")))
}
