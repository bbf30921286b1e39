//! `once_per_cluster` in a simulated mesh, whose clock advances together with tokio's paused one.

use std::sync::Mutex;

use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::*;
use crate::sim::{PeerAt, Sim};
use crate::types::Raw;

const PEERS: usize = 5;
const HARD_TIMEOUT: Duration = Duration::from_secs(4);
/// More than half of the hard timeout, so that two loads do not fit in one.
const SLOW: Duration = Duration::from_millis(2_400);
const STEP: Duration = Duration::from_millis(5);

type Fetch = JoinHandle<Result<String, FetchError>>;

struct Cluster {
    sim: Sim,
    peers: Vec<PeerAt>,
    caches: Vec<LoadingCache<String>>,
    /// The peer of each load that has started.
    loads: Arc<Mutex<Vec<usize>>>,
}

impl Cluster {
    /// Starts peers whose loads take `time` and return a value of `bytes` bytes.
    fn new(seed: u64, time: Duration, bytes: usize) -> Self {
        let mut sim = Sim::new(seed);
        let peers: Vec<_> = (0..PEERS).map(|peer| sim.start(&peer.to_string())).collect();
        sim.run_until("membership converges", TIMEOUT, Sim::agree);
        sim.run_for(2 * SECOND);
        let loads = Arc::<Mutex<Vec<usize>>>::default();
        let cache = |peer: usize| {
            let loads = Arc::clone(&loads);
            let load = move |_: Load<String>| {
                loads.lock().unwrap().push(peer);
                sleep(time).map(move |()| Ok::<_, Infallible>("x".repeat(bytes)))
            };
            let builder = sim.cache_builder(peers[peer], "users").loader(load);
            builder.hard_timeout(HARD_TIMEOUT).once_per_cluster(Raw).build().unwrap()
        };
        let caches = (0..PEERS).map(cache).collect();
        Self { sim, peers, caches, loads }
    }

    fn loads(&self) -> Vec<usize> {
        self.loads.lock().unwrap().clone()
    }

    fn fetch(&self, peer: usize) -> Fetch {
        let cache = self.caches[peer].clone();
        tokio::spawn(async move { cache.fetch("ann").await })
    }

    fn fetch_everywhere(&self) -> Vec<Fetch> {
        (0..PEERS).map(|peer| self.fetch(peer)).collect()
    }

    async fn run_until(&mut self, done: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !done(self) {
            assert!(Instant::now() < deadline, "timed out");
            sleep(STEP).await;
            self.peers.iter().for_each(|&peer| self.sim.wake(peer));
            self.sim.run_for(STEP);
        }
    }

    async fn finish<T>(&mut self, tasks: Vec<JoinHandle<T>>) -> Vec<T> {
        self.run_until(|_| tasks.iter().all(JoinHandle::is_finished)).await;
        join_all(tasks).await.into_iter().map(Result::unwrap).collect()
    }

    async fn assert_succeed(&mut self, fetches: Vec<Fetch>) {
        let errors: Vec<_> = self.finish(fetches).await.into_iter().flat_map(Result::err).collect();
        assert!(errors.is_empty(), "{errors:?} after loads on {:?}", self.loads());
    }
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_waits_for_a_slow_loader() {
    for (seed, time, loss) in [(1, SLOW, 0.0), (2, SLOW, 0.05), (3, HARD_TIMEOUT - STEP, 0.0)] {
        let mut cluster = Cluster::new(seed, time, 1);
        cluster.sim.links_mut().loss = loss;
        cluster.assert_succeed(cluster.fetch_everywhere()).await;
        assert_eq!(cluster.loads().len(), 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_finishes_slow_refreshes_and_multi_key_fetches() {
    let mut cluster = Cluster::new(1, SLOW, 1);
    let many = |cache: LoadingCache<_>| async move { cache.fetch_many(["ann", "bob"]).await };
    let many = cluster.caches.iter().cloned().map(many).map(tokio::spawn).collect();
    assert!(cluster.finish(many).await.iter().flatten().all(Result::is_ok));
    assert_eq!(cluster.loads().len(), 2);
    let refresh = |cache: LoadingCache<_>| async move { cache.refresh("ann").await };
    let refreshes = cluster.caches.iter().cloned().map(refresh).map(tokio::spawn).collect();
    cluster.assert_succeed(refreshes).await;
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_takes_over_from_a_loader_that_dies_late() {
    for seed in 1..4 {
        let mut cluster = Cluster::new(seed, SLOW, 1);
        let mut fetches = cluster.fetch_everywhere();
        let late = Instant::now() + SLOW - SECOND / 2;
        cluster.run_until(|_| Instant::now() >= late).await;
        let loader = cluster.loads()[0];
        cluster.sim.crash(cluster.peers[loader]);
        fetches.remove(loader);
        cluster.assert_succeed(fetches).await;
        assert_eq!(cluster.loads().len(), 2, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_takes_over_from_a_live_peer_whose_runtime_is_stalled() {
    let mut cluster = Cluster::new(1, SLOW, 1);
    cluster.assert_succeed(cluster.fetch_everywhere()).await;
    let stalled = cluster.loads()[0];
    // Its event loop still accepts requests, but no task reads them.
    let _requests = cluster.caches[stalled].listen_for_loads();
    cluster.caches.iter().for_each(|cache| cache.invalidate("ann").try_now().unwrap());
    let delivered = Instant::now() + SECOND;
    cluster.run_until(|_| Instant::now() >= delivered).await;
    let others = (0..PEERS).filter(|&peer| peer != stalled);
    cluster.assert_succeed(others.map(|peer| cluster.fetch(peer)).collect()).await;
    assert_eq!(cluster.loads().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_loads_locally_if_a_slow_value_is_too_large_to_share() {
    let mut cluster = Cluster::new(1, SLOW, 2 << 20);
    cluster.assert_succeed(cluster.fetch_everywhere()).await;
    assert_eq!(cluster.loads().len(), PEERS);
}

#[tokio::test(start_paused = true)]
async fn once_per_cluster_fails_everywhere_when_the_single_load_times_out() {
    let mut cluster = Cluster::new(1, 2 * TIMEOUT, 1);
    let start = Instant::now();
    for fetched in cluster.finish(cluster.fetch_everywhere()).await {
        assert!(matches!(fetched, Err(FetchError::TimedOut(HARD_TIMEOUT))), "{fetched:?}");
    }
    assert!(start.elapsed() < HARD_TIMEOUT + SECOND / 2);
    assert_eq!(cluster.loads().len(), 1);
}
