//! Runs the suite against nats-server, and tests its authentication, permissions and TLS.

use std::io::Write as _;

use futures_util::stream::{BoxStream, StreamExt as _};
use tempfile::NamedTempFile;
use tokio::net::{TcpListener, TcpStream};
use weft_broker::DynBroker;
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::wait_until_async;

use crate::access::{SECRET, assert_accepted, assert_invalid, assert_refused, tls_acceptor};
use crate::suite::{Fixture, TIMEOUT, broker_status, start_mesh, suite};

const CREDENTIALS: &str = include_str!("nats/user.creds");
/// The public key of the seed in [`CREDENTIALS`].
const PUBLIC_KEY: &str = "UCBFWFXVPE3WZMWPEQ3HA552BDCVAQD7QIOM6NAVIA6JTPCTQOA3LRQ6";
const REJECTED: &[&str] = &["rejected the credentials"];

pub(crate) struct Nats(pub(crate) Server);

impl Nats {
    pub(crate) fn url(&self) -> String {
        format!("nats://{}", self.0.addr())
    }

    async fn client(&self) -> async_nats::Client {
        async_nats::connect(self.url()).await.expect("the server accepts a client")
    }
}

impl Fixture for Nats {
    fn start() -> Self {
        Self(Server::nats(&[]))
    }

    fn broker(&self) -> DynBroker {
        weft_broker::from_url(&self.url()).expect("a valid URL")
    }

    fn kill(&mut self) {
        self.0.kill();
    }

    fn restart(&mut self) {
        self.0.restart();
    }

    fn pause(&self) {
        self.0.pause();
    }

    fn resume(&self) {
        self.0.resume();
    }

    async fn publish(&self, channel: &str, payload: &[u8]) {
        let client = self.client().await;
        client.publish(channel.to_owned(), payload.to_vec().into()).await.expect("a connection");
        // The server answers in order, so this error shows that it has read the message.
        client.request("unused", "".into()).await.expect_err("the subject has no responder");
    }

    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>> {
        let messages = self.client().await.subscribe(channel.to_owned()).await;
        messages.expect("a connection").map(|message| message.payload.to_vec()).boxed()
    }
}

suite!(Nats);

fn file(content: &str) -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("a temporary file");
    file.write_all(content.as_bytes()).expect("a writable file");
    file
}

/// Starts a server that has read `config`. It cannot be restarted.
fn configured(config: &str) -> Server {
    Server::nats(&["--config", &file(config).path().display().to_string()])
}

fn url_with_file(server: &Server, option: &str, file: &NamedTempFile) -> String {
    format!("nats://{}?{option}={}", server.addr(), file.path().display())
}

#[tokio::test]
async fn password_is_checked() {
    let server = Server::nats(&["--user", "ann", "--pass", "hunter2@/\""]);
    let addr = server.addr();
    assert_accepted(&format!("nats://ann:{SECRET}%40/\"@{addr}")).await;
    assert_refused(&format!("nats://ann:{SECRET}@{addr}"), REJECTED).await;
    assert_refused(&format!("nats://{addr}"), REJECTED).await;
}

#[tokio::test]
async fn token_is_checked() {
    let server = Server::nats(&["--auth", SECRET]);
    assert_accepted(&format!("nats://{SECRET}@{}", server.addr())).await;
    assert_accepted(&url_with_file(&server, "password_file", &file("hunter2\n"))).await;
    assert_refused(&format!("nats://{SECRET}0@{}", server.addr()), REJECTED).await;
}

#[tokio::test]
async fn nkey_is_checked() {
    let server = configured(&format!("authorization {{ users = [{{ nkey: {PUBLIC_KEY} }}] }}"));
    let seed = CREDENTIALS.lines().find(|line| line.starts_with("SU")).unwrap();
    let valid = file(&format!("\u{feff}{seed} \r\n{PUBLIC_KEY}\r\n"));
    assert_accepted(&url_with_file(&server, "nkey_file", &valid)).await;
    assert_refused(&url_with_file(&server, "nkey_file", &file("SUhunter2")), &["no valid seed"])
        .await;
    assert_invalid(&url_with_file(&server, "nkey_file", &file(PUBLIC_KEY)), "begins with SU");
    let other = Server::nats(&["--auth", SECRET]);
    assert_refused(&url_with_file(&other, "nkey_file", &valid), REJECTED).await;
}

#[tokio::test]
async fn credentials_file_is_checked() {
    let server = configured(include_str!("nats/operator.conf"));
    let url = |file: &NamedTempFile| url_with_file(&server, "credentials_file", file);
    let edited = format!("\u{feff}{}", CREDENTIALS.trim().replace('\n', " \r\n  "));
    for content in [CREDENTIALS, &edited] {
        assert_accepted(&url(&file(content))).await;
    }
    assert_refused(&url(&file(&CREDENTIALS.replacen(".eyJ", ".eyK", 1))), REJECTED).await;
    assert_invalid(&url(&file(SECRET)), "lacks a valid user JWT");
}

