//! Sinks whose target is a cluster deliver every invalidation, and recover.

use std::collections::HashSet;

use futures_util::stream::{StreamExt as _, iter};
use serde_json::{Value, json};
use weft::{Cache, Health, Mesh};
use weft_broker::sink::{SinkRunner, from_url};

use super::nats::NatsCluster;
use super::redis::{RedisCluster, is_primary};
use super::writer::Writer;
use super::{Cluster as _, Fault, faults, poll};
use crate::deployment::{Deployment, PASSWORD};

/// The rules that docs/guide/sinks.md documents for a Cluster.
const KEYS_RULE: &str = "~* +unlink +scan +info +cluster|slots +ping";
const STREAM_RULE: &str = "~changes +xadd +info +cluster|slots +ping";
const STREAM: &str = "changes";

faults!(redis_keys: killed = Killed, frozen = Frozen, deposed = Deposed, restarted = Restarted);
faults!(redis_stream: killed = Killed, frozen = Frozen, deposed = Deposed, restarted = Restarted);
faults!(replicated_jetstream: killed = Killed, frozen = Frozen, deposed = Deposed);
faults!(default_jetstream: killed = Killed, frozen = Frozen);

/// A peer that runs a sink.
struct Candidate {
    mesh: Mesh,
    cache: Cache<u8>,
    runner: SinkRunner,
}

impl Candidate {
    async fn start(url: &str) -> Self {
        let mesh = Mesh::builder("shop").bind(([127, 0, 0, 1], 0).into()).start().await;
        let mesh = mesh.expect("a peer starts");
        let cache = mesh.cache_builder("pages").full_keys(true).build().expect("a new cache");
        let runner = SinkRunner::builder("test", "pages", from_url(url, "").expect("a valid URL"));
        Self { runner: runner.start(&mesh).await.expect("valid settings"), mesh, cache }
    }

    /// Runs `test` under writes. The sink must not skip a key or report a gap.
    async fn survive(&self, writer: &Writer, test: impl Future<Output = ()>) {
        writer.during(std::slice::from_ref(&self.cache), test).await;
        poll("the sink is idle and healthy", async || {
            self.runner.status().pending == 0 && self.mesh.health().status == Health::Healthy
        })
        .await;
        let status = self.runner.status();
        assert_eq!((status.refused, status.set_aside, status.gaps), (0, 0, 0), "{status:?}");
    }
}

impl Drop for Candidate {
    fn drop(&mut self) {
        println!("{:?}\n{:?}", self.runner.status(), self.mesh.health());
    }
}

fn key_of(event: &[u8]) -> Option<String> {
    let event: Value = serde_json::from_slice(event).expect("an event is JSON");
    event["key"].as_str().map(str::to_owned)
}

/// Fails the primary of `key` after it has acknowledged deliveries that its replica lacks.
async fn survive_promotion<F: Fn(&str) -> bool>(
    (mut cluster, url, writer): (RedisCluster, String, Writer),
    (key, fault): (&str, Fault),
    observe: impl Fn(&RedisCluster) -> Option<F>,
) {
    let candidate = Candidate::start(&url).await;
    let advance = async |cluster: &RedisCluster| writer.advance(async || observe(cluster)).await;
    let test = async {
        advance(&cluster).await;
        let owner = cluster.owner(key);
        cluster.stop_replication(owner);
        advance(&cluster).await;
        cluster.fail_over(owner, fault, advance).await;
    };
    candidate.survive(&writer, test).await;
}

