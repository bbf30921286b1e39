//! The directory's traffic and tables after many short-lived peers, in tokio's virtual time.

use super::*;

const STEP: Duration = Duration::from_millis(10);
const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
struct Fleet {
    nodes: Vec<Directory>,
    started: u16,
}

/// Bytes sent to running peers, and to addresses without one.
#[derive(Debug, Default)]
struct Traffic {
    delivered: usize,
    undeliverable: usize,
}

impl Fleet {
    fn join(&mut self, name: &str) {
        self.started += 1;
        let config = DirectoryConfig {
            node_id: name.to_owned(),
            boot: self.started.into(),
            addr: SocketAddr::from(([10, 0, 0, 1], self.started)),
            cluster: "test".to_owned(),
            metadata: vec![("role".to_owned(), name.to_owned())],
            wake: Arc::new(|| {}),
        };
        let joiner = Directory::start(config).unwrap();
        for (node, other) in self.nodes.iter().flat_map(|node| [(node, &joiner), (&joiner, node)]) {
            node.add_member(&other.node_id, other.addr);
            node.contact(other.addr);
        }
        self.nodes.push(joiner);
    }

    async fn run(&self, duration: Duration) -> Traffic {
        let mut traffic = Traffic::default();
        for _ in 0..duration.as_millis() / STEP.as_millis() {
            tokio::time::sleep(STEP).await;
            for node in &self.nodes {
                while let Some((to, section)) = node.poll_transmit() {
                    if let Some(receiver) = self.nodes.iter().find(|other| other.addr == to) {
                        traffic.delivered += section.len();
                        receiver.handle(node.addr, &section);
                    } else {
                        traffic.undeliverable += section.len();
                    }
                }
            }
        }
        traffic
    }

    /// Returns two peers that have seen `pods` others, which shared `names` names.
    async fn aged(pods: usize, names: usize, reports_departures: bool) -> Self {
        let mut fleet = Self::default();
        fleet.join("a");
        fleet.join("b");
        fleet.run(MINUTE).await;
        for name in (0..pods).map(|pod| format!("pod-{}", pod % names)) {
            fleet.join(&name);
            fleet.run(4 * STEP).await;
            fleet.nodes.pop();
            for node in fleet.nodes.iter().filter(|_| reports_departures) {
                node.remove_member(&name);
                assert!(node.shared.snapshot.load().states < 150);
                assert!(["a", "b"].iter().all(|name| node.metadata(name).contains_key("role")));
            }
        }
        fleet.run(30 * STEP).await;
        fleet
    }

    /// Returns the traffic of the minute after a join, in which a peer also changes its metadata.
    async fn join_traffic(&mut self) -> Traffic {
        self.join("joiner");
        self.nodes[0].set("role", "changed").unwrap();
        self.run(MINUTE).await
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
async fn departed_peers_are_neither_contacted_nor_passed_on() {
    let fresh = Fleet::aged(0, 1, true).await.join_traffic().await;
    for (pods, names) in [(5_000, 5_000), (300, 1)] {
        let mut fleet = Fleet::aged(pods, names, true).await;
        let aged = fleet.join_traffic().await;
        println!("fresh: {fresh:?}; after {pods} peers: {aged:?}");
        // Chitchat cannot be seeded. Each peer begins two or three exchanges per round.
        assert!(aged.undeliverable == 0 && aged.delivered < fresh.delivered * 2);
        assert_eq!(fleet.nodes[2].stats().nodes, 3);
        for node in &fleet.nodes {
            assert_eq!(node.metadata("a")["role"], "changed");
            assert_eq!(node.metadata("joiner")["role"], "joiner");
            assert_eq!(node.stats().restarts, 0);
        }
    }
}

/// Peers that are not told of departures behave like released ones.
#[tokio::test(start_paused = true)]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
async fn joiner_ignores_departed_peers_that_others_still_gossip() {
    let mut fleet = Fleet::aged(150, 150, false).await;
    let traffic = fleet.join_traffic().await;
    println!("{traffic:?}");
    assert!(traffic.undeliverable > 200_000);
    assert_eq!(fleet.nodes[2].stats().nodes, 3);
    assert_eq!(fleet.nodes[2].metadata("a")["role"], "changed");
}
