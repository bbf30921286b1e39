//! `once_per_cluster` in a simulated mesh.

use std::sync::Mutex;

use weft_test_support::seeds::sweep;

use super::*;
use crate::runtime::Task;
use crate::sim::{PeerAt, Sim, StartOptions};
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
        Self::with(seed, time, bytes, Default::default())
    }

    fn with(
        seed: u64,
        time: Duration,
        bytes: usize,
        (options, max_staleness): (EntryOptions, Option<Duration>),
    ) -> Self {
        let mut sim = Sim::new(seed);
        let peers: Vec<_> = (0..PEERS).map(|peer| sim.start(&peer.to_string())).collect();
        sim.run_until("membership converges", TIMEOUT, Sim::agree);
        sim.run_for(2 * SECOND);
        let loads = Arc::<Mutex<Vec<usize>>>::default();
        let cache = |peer: usize| {
            let (loads, runtime) = (Arc::clone(&loads), sim.mesh(peers[peer]).runtime().clone());
            let options = options.clone();
            let load = move |_: Load<String>| {
                loads.lock().unwrap().push(peer);
                let (runtime, options) = (runtime.clone(), options.clone());
                async move {
                    runtime.sleep(time).await;
                    Ok::<_, Infallible>(Answer::with_options("x".repeat(bytes), options))
                }
            };
            let builder = sim.cache_builder(peers[peer], "users");
            let builder = max_staleness.into_iter().fold(builder, CacheBuilder::max_staleness);
            let builder = builder.loader(load);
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

#[test]
fn once_per_cluster_moves_on_when_the_loader_leaves() {
    let time = Duration::from_millis(30);
    let mut cluster = Cluster::new(1, time, 1);
    let mut fetches = Vec::new();
    for step in 0..300_u32 {
        if step == 50 {
            cluster.sim.leave(cluster.peers[1]);
        }
        let (cache, runtime) = (cluster.caches[0].clone(), &cluster.caches[0].loading.runtime);
        fetches.push(runtime.spawn(timed_fetch(cache, step.to_string())));
        cluster.sim.run_for(time / 15);
    }
    let longest = cluster.finish(fetches).into_iter().max().unwrap();
    assert!(longest < 3 * time, "{longest:?}");
}

#[test]
fn once_per_cluster_moves_on_when_the_loader_restarts_under_another_name() {
    let mut cluster = Cluster::new(1, Duration::from_millis(30), 1);
    let host = Some(cluster.sim.host(cluster.peers[1]));
    cluster.sim.crash(cluster.peers[1]);
    cluster.sim.start_with(StartOptions { host, ..StartOptions::new("new") });
    let mut fetches = Vec::new();
    for step in 0..100_u32 {
        let (cache, runtime) = (cluster.caches[0].clone(), &cluster.caches[0].loading.runtime);
        fetches.push(runtime.spawn(timed_fetch(cache, step.to_string())));
        cluster.sim.run_for(Duration::from_millis(5));
    }
    let longest = cluster.finish(fetches).into_iter().max().unwrap();
    assert!(longest < SECOND / 2, "{longest:?}");
}

#[test]
fn once_per_cluster_callers_wait_for_two_loads_of_a_busy_tag() {
    // At six steps per load, an invalidation falls between the start of each load and the arrival
    // of the next request.
    let cases = [(6.3, 20), (6.0, 40)].map(|it| [(it, None), (it, Some(5 * SECOND))]);
    for ((steps_per_load, loads_max), bound) in cases.into_iter().flatten() {
        let time = Duration::from_millis(100);
        let mut cluster = Cluster::with(1, time, 1, (EntryOptions::new().tag("team"), bound));
        let mut fetches = Vec::new();
        for step in 0..100 {
            if step % 3 == 0 {
                cluster.caches[0].invalidate_tag("team").try_now().unwrap();
            }
            fetches.extend(cluster.spawn_everywhere(|cache| timed_fetch(cache, "ann".into())));
            cluster.sim.run_for(time.div_f64(steps_per_load));
        }
        let longest = cluster.finish(fetches).into_iter().max().unwrap();
        let loads = cluster.loads().len();
        let case = format!("{steps_per_load}, {bound:?}: {longest:?}, {loads} loads");
        assert!(longest < time * 21 / 10 && loads <= loads_max, "{case}");
    }
}

#[test]
fn once_per_cluster_callers_wait_for_two_loads_of_an_inactive_lease() {
    let time = Duration::from_millis(100);
    let mut cluster = Cluster::with(1, time, 1, (EntryOptions::new().lease("inactive"), None));
    let mut fetches = Vec::new();
    for _ in 0..50 {
        fetches.extend(cluster.spawn_everywhere(|cache| timed_fetch(cache, "ann".into())));
        cluster.sim.run_for(time / 7);
    }
    let longest = cluster.finish(fetches).into_iter().max().unwrap();
    assert!(longest < time * 21 / 10, "{longest:?}");
}

async fn timed_fetch(cache: LoadingCache<String>, key: String) -> Duration {
    let start = cache.loading.runtime.now();
    cache.fetch(key).await.unwrap();
    cache.loading.runtime.since(start)
}