async fn redis_keys(fault: Fault) {
    let (cluster, writer) = (RedisCluster::start(KEYS_RULE).await, Writer::new());
    let mut pipeline = redis::pipe();
    for key in &writer.keys {
        pipeline.set(key, 1);
    }
    // Each primary refuses the keys of the others, and loads its snapshot after a restart.
    pipeline.cmd("SAVE").ignore_errors();
    for node in cluster.nodes.live().filter(|node| is_primary(node)) {
        let client = redis::Client::open(format!("redis://:{PASSWORD}@{}", node.server.addr()));
        pipeline.exec(&mut client.expect("a valid URL")).expect("the server responds");
    }
    poll("each key is on a primary and a replica", async || {
        let sizes = cluster.nodes.live().map(|node| node.try_query(&["DBSIZE"]).unwrap_or(0));
        sizes.sum::<usize>() == 2 * writer.keys.len()
    })
    .await;
    let (url, last) = (cluster.url("redis+cluster", 0), writer.keys.last().cloned());
    let last = last.expect("the writer has keys");
    survive_promotion((cluster, url, writer), (&last, fault), |cluster| {
        let primaries = Vec::from_iter(cluster.nodes.live().filter(|node| is_primary(node)));
        let list = |node: &&Deployment| node.try_query::<Vec<String>>(&["KEYS", "*"]).ok();
        let lists = primaries.iter().map(list).collect::<Option<Vec<_>>>()?;
        let stored = (lists.len() == 3).then(|| HashSet::<_>::from_iter(lists.concat()))?;
        Some(move |key: &str| !stored.contains(key))
    })
    .await;
}

async fn redis_stream(fault: Fault) {
    let cluster = RedisCluster::start(STREAM_RULE).await;
    let url = format!("{}?stream={STREAM}", cluster.url("redis+cluster+streams", 0));
    survive_promotion((cluster, url, Writer::new()), (STREAM, fault), |cluster| {
        let read = |node: &Deployment| node.try_query(&["XRANGE", STREAM, "-", "+"]).ok();
        let entries: Vec<(String, [Vec<u8>; 4])> = cluster.nodes.live().find_map(read)?;
        let keys: HashSet<_> = entries.iter().filter_map(|(_, [.., json])| key_of(json)).collect();
        Some(move |key: &str| keys.contains(key))
    })
    .await;
}

/// Reads the stream from its start, so that the loss of an event that was seen before is noticed.
async fn advance_jetstream(cluster: &NatsCluster, writer: &Writer) {
    let (mut keys, mut sequence) = (HashSet::new(), 1);
    let observe = async || {
        let stream = cluster.context().await?.get_stream(STREAM).await.ok()?;
        let unread = sequence..=stream.cached_info().state.last_sequence;
        let mut messages = iter(unread).map(|it| stream.get_raw_message(it)).buffered(32);
        while let Some(message) = messages.next().await {
            keys.extend(key_of(&message.ok()?.payload));
            sequence += 1;
        }
        let keys = keys.clone();
        Some(move |key: &str| keys.contains(key))
    };
    writer.advance(observe).await;
}

/// The sink is connected to the first leader that fails, and prefers that server afterwards.
async fn replicated_jetstream(fault: Fault) {
    let config = json!({"subjects": ["weft-events.changes"]});
    let (mut cluster, writer) = (NatsCluster::with_stream(STREAM, config).await, Writer::new());
    let first = cluster.leader().await;
    let candidate = Candidate::start(&format!("{}?stream={STREAM}", cluster.url(first))).await;
    let advance = async |cluster: &NatsCluster| advance_jetstream(cluster, &writer).await;
    let test = async {
        advance(&cluster).await;
        for _ in 0..2 {
            poll("the sink connects", async || cluster.has_client(first, "\"weft\"")).await;
            cluster.fail_over(cluster.leader().await, fault, advance).await;
        }
    };
    candidate.survive(&writer, test).await;
}

/// The stream that a sink creates has one replica, so deliveries wait for its server.
async fn default_jetstream(fault: Fault) {
    let (mut cluster, writer) = (NatsCluster::start(Some(STREAM)).await, Writer::new());
    let candidate = Candidate::start(&format!("{}?stream={STREAM}", cluster.url(0))).await;
    let advance = async |cluster: &NatsCluster| advance_jetstream(cluster, &writer).await;
    let test = async {
        advance(&cluster).await;
        let (index, before) = (cluster.leader().await, candidate.runner.status().failures);
        cluster.nodes.fail(index, fault);
        poll("the sink reports the outage", async || {
            let status = candidate.runner.status();
            status.failing && status.failures >= before + 3
        })
        .await;
        cluster.recover(advance).await;
    };
    candidate.survive(&writer, test).await;
}
