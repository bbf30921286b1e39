//! The stores connect over TLS, and verify the server's certificate.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use sqlx::MySqlPool;
use tempfile::TempDir;
use weft::Raw;
use weft_store::{Store as _, presets};
use weft_test_support::certificates::Certificates;
use weft_test_support::ports;

use crate::adapters::{Sql as _, pool, put, unique_cluster};
use crate::servers::{Kind, Server};

/// Passes the server's URL to a child process that trusts its certificate.
const URL_VARIABLE: &str = "WEFT_TEST_REDIS_TLS_URL";

/// Creates a self-signed certificate for 127.0.0.1, and returns its path and that of its key.
fn certificate() -> (TempDir, String, String) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name| directory.path().join(name).display().to_string();
    let (certificate, key) = (path("cert.pem"), path("key.pem"));
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE";
    let mut openssl = Command::new("openssl");
    openssl.args(request.split(' ')).args(["-out", &certificate, "-keyout", &key]);
    let output = openssl.output().expect("openssl is installed");
    assert!(output.status.success(), "{output:?}");
    // Under root, PostgreSQL runs as `nobody` and must own the key.
    set_permissions(directory.path(), Permissions::from_mode(0o755)).expect("a writable directory");
    if rustix::process::geteuid().is_root() {
        chown(&key, Some(65_534), None).expect("root can change owners");
    }
    (directory, certificate, key)
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_preset_connects_to_postgres() {
    let (_directory, certificate, key) = certificate();
    let files = [format!("--ssl_cert_file={certificate}"), format!("--ssl_key_file={key}")];
    let server = Server::start_with(Kind::Postgres, &["--ssl=on", &files[0], &files[1]]).await;
    let url = |query: &str| format!("{}?sslmode={query}", server.url());
    let admin: sqlx::PgPool = pool(&url("disable"), 1).await;
    for query in ["require".to_owned(), format!("verify-full&sslrootcert={certificate}")] {
        let opened = presets::postgres(&unique_cluster(), &url(&query), Raw).await;
        let (mesh, cache) = opened.expect("the handshake succeeds");
        cache.put("a", "1".to_owned()).await.expect("a write");
        assert!(admin.number("SELECT count(*) FROM pg_stat_ssl WHERE ssl").await > 0);
        mesh.leave().await;
    }
    let untrusted = presets::postgres::<String>(&unique_cluster(), &url("verify-full"), Raw).await;
    let error = untrusted.map(drop).expect_err("the certificate is not trusted");
    assert!(error.to_string().contains("certificate"), "{error}");
}

on_mysql_and_mariadb!(first_login_with_a_password_works_with_and_without_tls);
async fn first_login_with_a_password_works_with_and_without_tls(kind: Kind) {
    let Certificates { ca, cert, key, .. } = &Certificates::generate();
    let mut server = Server::start_with(kind, &["--ssl-cert", cert, "--ssl-key", key]).await;
    let url = format!("{}?ssl-mode=", server.url());
    for mode in ["disabled".to_owned(), format!("verify_identity&ssl-ca={ca}")] {
        let database: MySqlPool = pool(&format!("{url}{mode}"), 1).await;
        let store = database.open("sessions").await.expect("a valid table");
        store.write(&[put("a", "1")]).await.expect("a write");
        // MySQL then needs the password itself again, instead of a proof of it.
        server.restart().await;
        store.write(&[put("a", "2")]).await.expect("the pool reconnects");
        database.close().await;
        server.restart().await;
    }
    let untrusted = MySqlPool::connect(&format!("{url}verify_identity")).await;
    let error = untrusted.expect_err("the certificate is not trusted");
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_preset_connects_to_redis() {
    if let Ok(url) = std::env::var(URL_VARIABLE) {
        let opened = presets::redis(&unique_cluster(), &url, Raw).await;
        let (mesh, cache) = opened.expect("the handshake succeeds");
        cache.put("a", "1".to_owned()).await.expect("a write");
        mesh.leave().await;
        return;
    }
    let (_directory, certificate, key) = certificate();
    let port = ports::reserve().port().to_string();
    let files = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    let arguments = [files, ["--tls-port", &port, "--tls-auth-clients", "no"]].concat();
    let server = Server::start_with(Kind::Redis, &arguments).await;
    let url = format!("rediss://127.0.0.1:{port}");
    let untrusted = presets::redis::<String>(&unique_cluster(), &url, Raw).await;
    let error = untrusted.map(drop).expect_err("the certificate is not trusted");
    assert!(error.to_string().contains("certificate"), "{error}");

    // The trusted certificates come from the environment, which a test cannot safely change.
    let mut child = Command::new(std::env::current_exe().expect("the test binary"));
    child.args(["--exact", "tls::tls_preset_connects_to_redis"]);
    let output = child.env(URL_VARIABLE, url).env("SSL_CERT_FILE", certificate).output();
    let output = output.expect("the test binary runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    assert_eq!(crate::adapters::redis_command::<u64>(&server.url(), "DBSIZE").await, 1);
}
