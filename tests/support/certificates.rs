//! A certificate authority for tests, made with the `openssl` command.

use std::process::Command;

use tempfile::TempDir;

/// An authority, and one certificate that it signed for `127.0.0.1`. Servers and clients can both
/// present the certificate. The PEM files are removed when this is dropped.
#[derive(Debug)]
pub struct Certificates {
    /// The path of the authority's certificate.
    pub ca: String,
    /// The path of the signed certificate.
    pub cert: String,
    /// The path of that certificate's private key.
    pub key: String,
    _directory: TempDir,
}

impl Certificates {
    /// Generates new keys and certificates.
    ///
    /// # Panics
    ///
    /// Panics if `openssl` is missing or fails.
    pub fn generate() -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        for arguments in [
            "-subj /CN=authority -keyout ca.key -out ca.pem",
            "-subj /CN=test -keyout key.pem -out cert.pem -CA ca.pem -CAkey ca.key \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE",
        ] {
            let mut openssl = Command::new("openssl");
            openssl.args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes".split(' '));
            openssl.args(arguments.split(' ')).current_dir(directory.path());
            let output = openssl.output().expect("openssl is installed");
            assert!(output.status.success(), "{output:?}");
        }
        let path = |name| directory.path().join(name).display().to_string();
        let (ca, cert, key) = (path("ca.pem"), path("cert.pem"), path("key.pem"));
        Self { ca, cert, key, _directory: directory }
    }
}
