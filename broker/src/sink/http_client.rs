//! The HTTP client of the HTTP and S3 sinks. Its calls block, so use `spawn_blocking`.

use std::time::Duration;

use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};

use crate::{BrokerError, ServerUrl, tls};

/// The limit of a whole request, from resolving the host to reading the body.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a client that keeps up to `connections` idle connections, follows no redirect, ignores
/// proxy variables and returns every status as a response.
///
/// This reads the certificate files of `url`, so call it again after an error.
pub(super) fn agent(url: &ServerUrl, connections: usize) -> Result<Agent, BrokerError> {
    let mut config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .allow_non_standard_methods(true)
        .user_agent(concat!("weft/", env!("CARGO_PKG_VERSION")))
        .timeout_global(Some(REQUEST_TIMEOUT))
        .max_idle_connections(connections)
        .max_idle_connections_per_host(connections);
    // ureq panics on a client certificate that rustls rejects, so validate the files first.
    if tls::client_config(url)?.is_some() {
        config = config.tls_config(tls_config(url)?);
    }
    Ok(config.build().new_agent())
}

fn tls_config(url: &ServerUrl) -> Result<TlsConfig, BrokerError> {
    let convert = |all: Vec<rustls::pki_types::CertificateDer<'_>>| -> Vec<_> {
        all.iter().map(|der| Certificate::from_der(der).to_owned()).collect()
    };
    let roots = RootCerts::new_with_certs(&convert(tls::root_certificates(url)?));
    let mut client = None;
    if let (Some(chain), Some(key)) =
        (tls::certificates(url, "cert_file")?, url.read_file("key_file")?)
    {
        let key = PrivateKey::from_pem(key.as_bytes()).map_err(|_| {
            BrokerError::misconfigured("`key_file` has no private key; give an unencrypted PEM key")
        })?;
        client = Some(ClientCert::new_with_certs(&convert(chain), key));
    }
    let config = TlsConfig::builder().unversioned_rustls_crypto_provider(tls::provider());
    Ok(config.root_certs(roots).client_cert(client).build())
}

/// Converts the error of a request that got no response. The result never quotes the URL.
pub(super) fn classify(error: &ureq::Error) -> BrokerError {
    if matches!(error, ureq::Error::BadUri(_) | ureq::Error::RequireHttpsOnly(_)) {
        return BrokerError::misconfigured("the HTTP client rejects the URL; check its syntax");
    }
    let text = error.to_string();
    tls::certificate_error(&text)
        .unwrap_or_else(|| BrokerError::unavailable(format_args!("the request failed: {text}")))
}
