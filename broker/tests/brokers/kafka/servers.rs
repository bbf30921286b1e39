//! The two servers that speak Kafka's protocol in tests: librdkafka's mock cluster, and Tansu.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use rskafka::chrono::DateTime;
use rskafka::client::ClientBuilder;
use rskafka::client::partition::{Compression, OffsetAt, PartitionClient, UnknownTopicHandling};
use rskafka::record::Record;
use weft_broker::DynBroker;
use weft_test_support::servers::{self, Server};
use weft_test_support::wait_until;

use super::proxy::{Proxy, Rules};
use crate::suite::{Fixture, TIMEOUT};

/// The mock cluster inside a `kcat` process, behind a proxy. It loses its topics in a restart.
pub(crate) struct MockKafka {
    proxy: Proxy,
    process: Option<Child>,
}

impl MockKafka {
    pub(super) fn with_rules(rules: Rules) -> Self {
        let mut server = Self { proxy: Proxy::start(rules), process: None };
        server.restart();
        server
    }

    pub(crate) const fn addr(&self) -> SocketAddr {
        self.proxy.addr
    }
}

impl Drop for MockKafka {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Fixture for MockKafka {
    fn start() -> Self {
        Self::with_rules(Rules::default())
    }

    fn broker(&self) -> DynBroker {
        broker(self.addr())
    }

    fn kill(&mut self) {
        self.proxy.upstream.send_replace(None);
        if let Some(mut process) = self.process.take() {
            // Both fail only if the process has already ended.
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    fn restart(&mut self) {
        self.kill();
        let log = tempfile::NamedTempFile::new().expect("a temporary file");
        // The producer runs until its input ends. It ignores `-b` in favour of the mock cluster,
        // which listens on a random loopback port.
        let mut kcat = Command::new("kcat");
        kcat.args("-F /dev/null -P -b unused -t unused -X test.mock.num.brokers=1".split(' '));
        kcat.stdin(Stdio::piped()).stderr(File::create(&log).expect("a writable file"));
        self.process = Some(kcat.spawn().expect("scripts/install-tools.sh has installed kcat"));
        wait_until("kcat prints the address of its mock cluster", TIMEOUT, || {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let rest = text.split_once("replaced with ").map(|(_, rest)| rest);
            let addr = rest.and_then(|rest| rest.split_once('\n')?.0.parse().ok());
            self.proxy.upstream.send_replace(addr);
            addr.is_some()
        });
    }

    fn pause(&self) {
        servers::pause(self.process.as_ref().expect("the server runs"));
    }

    fn resume(&self) {
        servers::resume(self.process.as_ref().expect("the server runs"));
    }

    async fn publish(&self, channel: &str, payload: &[u8]) {
        publish(self.addr(), channel, payload).await;
    }

    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>> {
        subscribe(self.addr(), channel).await
    }
}

/// Tansu with storage in memory. It loses its topics in a restart, and creates none by itself.
pub(crate) struct Tansu(pub(crate) Server);

impl Tansu {
    pub(super) fn with_arguments(arguments: &[&str]) -> Self {
        let base = [
            "broker",
            "--listener-url=tcp://127.0.0.1:{port}",
            "--advertised-listener-url=tcp://127.0.0.1:{port}",
            "--storage-engine=memory://tansu/",
            "--silent",
        ];
        Self(Server::start("tansu", &[&base, arguments].concat()))
    }
}

impl Fixture for Tansu {
    fn start() -> Self {
        Self::with_arguments(&[])
    }

    fn broker(&self) -> DynBroker {
        broker(self.0.addr())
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
        publish(self.0.addr(), channel, payload).await;
    }

    async fn subscribe(&self, channel: &str) -> BoxStream<'static, Vec<u8>> {
        subscribe(self.0.addr(), channel).await
    }
}

fn broker(addr: SocketAddr) -> DynBroker {
    weft_broker::from_url(&format!("kafka://{addr}/meshes")).expect("a valid URL")
}

async fn partition(addr: SocketAddr) -> PartitionClient {
    let client = ClientBuilder::new(vec![addr.to_string()]).build().await.expect("a connection");
    client.partition_client("meshes", 0, UnknownTopicHandling::Error).await.expect("the topic")
}

async fn publish(addr: SocketAddr, channel: &str, payload: &[u8]) {
    let timestamp = DateTime::UNIX_EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let record = |key: Option<&[u8]>| Record {
        key: key.map(<[u8]>::to_vec),
        value: Some(payload.to_vec()),
        headers: BTreeMap::new(),
        timestamp,
    };
    // The adapter must skip the records whose keys are missing or not text.
    let records = vec![record(None), record(Some(b"\xff")), record(Some(channel.as_bytes()))];
    partition(addr).await.produce(records, Compression::Gzip).await.expect("a writable topic");
}

async fn subscribe(addr: SocketAddr, channel: &str) -> BoxStream<'static, Vec<u8>> {
    let (reader, key) = (partition(addr).await, Some(channel.as_bytes().to_vec()));
    let tail = reader.get_offset(OffsetAt::Latest).await.expect("a readable topic");
    let batches = stream::unfold((reader, tail), async |(reader, offset)| {
        let (records, _) = reader.fetch_records(offset, 1..1 << 20, 10).await.ok()?;
        let next = records.last().map_or(offset, |last| last.offset + 1);
        Some((stream::iter(records), (reader, next)))
    });
    let on_channel = batches.flatten().filter(move |it| std::future::ready(it.record.key == key));
    on_channel.map(|it| it.record.value.unwrap_or_default()).boxed()
}
