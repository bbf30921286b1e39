//! Servers for the tests of locks and presets, each with its URL.

use std::fmt::Debug;
use std::time::Instant;

use redis::{FromRedisValue, RedisResult};
use weft_test_support::certificates::Certificates;
use weft_test_support::servers::Server;
use weft_test_support::{ports, wait_until};

use crate::suite::TIMEOUT;

pub(crate) const PASSWORD: &str = "hunter2";

pub(crate) struct Deployment {
    pub(crate) server: Server,
    pub(crate) url: String,
}

impl Deployment {
    pub(crate) fn redis() -> Self {
        let server = Server::redis(&["--requirepass", PASSWORD]);
        Self { url: format!("redis://:{PASSWORD}@{}", server.addr()), server }
    }

    /// Starts a server that demands TLS, a client certificate and a password, given as a file.
    pub(crate) fn redis_with_tls(Certificates { ca, cert, key, .. }: &Certificates) -> Self {
        let ports = ["--port", "0", "--tls-port", "{port}", "--requirepass", PASSWORD];
        let files = ["--tls-ca-cert-file", ca, "--tls-cert-file", cert, "--tls-key-file", key];
        let server = Server::redis(&[ports, files].concat());
        let file = server.directory().join("password");
        std::fs::write(&file, PASSWORD).expect("a writable directory");
        let (addr, file) = (server.addr(), file.display());
        let options = format!("ca_file={ca}&cert_file={cert}&key_file={key}&password_file={file}");
        Self { url: format!("rediss://{addr}?{options}"), server }
    }

    /// Starts a cluster node that has no slots yet.
    pub(crate) fn redis_node(arguments: &[&str]) -> Self {
        let bus = ports::reserve().port().to_string();
        let cluster = ["--cluster-enabled", "yes", "--cluster-port", &bus];
        let others = ["--cluster-announce-ip", "127.0.0.1", "--requirepass", PASSWORD];
        let server = Server::redis(&[&cluster, &others, arguments].concat());
        Self { url: format!("redis+cluster://:{PASSWORD}@{}", server.addr()), server }
    }

    /// Starts a cluster of one node, which still refuses commands that span slots.
    pub(crate) fn redis_cluster() -> Self {
        let deployment = Self::redis_node(&[]);
        deployment.query::<()>(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        wait_until("the cluster is up", TIMEOUT, || {
            deployment.query::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok")
        });
        deployment
    }

    pub(crate) fn nats() -> Self {
        Self::nats_with(&[])
    }

    pub(crate) fn jetstream() -> Self {
        Self::nats_with(&["--jetstream", "--store_dir", "."])
    }

    pub(crate) fn nats_with(arguments: &[&str]) -> Self {
        let server = Server::nats(&[&["--user", "ann", "--pass", PASSWORD], arguments].concat());
        Self { url: format!("nats://ann:{PASSWORD}@{}", server.addr()), server }
    }

    /// Runs a command on a Redis server without TLS.
    pub(crate) fn query<T: FromRedisValue>(&self, words: &[&str]) -> T {
        self.try_query(words).expect("Redis accepts the command")
    }

    pub(crate) fn try_query<T: FromRedisValue>(&self, words: &[&str]) -> RedisResult<T> {
        let mut client =
            redis::Client::open(format!("redis://:{PASSWORD}@{}", self.server.addr()))?;
        redis::cmd(words[0]).arg(&words[1..]).query(&mut client)
    }
}

/// Repeats a first connection, whose time limit a busy machine can exceed.
pub(crate) async fn retry<T, E: Debug>(
    connect: impl AsyncFn() -> Result<T, E>,
    is_transient: impl Fn(&E) -> bool,
) -> T {
    let start = Instant::now();
    loop {
        match connect().await {
            Ok(connected) => return connected,
            Err(error) => assert!(is_transient(&error) && start.elapsed() < TIMEOUT, "{error:?}"),
        }
    }
}
