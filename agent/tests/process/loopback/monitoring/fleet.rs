//! Checks the rules and the dashboard against a real Prometheus that scrapes two regions.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use weft::{Cache, Gateway, Key, Mesh, Stage};

use super::prometheus::Prometheus;
use super::{TIMEOUT, TOKEN, alerts, dashboard, serve};
use crate::agents::Agent;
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

    /// Adds an agent with the services that only agents report: Redis, snapshots, a voter and a sink.
    fn add_agent(&mut self, dir: &TempDir) -> Agent {
        let seed = self.meshes[0].status();
        let mut spec = loopback_agent("agent")
            .with("--cluster", "shop")
            .with("--region", seed.region)
            .with("--seed", seed.addr)
            .with("--resp", "127.0.0.1:0")
            .with("--replicated-dir", dir.path().join("replicas").display())
            .env(
                [("WEFT_HTTP_TOKEN", TOKEN), ("WEFT_SEPARATE_REGIONS", "true")]
                    .map(|(name, value)| (name.to_owned(), value.to_owned())),
            );
        if cfg!(feature = "strong") {
            let strong = dir.path().join("strong");
            spec = spec.with("--voters", "agent").with("--strong-dir", strong.display());
        }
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn rules_and_dashboard_work_on_a_scraped_fleet() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut eu, us) = tokio::join!(Region::start("eu"), Region::start("us"));
    let agent = eu.add_agent(&dir);
    let prometheus = Prometheus::start(&[eu.targets.clone(), us.targets.clone()]);
    let [_in_eu, in_us] = link(&eu, &us).await;

    settle(async || alerts::unexported_selectors(&prometheus)).await;
    let gateway = eu.targets[0].to_string();
    let narrowed = [("job", "weft-eu"), ("instance", gateway.as_str()), ("namespace", "users")];
    for selection in [&[][..], &narrowed] {
        settle(async || {
            tokio::join!(eu.work(), us.work());
            dashboard::problems(&prometheus, selection)
        })
        .await;
    }
    settle(async || alerts::failing_rules(&prometheus)).await;

    // A healthy fleet raises no critical alert, and real faults raise theirs.
    let raised = |matchers: &str| prometheus.series(&format!("ALERTS{{{matchers}}}"));
    settle(async || raised(r#"severity="critical""#).iter().map(ToString::to_string).collect())
        .await;
    drop((in_us, agent.kill()));
    let expected = [
        r#"alertname="WeftRegionDisconnected", job="weft-eu", region="us""#,
        r#"alertname="WeftRegionLagging", job="weft-eu", region="us""#,
        r#"alertname="WeftTargetDown", job="weft-eu""#,
        r#"alertname="WeftMemberDown", job="weft-eu""#,
        r#"alertname="WeftDegraded", job="weft-eu""#,
    ];
    settle(async || {
        expected.into_iter().filter(|alert| raised(alert).is_empty()).map(str::to_owned).collect()
    })
    .await;
}