#[tokio::test]
async fn denied_subjects_are_named() {
    let server = configured(
        r#"authorization { users = [
            { user: mesh, password: hunter2,
              permissions: { publish: "weft.>", subscribe: "weft.>" } }
            { user: reader, password: hunter2, permissions: { publish: "other" } }
            { user: writer, password: hunter2, permissions: { subscribe: "other" } }
        ] }"#,
    );
    let url = |user| format!("nats://{user}:{SECRET}@{}", server.addr());
    assert_accepted(&url("mesh")).await;
    assert_refused(&url("reader"), &["denied access", "Publish to \"weft.", "`weft.>`"]).await;
    assert_refused(&url("writer"), &["denied access", "Subscription to \"weft."]).await;
}

#[tokio::test]
async fn small_payload_limit_is_refused() {
    let server = configured("max_payload: 65535");
    assert_refused(&format!("nats://{}", server.addr()), &["65535 bytes", "max_payload"]).await;
}

#[tokio::test]
async fn server_certificate_is_verified() {
    let (Certificates { ca, cert, key, .. }, other) =
        &(Certificates::generate(), Certificates::generate());
    let server = Server::nats(&["--tls", "--tlscert", cert, "--tlskey", key]);
    let (addr, port) = (server.addr(), server.addr().port());
    assert_accepted(&format!("tls://{addr}?ca_file={ca}")).await;
    for untrusted in [format!("tls://{addr}?ca_file={}", other.ca), format!("nats://{addr}")] {
        assert_refused(&untrusted, &["invalid peer certificate", "set `ca_file`"]).await;
    }
    assert_refused(&format!("tls://localhost:{port}?ca_file={ca}"), &["use a host name"]).await;
    let plain = Server::nats(&[]);
    assert_refused(&format!("tls://{}?ca_file={ca}", plain.addr()), &["does not offer TLS"]).await;
}

#[tokio::test]
async fn client_certificate_is_presented() {
    let (Certificates { ca, cert, key, .. }, other) =
        &(Certificates::generate(), Certificates::generate());
    let server =
        Server::nats(&["--tlsverify", "--tlscert", cert, "--tlskey", key, "--tlscacert", ca]);
    let url = format!("nats+tls://{}?ca_file={ca}", server.addr());
    assert_accepted(&format!("{url}&cert_file={cert}&key_file={key}")).await;
    let untrusted = format!("{url}&cert_file={}&key_file={}", other.cert, other.key);
    for url in [url, untrusted] {
        assert_refused(&url, &["TLS failed", "set `cert_file`"]).await;
    }
}

#[tokio::test]
async fn tls_first_passes_a_terminating_proxy() {
    let (server, certificates) = (Server::nats(&[]), Certificates::generate());
    let Certificates { ca, cert, key, .. } = &certificates;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (proxy, upstream) = (listener.local_addr().unwrap(), server.addr());
    let acceptor = tls_acceptor(&certificates);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let handshake = acceptor.accept(client);
            tokio::spawn(async move {
                let (mut client, mut server) =
                    (handshake.await?, TcpStream::connect(upstream).await?);
                tokio::io::copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    let files = format!("ca_file={ca}&cert_file={cert}&key_file={key}");
    assert_accepted(&format!("tls://{proxy}?tls_first=true&{files}")).await;
}

#[tokio::test]
async fn peers_move_to_the_next_host() {
    let (mut dead, hung, spare) = (Nats::start(), Nats::start(), Nats::start());
    spare.pause();
    hung.pause();
    let url = format!("{},{},{}", dead.url(), hung.0.addr(), spare.0.addr());
    let peers = start_mesh(&weft_broker::from_url(&url).unwrap(), "shop", 2).await;
    spare.resume();
    let mut messages = spare.subscribe("weft.>").await;
    dead.kill();
    tokio::time::timeout(TIMEOUT, messages.next()).await.unwrap().unwrap();
    let has_moved = |peer| broker_status(peer).connected && broker_status(peer).reconnects > 0;
    wait_until_async("the peers reconnect", TIMEOUT, async || peers.iter().all(has_moved)).await;
}

#[test]
fn invalid_urls_are_explained() {
    let credentials = file(CREDENTIALS);
    let path = credentials.path().display();
    assert_invalid("nats+cluster://hunter2@127.0.0.1", "not a NATS scheme");
    assert_invalid("nats://hunter2@127.0.0.1/subject", "no path");
    assert_invalid("nats://127.0.0.1?token=hunter2", "unknown option `token`");
    assert_invalid("nats://127.0.0.1?tls_first=true", "nats+tls://");
    assert_invalid(&format!("nats://127.0.0.1?nkey_file={path}.missing"), "cannot read");
    assert_invalid(&format!("nats://127.0.0.1?nkey_file={path}&credentials_file={path}"), "both");
}
