//! Runs etcd with its default settings, and calls it over gRPC.
//!
//! The field numbers are those of `rpc.proto`, `kv.proto` and `v3lock.proto` in etcd's API v3.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use h2::client::SendRequest;
use tokio::net::TcpStream;

use crate::protobuf::{Message, bytes_field, number_field};
use crate::system::{Client, LOCK, LOCK_TTL_SECONDS, Member, System};

/// A gRPC message follows a compression flag and a 32-bit length.
const FRAME_HEADER_BYTES: usize = 5;
/// Large enough that flow control never delays a response.
const WINDOW_BYTES: u32 = 16 << 20;

pub(crate) struct Etcd;

impl System for Etcd {
    const NAME: &str = "etcd";
    type Client = EtcdClient;

    fn command(&self, member: &Member, members: &[Member], dir: &Path) -> Command {
        let entry = |member: &Member| format!("{}=http://{}", member.name, member.peer_addr);
        let cluster: Vec<String> = members.iter().map(entry).collect();
        let [client, peer] =
            [member.client_addr, member.peer_addr].map(|at| format!("http://{at}"));
        let mut command = Command::new("etcd");
        command.args(["--name", member.name, "--initial-cluster", &cluster.join(",")]);
        command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.arg("--data-dir").arg(dir);
        command
    }

    /// The clients share one connection, as in etcd's own library, which lets both ends batch their
    /// system calls.
    async fn connect(&self, addr: SocketAddr, count: usize) -> Result<Vec<EtcdClient>> {
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let mut builder = h2::client::Builder::new();
        let (sender, connection) =
            builder.initial_connection_window_size(WINDOW_BYTES).handshake(stream).await?;
        // A connection error also fails the requests, which report it.
        tokio::spawn(connection);
        let client = EtcdClient { sender, addr, lease: None, lock_key: Vec::new() };
        Ok(vec![client; count])
    }
}

#[derive(Clone)]
pub(crate) struct EtcdClient {
    sender: SendRequest<Bytes>,
    addr: SocketAddr,
    /// The lease that all locks of this client are attached to.
    lease: Option<u64>,
    lock_key: Vec<u8>,
}

impl EtcdClient {
    async fn call(&mut self, method: &str, message: Message) -> Result<Vec<u8>> {
        let request = http::Request::post(format!("http://{}/{method}", self.addr))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        std::future::poll_fn(|cx| self.sender.poll_ready(cx)).await?;
        let (response, mut stream) = self.sender.send_request(request, false)?;
        let length = u32::try_from(message.0.len())?.to_be_bytes();
        stream.send_data([&[0], &length[..], &message.0].concat().into(), true)?;

        let (head, mut body) = response.await?.into_parts();
        let mut frame = Vec::new();
        while let Some(chunk) = body.data().await.transpose()? {
            body.flow_control().release_capacity(chunk.len())?;
            frame.extend_from_slice(&chunk);
        }
        // A call that fails at once has its status in the headers.
        let trailers = body.trailers().await?.unwrap_or(head.headers);
        if trailers.get("grpc-status").is_none_or(|status| status != "0") {
            bail!("{method} failed: {trailers:?}");
        }
        ensure!(frame.len() >= FRAME_HEADER_BYTES, "{method} returned no message");
        Ok(frame.split_off(FRAME_HEADER_BYTES))
    }
}

impl Client for EtcdClient {
    async fn put(&mut self, key: &str, value: &str) -> Result<()> {
        let request = Message::default().bytes(1, key.as_bytes()).bytes(2, value.as_bytes());
        self.call("etcdserverpb.KV/Put", request).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<Option<String>> {
        let request = Message::default().bytes(1, key.as_bytes());
        let response = self.call("etcdserverpb.KV/Range", request).await?;
        let value = bytes_field(&response, 2).and_then(|pair| bytes_field(pair, 5));
        Ok(value.map(|value| String::from_utf8_lossy(value).into_owned()))
    }

    async fn lock(&mut self) -> Result<()> {
        if self.lease.is_none() {
            let request = Message::default().number(1, LOCK_TTL_SECONDS);
            let response = self.call("etcdserverpb.Lease/LeaseGrant", request).await?;
            self.lease = number_field(&response, 2);
        }
        let lease = self.lease.context("LeaseGrant returned no ID")?;
        let request = Message::default().bytes(1, LOCK.as_bytes()).number(2, lease);
        let response = self.call("v3lockpb.Lock/Lock", request).await?;
        self.lock_key = bytes_field(&response, 2).context("Lock returned no key")?.to_vec();
        Ok(())
    }

    async fn unlock(&mut self) -> Result<()> {
        let request = Message::default().bytes(1, &self.lock_key);
        self.call("v3lockpb.Lock/Unlock", request).await.map(drop)
    }

    async fn is_leader(&mut self, _: &Member) -> Result<bool> {
        let status = self.call("etcdserverpb.Maintenance/Status", Message::default()).await?;
        let own = bytes_field(&status, 1).and_then(|header| number_field(header, 2));
        Ok(own.is_some() && own == number_field(&status, 4))
    }
}
