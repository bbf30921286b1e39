//! `once_per_cluster` in a simulated mesh.

use std::sync::Mutex;

use weft_test_support::seeds::sweep;

use super::*;
use crate::runtime::Task;
use crate::sim::{PeerAt, Sim};
use crate::types::Raw;

const PEERS: usize = 5;
const HARD_TIMEOUT: Duration = Duration::from_secs(4);
/// More than half of the hard timeout, so that two loads do not fit in one.
const SLOW: Duration = Duration::from_millis(2_400);

type Fetch = Task<Result<String, FetchError>>;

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
            let (loads, runtime) = (Arc::clone(&loads), sim.mesh(peers[peer]).runtime().clone());
            let load = move |_: Load<String>| {
                loads.lock().unwrap().push(peer);
                let runtime = runtime.clone();
                async move {
                    runtime.sleep(time).await;
                    Ok::<_, Infallible>("x".repeat(bytes))
                }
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

    /// Runs `call` as a task of each peer.
    fn spawn_everywhere<F: Future<Output: Send + 'static> + Send + 'static>(
        &self,
        call: impl Fn(LoadingCache<String>) -> F,
    ) -> Vec<Task<F::Output>> {
        self.caches.iter().map(|cache| cache.loading.runtime.spawn(call(cache.clone()))).collect()
    }

    fn fetch_everywhere(&self) -> Vec<Fetch> {
        self.spawn_everywhere(async |cache| cache.fetch("ann").await)
    }

    fn finish<T>(&mut self, tasks: Vec<Task<T>>) -> Vec<T> {
        self.sim.block_on(join_all(tasks)).into_iter().map(Option::unwrap).collect()
    }

    fn assert_succeed(&mut self, fetches: Vec<Fetch>) {
        let errors: Vec<_> = self.finish(fetches).into_iter().flat_map(Result::err).collect();
        assert!(errors.is_empty(), "{errors:?} after loads on {:?}", self.loads());
    }
}

#[test]
fn once_per_cluster_waits_for_a_slow_loader() {
    for (seed, time, loss) in
        [(1, SLOW, 0.0), (2, SLOW, 0.05), (3, HARD_TIMEOUT - SECOND / 200, 0.0)]
    {
        let mut cluster = Cluster::new(seed, time, 1);
        cluster.sim.links_mut().loss = loss;
        cluster.assert_succeed(cluster.fetch_everywhere());
        assert_eq!(cluster.loads().len(), 1, "seed {seed}");
    }
}

#[test]
fn once_per_cluster_finishes_slow_refreshes_and_multi_key_fetches() {
    let mut cluster = Cluster::new(1, SLOW, 1);
    let many = cluster.spawn_everywhere(async |cache| cache.fetch_many(["ann", "bob"]).await);
    assert!(cluster.finish(many).iter().flatten().all(Result::is_ok));
    assert_eq!(cluster.loads().len(), 2);
    cluster.assert_succeed(cluster.spawn_everywhere(async |cache| cache.refresh("ann").await));
}

#[test]
fn once_per_cluster_takes_over_from_a_loader_that_dies_late() {
    for seed in sweep(1..4) {
        let mut cluster = Cluster::new(seed, SLOW, 1);
        let mut fetches = cluster.fetch_everywhere();
        cluster.sim.run_for(SLOW - SECOND / 2);
        let loader = cluster.loads()[0];
        cluster.sim.crash(cluster.peers[loader]);
        fetches.remove(loader);
        cluster.assert_succeed(fetches);
        assert_eq!(cluster.loads().len(), 2, "seed {seed}");
    }
}

#[test]
fn once_per_cluster_takes_over_from_a_live_peer_whose_runtime_is_stalled() {
    let mut cluster = Cluster::new(1, SLOW, 1);
    cluster.assert_succeed(cluster.fetch_everywhere());
    let stalled = cluster.loads()[0];
    // Its event loop still accepts requests, but no task reads them.
    let _requests = cluster.caches[stalled].listen_for_loads();
    cluster.caches.iter().for_each(|cache| cache.invalidate("ann").try_now().unwrap());
    cluster.sim.run_for(SECOND);
    let _idle = cluster.caches.remove(stalled);
    cluster.assert_succeed(cluster.fetch_everywhere());
    assert_eq!(cluster.loads().len(), 2);
}

#[test]
fn once_per_cluster_loads_locally_if_a_slow_value_is_too_large_to_share() {
    let mut cluster = Cluster::new(1, SLOW, 2 << 20);
    cluster.assert_succeed(cluster.fetch_everywhere());
    assert_eq!(cluster.loads().len(), PEERS);
}

#[test]
fn once_per_cluster_fails_everywhere_when_the_single_load_times_out() {
    let mut cluster = Cluster::new(1, 2 * TIMEOUT, 1);
    let start = cluster.sim.now();
    for fetched in cluster.finish(cluster.fetch_everywhere()) {
        assert!(matches!(fetched, Err(FetchError::TimedOut(HARD_TIMEOUT))), "{fetched:?}");
    }
    assert!(cluster.sim.now() - start < HARD_TIMEOUT + SECOND / 2);
    assert_eq!(cluster.loads().len(), 1);
}
