//! Checks the rules and the dashboard against a real Prometheus that scrapes two regions.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use serde_json::json;
use tempfile::TempDir;
use weft::{Cache, Gateway, Key, Mesh, Stage};

use super::prometheus::Prometheus;
use super::{TIMEOUT, TOKEN, alerts, dashboard, serve};
use crate::agents::{Agent, AgentSpec};
use crate::loopback::resp::{connect, run, wait_for_leader};
use crate::loopback::{eventually, peer, start, wait_for_membership};
use crate::support::loopback_agent;

/// Keeps repeated queries from starving the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A region of two embedded peers, of which the first is the gateway.
struct Region {
    meshes: Vec<Mesh>,
    caches: Vec<Cache<u64>>,
    targets: Vec<SocketAddr>,
}

impl Region {
    async fn start(name: &str) -> Self {
        let mut region = Self { meshes: Vec::new(), caches: Vec::new(), targets: Vec::new() };
        for number in 0..2 {
            let mut builder = peer("shop", &format!("{name}-{number}")).region(name);
            if let Some(first) = region.meshes.first() {
                builder = builder.seed(first.status().addr.to_string());
            }
            let mesh = start(builder.separate_regions()).await;
            region.caches.extend(["users", "pages"].map(|name| mesh.cache(name).expect("a cache")));
            region.targets.push(serve(&mesh).await);
            region.meshes.push(mesh);
        }
        wait_for_membership(&region.meshes).await;
        region
    }

    /// Returns the spec of one of three agents, which are voters if the build has strong mode.
    fn voter(&self, name: &str, dir: &TempDir) -> AgentSpec {
        let seed = self.meshes[0].status();
        let spec = loopback_agent(name)
            .with("--cluster", "shop")
            .with("--region", seed.region)
            .with("--seed", seed.addr)
            .env(
                [("WEFT_HTTP_TOKEN", TOKEN), ("WEFT_SEPARATE_REGIONS", "true")]
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            );
        if !cfg!(feature = "strong") {
            return spec;
        }
        spec.with("--voters", "a,b,c").with("--strong-dir", dir.path().join(name).display())
    }

    /// Adds an agent with the services that only agents report: Redis, snapshots, a voter and a sink.
    fn add_agent(&mut self, dir: &TempDir) -> Agent {
        let mut spec = self
            .voter("a", dir)
            .with("--resp", "127.0.0.1:0")
            .with("--resp-maxmemory", "1MB")
            .with("--replicated", "carts")
            .with("--replicated-limit", "2MB")
            .with("--replicated-dir", dir.path().join("replicas").display());
        if cfg!(feature = "brokers") {
            // Its namespace is unused, so the sink never connects.
            let (file, target) =
                (dir.path().join("weft.toml"), weft_test_support::ports::reserve());
            let sink = format!("[[sink]]\nname = 's'\nnamespace = 's'\nurl = 'redis://{target}'");
            std::fs::write(&file, sink).expect("write the file");
            spec = spec.with("--config", file.display());
        }
        let agent = Agent::start(spec);
        self.targets.push(agent.http());
        agent
    }

    /// Causes a miss, a load, a hit and an invalidation in each cache, and waits for the other
    /// region.
    async fn work(&self) {
        for cache in &self.caches {
            cache.get_or_load("key", async || Ok::<_, std::io::Error>(1)).await.expect("load");
            let _ = cache.get("key");
            cache.invalidate("key").await.expect("published");
        }
        let regions = self.meshes[0].regions().await.expect("open regions");
        regions.wait(Stage::Imported).timeout(TIMEOUT).await.expect("imported in time");
    }
}

async fn link(eu: &Region, us: &Region) -> [Gateway; 2] {
    let builder = |region: &Region, other: &str| {
        Gateway::builder(&region.meshes[0]).carry(["users"]).link(other, Key::from_bytes([7; 32]))
    };
    let listener = builder(eu, "us").listen(SocketAddr::from(([127, 0, 0, 1], 0)));
    let listener = listener.start().await.expect("start the gateway");
    let dialer = builder(us, "eu").dial("eu", listener.addr().expect("an address").to_string());
    let gateways = [listener, dialer.start().await.expect("start the gateway")];
    eventually("both gateways know their lag", || {
        gateways.iter().all(|gateway| gateway.status().regions[0].age.is_some())
    })
    .await;
    gateways
}

