//! A NATS cluster of three servers.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::Context;
use async_nats::jetstream::context::ContextBuilder;
use serde_json::{Value, json};
use weft_test_support::ports;

use super::{Cluster, Nodes, poll};
use crate::deployment::{Deployment, PASSWORD};

pub(super) const BUCKET_STREAM: &str = "KV_weft-locks-shop";
/// A request to a failed leader gets no reply, and is repeated after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct NatsCluster {
    pub(crate) nodes: Nodes,
    monitors: [SocketAddr; 3],
    /// The stream under test. Without one, JetStream is off.
    stream: Option<&'static str>,
}

impl NatsCluster {
    /// Starts a cluster without creating `stream`.
    pub(super) async fn start(stream: Option<&'static str>) -> Self {
        let routes = [(); 3].map(|()| format!("nats://{}", ports::reserve()));
        let monitors = [(); 3].map(|()| ports::reserve());
        let all = Vec::from_iter((0..3).map(|index| {
            let (own, all, monitor) = (&routes[index], routes.join(","), monitors[index].port());
            let jetstream = if stream.is_some() { "-js -sd ." } else { "" };
            let flags = format!(
                "{jetstream} -n {index} -m {monitor} --cluster_name c --cluster {own} \
                 --routes {all}"
            );
            Deployment::nats_with(&Vec::from_iter(flags.split_whitespace()))
        }));
        let cluster = Self { nodes: Nodes { all, failed: None }, monitors, stream };
        poll("the servers meet", async || cluster.has_all_routes()).await;
        cluster
    }

    /// Starts a cluster, and creates a stream with three replicas as an operator would.
    pub(super) async fn with_stream(stream: &'static str, mut config: Value) -> Self {
        let cluster = Self::start(Some(stream)).await;
        (config["name"], config["num_replicas"]) = (stream.into(), 3.into());
        poll("the cluster creates the stream", async || {
            cluster.request("CREATE", &config).await["config"].is_object()
        })
        .await;
        cluster.wait_until_complete().await;
        cluster
    }

    /// The same for the bucket of the locks.
    pub(crate) async fn with_bucket(ttl: Duration) -> Self {
        let config = json!({
            "subjects": ["$KV.weft-locks-shop.>"],
            "max_age": ttl.as_secs() * 1_000_000_000,
            "max_msgs_per_subject": 1,
        });
        Self::with_stream(BUCKET_STREAM, config).await
    }

    pub(super) fn url(&self, first: usize) -> String {
        format!("nats://ann:{PASSWORD}@{}", self.nodes.hosts(first))
    }

    /// Connects to a live server.
    pub(super) async fn context(&self) -> Option<Context> {
        let options = ConnectOptions::with_user_and_password("ann".into(), PASSWORD.into());
        let client = options.connect(self.nodes.live().next()?.server.addr().to_string()).await;
        Some(ContextBuilder::new().timeout(REQUEST_TIMEOUT).build(client.ok()?))
    }

    /// Returns the reply to a request about the stream, or null.
    async fn request(&self, operation: &str, body: &Value) -> Value {
        let subject = format!("STREAM.{operation}.{}", self.stream.unwrap_or_default());
        let reply = async { self.context().await?.request(subject, body).await.ok() };
        reply.await.unwrap_or_default()
    }

    /// Waits until the stream has a leader, and returns its index.
    pub(super) async fn leader(&self) -> usize {
        let mut leader = None;
        poll("the stream has a leader", async || {
            let info = self.request("INFO", &json!({})).await;
            leader = info["cluster"]["leader"].as_str().and_then(|name| name.parse().ok());
            leader.is_some()
        })
        .await;
        leader.expect("the wait has ended")
    }

    pub(super) async fn last_sequence(&self) -> Option<u64> {
        self.request("INFO", &json!({})).await["state"]["last_seq"].as_u64()
    }

    /// Returns whether a client of the server at `index` has `text` in its name or subscriptions.
    pub(super) fn has_client(&self, index: usize, text: &str) -> bool {
        self.monitor(index, "connz?subs=1")["connections"].to_string().contains(text)
    }

    /// Returns a page of a server's monitoring interface, or null.
    fn monitor(&self, index: usize, page: &str) -> Value {
        let fetch = || {
            let (mut socket, mut reply) =
                (TcpStream::connect(self.monitors[index]).ok()?, String::new());
            socket.write_all(format!("GET /{page} HTTP/1.0\r\n\r\n").as_bytes()).ok()?;
            socket.read_to_string(&mut reply).ok()?;
            serde_json::from_str(reply.split_once("\r\n\r\n")?.1).ok()
        };
        fetch().unwrap_or_default()
    }

    fn has_all_routes(&self) -> bool {
        (0..3).all(|index| {
            let page = self.monitor(index, "routez");
            let routes = page["routes"].as_array().into_iter().flatten();
            BTreeSet::from_iter(routes.map(|route| route["remote_id"].as_str())).len() == 2
        })
    }
}

impl Cluster for NatsCluster {
    fn nodes(&mut self) -> &mut Nodes {
        &mut self.nodes
    }

    async fn has_replaced(&self, index: usize) -> bool {
        self.stream.is_none() || self.leader().await != index
    }

    async fn is_complete(&self) -> bool {
        let is_current = async || {
            let cluster = &self.request("INFO", &json!({})).await["cluster"];
            let mut replicas = cluster["replicas"].as_array().into_iter().flatten();
            cluster["leader"].is_string() && replicas.all(|replica| replica["current"] == true)
        };
        self.has_all_routes() && (self.stream.is_none() || is_current().await)
    }
}
