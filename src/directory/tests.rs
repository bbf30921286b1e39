//! Tests of metadata gossip over in-memory queues, with loss, large states and malformed messages.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::{Instant, sleep};

use super::metadata::{FACT_VALUE_BYTES_MAX, FACTS_MAX};
use super::*;

const DEADLINE: Duration = Duration::from_secs(30);
const FAST: Timing = Timing {
    gossip_interval: Duration::from_millis(50),
    restart_backoff: Duration::from_millis(20),
};

fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 1], 7000 + n as u16))
}

fn start(n: usize, facts: &[(&str, &str)]) -> Directory {
    let facts = facts.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
    let config = DirectoryConfig {
        node_id: format!("node-{n}"),
        boot: 1,
        addr: addr(n),
        cluster: "test".to_owned(),
        metadata: facts,
        wake: Arc::new(|| {}),
    };
    Directory::start_with_timing(config, FAST).unwrap()
}

/// An in-memory network, with one task per directory that forwards its sections and drops some.
struct Net {
    nodes: Vec<Arc<Directory>>,
    forwarders: Vec<JoinHandle<()>>,
}

impl Net {
    fn new(nodes: Vec<Directory>, loss_percent: u64) -> Self {
        let nodes: Vec<_> = nodes.into_iter().map(Arc::new).collect();
        for node in &nodes {
            let others = nodes.iter().filter(|other| other.addr != node.addr);
            others.for_each(|other| node.add_member(&other.node_id, other.addr));
        }
        let count = Arc::new(AtomicU64::new(0));
        let forwarders = (0..nodes.len())
            .map(|n| {
                let (nodes, count) = (nodes.clone(), Arc::clone(&count));
                tokio::spawn(async move {
                    while let Some((to, section)) = nodes[n].next_transmit().await {
                        // Hash the counter with an odd multiplier, so that every run has the same
                        // loss pattern.
                        let roll =
                            count.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9) >> 7;
                        let to = usize::from(to.port()) - 7000;
                        if roll % 100 >= loss_percent && to < nodes.len() {
                            nodes[to].handle(addr(n), &section);
                        }
                    }
                })
            })
            .collect();
        Self { nodes, forwarders }
    }

    async fn shutdown(self) {
        for node in &self.nodes {
            node.shutdown().await;
        }
        for forwarder in self.forwarders {
            forwarder.await.unwrap();
        }
    }
}

