//! Runs Weft agents as voters, and calls them over the HTTP API.

use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use crate::system::{Client, LOCK, LOCK_TTL_SECONDS, Member, System};

pub(crate) const CLUSTER: &str = "bench";
const NAMESPACE: &str = "bench";

pub(crate) struct Weft {
    binary: PathBuf,
    pub(crate) key: weft::Key,
    token: String,
}

impl Weft {
    pub(crate) fn new(binary: PathBuf) -> Result<Self> {
        Ok(Self { binary, key: weft::new_key()?, token: random_hex() })
    }
}

impl System for Weft {
    const NAME: &str = "weft";
    type Client = AgentClient;

    fn command(&self, member: &Member, members: &[Member], dir: &Path) -> Command {
        let names: Vec<&str> = members.iter().map(|member| member.name).collect();
        let mut command = Command::new(&self.binary);
        command.env("WEFT_KEY", self.key.to_text().as_str()).env("WEFT_HTTP_TOKEN", &self.token);
        command.args(["agent", "--cluster", CLUSTER, "--name", member.name]);
        command.args(["--bind", &member.peer_addr.to_string()]);
        command.args(["--http", &member.client_addr.to_string()]);
        for seed in members {
            command.args(["--seed", &seed.peer_addr.to_string()]);
        }
        command.args(["--voters", &names.join(","), "--strong-dir"]).arg(dir);
        command
    }

    /// HTTP/1.1 needs a connection for each client.
    async fn connect(&self, addr: SocketAddr, count: usize) -> Result<Vec<AgentClient>> {
        let headers = format!(
            "Host: {addr}\r\nAuthorization: Bearer {}\r\nContent-Type: application/json",
            self.token
        );
        let mut clients = Vec::new();
        for _ in 0..count {
            let stream = TcpStream::connect(addr).await?;
            stream.set_nodelay(true)?;
            let stream = BufReader::new(stream);
            clients.push(AgentClient { stream, headers: headers.clone(), owner: String::new() });
        }
        Ok(clients)
    }
}

pub(crate) struct AgentClient {
    stream: BufReader<TcpStream>,
    headers: String,
    /// The owner of the latest request for the lock.
    owner: String,
}

/// The fields of all responses that the benchmark reads.
#[derive(Deserialize)]
struct Response {
    value: Option<String>,
    state: Option<String>,
    leader: Option<String>,
}

impl AgentClient {
    async fn call(&mut self, method: &str, route: &str, body: &str) -> Result<Response> {
        let request = format!(
            "{method} /v1/strong/{route} HTTP/1.1\r\n{}\r\nContent-Length: {}\r\n\r\n{body}",
            self.headers,
            body.len()
        );
        self.stream.write_all(request.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(self.stream.read_line(&mut head).await? > 0, "the agent closed the connection");
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.context("the response has no length")?.parse()?];
        self.stream.read_exact(&mut body).await?;
        let is_ok = head.starts_with("HTTP/1.1 200");
        ensure!(is_ok, "{method} {route} failed: {}", String::from_utf8_lossy(&body));
        Ok(serde_json::from_slice(&body)?)
    }

    async fn call_as_holder(&mut self, route: &str, body: serde_json::Value) -> Result<()> {
        let state = self.call("POST", route, &body.to_string()).await?.state;
        ensure!(state.as_deref() == Some("held"), "{route} returned the state {state:?}");
        Ok(())
    }
}

/// The workloads' keys and values need no escaping in JSON or URLs.
impl Client for AgentClient {
    async fn put(&mut self, key: &str, value: &str) -> Result<()> {
        let operation = format!(r#"{{"op":"put","key":"{key}","value":"{value}"}}"#);
        let body = format!(r#"{{"namespace":"{NAMESPACE}","then":[{operation}]}}"#);
        self.call("POST", "txn", &body).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<Option<String>> {
        Ok(self.call("GET", &format!("values?namespace={NAMESPACE}&key={key}"), "").await?.value)
    }

    async fn lock(&mut self) -> Result<()> {
        self.owner = random_hex();
        let ttl_ms = LOCK_TTL_SECONDS * 1_000;
        let body =
            json!({ "name": LOCK, "owner": self.owner, "ttl_ms": ttl_ms, "wait_ms": ttl_ms });
        self.call_as_holder("locks/acquire", body).await
    }

    async fn unlock(&mut self) -> Result<()> {
        self.call_as_holder("locks/release", json!({ "owner": self.owner })).await
    }

    async fn is_leader(&mut self, member: &Member) -> Result<bool> {
        Ok(self.call("GET", "status", "").await?.leader.as_deref() == Some(member.name))
    }
}

/// Returns 32 random hexadecimal digits.
fn random_hex() -> String {
    let state = RandomState::new();
    format!("{:016x}{:016x}", state.hash_one(0), state.hash_one(1))
}
