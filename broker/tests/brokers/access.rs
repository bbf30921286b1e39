//! Checks whether a mesh can start over a broker URL, for tests of authentication and TLS.

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;
use weft::Mesh;
use weft_broker::BrokerError;
use weft_test_support::certificates::Certificates;

use crate::suite::{broker_status, start_mesh};

/// The password or token in tests. No message may contain it.
pub(crate) const SECRET: &str = "hunter2";

/// Asserts that two peers find each other over `url`.
pub(crate) async fn assert_accepted(url: &str) {
    let broker = weft_broker::from_url(url).expect("a valid URL");
    let peers = start_mesh(&broker, "shop", 2).await;
    let shown = format!("{broker:?} {:?}", broker_status(&peers[0]));
    assert!(!shown.contains(SECRET), "{shown}");
}

/// Asserts that a peer cannot start over `url`, with an error that contains all of `phrases`.
pub(crate) async fn assert_refused(url: &str, phrases: &[&str]) {
    let broker = weft_broker::from_url(url).expect("a valid URL");
    let error = Mesh::builder("shop").broker(broker).insecure(true).start().await.expect_err(url);
    let shown = format!("{error} {error:?}");
    assert!(phrases.iter().all(|phrase| shown.contains(phrase)), "{url}: {shown}");
    assert!(!shown.contains(SECRET), "{shown}");
}

/// Asserts that `url` is rejected without connecting, with an error that contains `phrase`.
pub(crate) fn assert_invalid(url: &str, phrase: &str) {
    let error: BrokerError = weft_broker::from_url(url).expect_err(url);
    let shown = error.to_string();
    assert!(shown.contains(phrase) && !shown.contains(SECRET), "{url}: {shown}");
    assert!(!error.is_transient());
}

/// Returns the server side of TLS for a proxy. It demands a client certificate.
pub(crate) fn tls_acceptor(certificates: &Certificates) -> TlsAcceptor {
    let read = |path| CertificateDer::from_pem_file(path).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(&certificates.key).expect("a key");
    let mut roots = RootCertStore::empty();
    roots.add(read(&certificates.ca)).expect("an authority");
    #[expect(deprecated, reason = "the adapters use the same provider")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("a complete provider")
        .with_client_cert_verifier(verifier.build().expect("a root certificate"))
        .with_single_cert(vec![read(&certificates.cert)], key);
    Arc::new(config.expect("a matching key")).into()
}