async fn wait_for(description: &str, mut condition: impl FnMut() -> bool) {
    let start_time = Instant::now();
    while !condition() {
        assert!(start_time.elapsed() < DEADLINE, "timed out after {DEADLINE:?}: {description}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn metadata_is_outdated_for_a_later_generation() {
    let net = Net::new(vec![start(0, &[]), start(1, &[("role", "b")])], 0);
    let node = &net.nodes[0];
    assert!(node.is_outdated("node-1", 1), "none has arrived");
    node.contact(addr(1));
    wait_for("metadata arrives", || node.metadata("node-1").contains_key("role")).await;
    assert_eq!([1, 2].map(|boot| node.is_outdated("node-1", boot)), [false, true]);
    assert!(!node.is_outdated("node-0", 2), "a peer's own metadata is current");
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn metadata_converges_despite_loss() {
    let nodes = (0..5).map(|n| start(n, &[("role", "web"), ("zone", &format!("z{n}"))])).collect();
    let net = Net::new(nodes, 20);
    for node in &net.nodes[1..] {
        node.contact(addr(0));
    }
    let converged = |key: &str, value: &dyn Fn(usize) -> String| {
        net.nodes.iter().all(|node| {
            (0..5).all(|n| node.metadata(&format!("node-{n}")).get(key) == Some(&value(n)))
        })
    };
    wait_for("initial metadata converges", || converged("zone", &|n| format!("z{n}"))).await;
    for node in &net.nodes {
        node.set("role", "cache").unwrap();
    }
    wait_for("updated metadata converges", || converged("role", &|_| "cache".to_owned())).await;
    let stats = net.nodes[0].stats();
    assert_eq!((stats.nodes, stats.restarts, stats.messages_malformed), (5, 0, 0));
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn metadata_larger_than_one_message_is_replicated() {
    let net = Net::new(vec![start(0, &[]), start(1, &[])], 1);
    let mut random = 1_u64;
    for n in 0..200 {
        // About 120 kB of incompressible values, which is more than one message holds.
        let value: String = (0..600)
            .map(|_| {
                random ^= random << 13;
                random ^= random >> 7;
                random ^= random << 17;
                char::from(b'!' + (random % 90) as u8)
            })
            .collect();
        net.nodes[0].set(&format!("fact-{n}"), &value).unwrap();
    }
    net.nodes[0].contact(addr(1));
    wait_for("all entries arrive", || net.nodes[1].metadata("node-0").len() == 200).await;
    assert_eq!(net.nodes[1].metadata("node-0"), net.nodes[0].metadata("node-0"));
    assert!(net.nodes[1].stats().sections_in > 100);
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn malformed_input_is_counted_and_ignored() {
    let net = Net::new(vec![start(0, &[("role", "a")]), start(1, &[("role", "b")])], 0);
    net.nodes[0].contact(addr(1));
    let known = || net.nodes[0].metadata("node-1").contains_key("role");
    wait_for("metadata arrives", known).await;

    let node = &net.nodes[0];
    node.handle(addr(9), &[]);
    node.handle(addr(9), &[0; SECTION_BYTES_MAX + 1]);
    node.handle(addr(9), &[1, 0, 0, 0, 9, 3, 1]);
    for junk in [&b"junk"[..], &ack(&[Op::Raw(vec![77; 40])]), &[0x53, 0xb0, 0, 0, 255, 255]] {
        for section in fragment::split(1, junk).unwrap() {
            node.handle(addr(9), &section);
        }
    }
    wait_for("malformed input is counted", || {
        let stats = node.stats();
        (stats.sections_malformed, stats.messages_malformed) == (3, 3)
    })
    .await;
    assert_eq!(node.stats().restarts, 0);
    net.nodes[1].set("role", "c").unwrap();
    wait_for("gossip continues", || node.metadata("node-1")["role"] == "c").await;
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn chitchat_restarts_after_a_panic() {
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
    static MUST_PANIC: AtomicBool = AtomicBool::new(false);
    let config = DirectoryConfig {
        node_id: "node-0".to_owned(),
        boot: 1,
        addr: addr(0),
        cluster: "test".to_owned(),
        metadata: vec![],
        // Chitchat's task calls this when it sends.
        wake: Arc::new(|| assert!(!MUST_PANIC.swap(false, SeqCst), "an injected panic")),
    };
    let net = Net::new(
        vec![Directory::start_with_timing(config, FAST).unwrap(), start(1, &[("role", "b")])],
        0,
    );
    net.nodes[0].contact(addr(1));
    let known = || net.nodes[0].metadata("node-1").contains_key("role");
    wait_for("metadata arrives", known).await;

    MUST_PANIC.store(true, SeqCst);
    wait_for("the restart is counted", || net.nodes[0].stats().restarts == 1).await;
    net.nodes[0].set("role", "again").unwrap();
    wait_for("gossip resumes in both directions", || {
        known() && net.nodes[1].metadata("node-0").get("role").is_some_and(|role| role == "again")
    })
    .await;
    assert_eq!(net.nodes[0].stats().restarts, 1);
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn messages_that_would_panic_do_not_reach_chitchat() {
    let net = Net::new(vec![start(0, &[("role", "a")]), start(1, &[])], 0);
    net.nodes[0].contact(addr(1));
    wait_for("metadata arrives", || net.nodes[1].metadata("node-0").contains_key("role")).await;
    let node = || Op::Node { name: "node-0", generation: 1, addr: addr(0) };
    let entry = |key, version| Op::KeyValue { key, value: "forged", version };
    let lower_max_version = Op::Raw([&[2][..], &800_u64.to_le_bytes()].concat());
    let forged = [
        // Chitchat slices a key after its first byte.
        ack(&[node(), entry("\u{e9}", 900)]),
        ack(&[node(), entry("role", u64::MAX)]),
        ack(&[node(), entry("role", 900), lower_max_version]),
    ];
    for section in forged.iter().flat_map(|message| fragment::split(1, message).unwrap()) {
        net.nodes[0].handle(addr(9), &section);
    }
    wait_for("all are counted", || net.nodes[0].stats().messages_malformed == 3).await;
    net.nodes[0].set("count", "1").unwrap();
    wait_for("gossip continues", || net.nodes[1].metadata("node-0").contains_key("count")).await;
    assert_eq!(net.nodes[1].metadata("node-0")["role"], "a");
    assert_eq!(net.nodes[0].stats().restarts, 0);
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn metadata_does_not_cross_clusters() {
    let other = DirectoryConfig {
        node_id: "node-1".to_owned(),
        boot: 1,
        addr: addr(1),
        cluster: "other".to_owned(),
        metadata: vec![],
        wake: Arc::new(|| {}),
    };
    let net = Net::new(
        vec![start(0, &[("role", "a")]), Directory::start_with_timing(other, FAST).unwrap()],
        0,
    );
    net.nodes[0].contact(addr(1));
    wait_for("a response arrives", || net.nodes[0].stats().messages_in > 2).await;
    assert!(net.nodes[1].metadata("node-0").is_empty());
    net.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn metadata_and_queue_limits_are_enforced() {
    let node = start(0, &[]);
    assert!(matches!(node.set("", "x"), Err(InvalidFact::Key { .. })));
    assert!(matches!(node.set("caf\u{e9}", "x"), Err(InvalidFact::Key { .. })));
    assert!(matches!(
        node.set("k", &"x".repeat(FACT_VALUE_BYTES_MAX + 1)),
        Err(InvalidFact::ValueTooLong { .. })
    ));
    for n in 0..FACTS_MAX {
        node.set(&format!("k{n}"), "x").unwrap();
    }
    assert!(matches!(node.set("one-more", "x"), Err(InvalidFact::TooMany { .. })));
    node.set("k0", "changed").unwrap();
    // The supervisor cannot run until this task yields, so the inbox fills up.
    for _ in 0..INBOX_SECTIONS_MAX + 10 {
        node.handle(addr(1), &[1, 0, 0, 0, 0, 1, 1]);
    }
    assert_eq!(node.stats().inbox_dropped, 10);
    for n in 0..CONTACTS_MAX + 5 {
        node.contact(SocketAddr::from(([10, 1, (n >> 8) as u8, n as u8], 1)));
    }
    assert_eq!(node.stats().contacts_refused, 5);
    assert_eq!(node.poll_transmit(), None);
    node.shutdown().await;
    // This terminates because all senders have been dropped.
    while node.next_transmit().await.is_some() {}
}

/// One operation of a delta, in chitchat's encoding.
enum Op<'a> {
    Node { name: &'a str, generation: u64, addr: SocketAddr },
    KeyValue { key: &'a str, value: &'a str, version: u64 },
    Raw(Vec<u8>),
}

/// Encodes a chitchat ACK with `ops` in one uncompressed block.
fn ack(ops: &[Op<'_>]) -> Vec<u8> {
    fn text(out: &mut Vec<u8>, text: &str) {
        out.extend_from_slice(&(text.len() as u16).to_le_bytes());
        out.extend_from_slice(text.as_bytes());
    }
    let mut block = Vec::new();
    for op in ops {
        match op {
            Op::Node { name, generation, addr } => {
                block.push(0);
                text(&mut block, name);
                block.extend_from_slice(&generation.to_le_bytes());
                let std::net::IpAddr::V4(ip) = addr.ip() else { unreachable!("tests use IPv4") };
                block.push(4);
                block.extend_from_slice(&ip.octets());
                block.extend_from_slice(&addr.port().to_le_bytes());
                block.extend_from_slice(&[0; 16]); // last GC version, from version
            }
            Op::KeyValue { key, value, version } => {
                block.push(1);
                text(&mut block, key);
                text(&mut block, value);
                block.extend_from_slice(&version.to_le_bytes());
                block.push(0);
            }
            Op::Raw(bytes) => block.extend_from_slice(bytes),
        }
    }
    let mut message = 45_139_u16.to_le_bytes().to_vec();
    message.extend_from_slice(&[0, 2, 2]);
    message.extend_from_slice(&(block.len() as u16).to_le_bytes());
    message.extend_from_slice(&block);
    message.push(0);
    message
}