/// Waits until `problems` returns none. Reports the last ones on timeout.
async fn settle(mut problems: impl AsyncFnMut() -> Vec<String>) {
    let start = Instant::now();
    loop {
        let problems = problems().await;
        if problems.is_empty() {
            return;
        }
        assert!(start.elapsed() < TIMEOUT * 2, "{problems:#?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until an alert is pending or firing for each list of label matchers.
async fn expect_alerts(prometheus: &Prometheus, expected: &[&str]) {
    settle(async || {
        let queries = expected.iter().map(|it| format!(r#"ALERTS{{job="weft-eu", {it}}}"#));
        queries.filter(|query| prometheus.series(query).is_empty()).collect()
    })
    .await;
}

async fn expect_no_alert(prometheus: &Prometheus, matchers: &str) {
    let query = format!("ALERTS{{{matchers}}}");
    settle(async || prometheus.series(&query).iter().map(ToString::to_string).collect()).await;
}

async fn expect_panel(prometheus: &Prometheus, title: &str, expected: &[f64]) {
    settle(async || {
        let shown = dashboard::values(prometheus, title);
        Vec::from_iter((shown != expected).then(|| format!("{title}: {shown:?}, not {expected:?}")))
    })
    .await;
}

/// Fills the Redis server and the replica of `agent`, and compares the panels with what was written.
async fn fill(agent: &Agent, prometheus: &Prometheus) {
    let mut client = connect(agent);
    run::<()>(&mut client, "SET small x");
    run::<()>(&mut client, "HSET hash a 1 b 2");
    run::<()>(&mut client, "SETRANGE large 1100000 x");
    let info: redis::InfoDict = run(&mut client, "INFO");
    let used: f64 = info.get("used_memory").expect("a field of INFO");
    let is_stored = |key: &u32| {
        let value = "x".repeat(100_000);
        let body = json!({"namespace": "carts", "key": key.to_string(), "value": value});
        agent.request("POST", "/v1/values/set", &body.to_string()).is_ok()
    };
    assert_eq!((0..20).take_while(is_stored).count(), 19);
    expect_panel(prometheus, "Redis memory", &[used, 1e6]).await;
    expect_panel(prometheus, "Redis keys", &[3.0]).await;
    expect_panel(prometheus, "Redis clients", &[1.0]).await;
    expect_panel(prometheus, "Replica entries", &[19.0]).await;
    let expected = [
        r#"alertname="WeftRedisFull""#,
        r#"alertname="WeftRedisNearlyFull""#,
        r#"alertname="WeftReplicaFull""#,
        r#"alertname="WeftReplicaNearlyFull", namespace="carts""#,
        r#"alertname="WeftCriticalFinding", code="redis_full""#,
    ];
    expect_alerts(prometheus, &expected).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn rules_and_dashboard_work_on_a_scraped_fleet() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut eu, us) = tokio::join!(Region::start("eu"), Region::start("us"));
    let agent = eu.add_agent(&dir);
    let [_second, third] = ["b", "c"].map(|name| Agent::start(eu.voter(name, &dir)));
    let prometheus = Prometheus::start(&[eu.targets.clone(), us.targets.clone()]);
    let [_in_eu, in_us] = link(&eu, &us).await;
    wait_for_leader(std::slice::from_ref(&agent));
    #[cfg(feature = "strong")]
    let stock = {
        crate::loopback::strong::wait_until_healthy(&agent);
        eu.meshes[0].strong::<u64>("stock", weft::Raw).timeout(TIMEOUT).build().expect("a name")
    };

    // A healthy fleet raises no critical alert, and real faults raise theirs.
    expect_panel(&prometheus, "Running peers", &[5.0]).await;
    settle(async || alerts::failing_rules(&prometheus)).await;
    expect_no_alert(&prometheus, r#"severity="critical""#).await;
    fill(&agent, &prometheus).await;

    let [gateway, server] = [eu.targets[0], agent.http()].map(|addr| addr.to_string());
    let narrowed = [
        ("job", "weft-eu"),
        ("instance", gateway.as_str()),
        ("instance", server.as_str()),
        ("namespace", "users"),
    ];
    for selection in [&[][..], &narrowed] {
        settle(async || {
            tokio::join!(eu.work(), us.work());
            // One command, so that every scrape has three hits for each miss.
            run::<()>(&mut connect(&agent), "MGET small small small absent");
            #[cfg(feature = "strong")]
            stock.put("key", &1).await.expect("a strong write");
            dashboard::problems(&prometheus, selection)
        })
        .await;
    }
    let ratios = dashboard::values(&prometheus, "Redis hit ratio");
    assert!(ratios.len() == 1 && (ratios[0] - 0.75).abs() < 1e-9, "{ratios:?}");

    drop(third.kill());
    if cfg!(feature = "strong") {
        expect_panel(&prometheus, "Strong keys and locks", &[1.0, 0.0]).await;
        expect_alerts(&prometheus, &[r#"alertname="WeftStrongVoterMissing""#]).await;
    }
    // A finding has a series only during its fault, so this check follows the faults.
    settle(async || alerts::unexported_selectors(&prometheus)).await;
    settle(async || alerts::failing_rules(&prometheus)).await;
    run::<()>(&mut connect(&agent), "DEL large");
    expect_no_alert(&prometheus, r#"alertname=~"WeftRedis.*Full""#).await;

    drop((in_us, agent.kill()));
    let expected = [
        r#"alertname="WeftRegionDisconnected", region="us""#,
        r#"alertname="WeftRegionLagging", region="us""#,
        r#"alertname="WeftTargetDown""#,
        r#"alertname="WeftMemberDown""#,
        r#"alertname="WeftDegraded""#,
    ];
    expect_alerts(&prometheus, &expected).await;
}
