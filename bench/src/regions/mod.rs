//! `weft-bench regions`: catch-up, failover and replication between two regions.
//!
//! Measures how fast a region catches up after a pause, the effect on its own write latency, the
//! outage after a gateway is killed, and the rate at which replicated values are copied. Each
//! region has two gateways and two other peers. They are threads of this process on loopback,
//! except that gateways to be killed are separate processes.

pub(crate) mod failover;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Parser;
use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};
use weft::{Gateway, Key, Mesh, Raw, Replicated, Stage};

use self::failover::{Outages, Victim};
use crate::Output;
use crate::summary::{self, Summary};
use crate::target::Target;

/// Options of the regions benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Number of records to catch up on, and of replicated values to copy.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1_000..))]
    entries: u64,
    /// Number of failover trials for each gateway role.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    takeovers: u32,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const PEERS: usize = 4;
const GATEWAYS: usize = 2;
/// Background writes in the lagging region per tick. The last write of each burst awaits an
/// acknowledgement.
const WRITE_BURST: u64 = 50;
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const WRITE_DURATION: Duration = Duration::from_secs(5);
/// Time for a standby gateway to learn everything that the active one knows.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const HORIZON_SAMPLE_TIME: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(120);
const LIMIT_BYTES: usize = 8 << 30;
/// Maximum time without forwarding after a region's active gateway is killed.
const OUTAGE_MS_MAX: f64 = 2_000.0;

#[derive(Debug, Serialize)]
struct Results {
    entries: u64,
    /// Records per second that a region imported after its link was resumed.
    caught_up_per_second: f64,
    /// p99 latency of acknowledged writes within that region, before and during the catch-up.
    write_p99_us: f64,
    catching_up_write_p99_us: f64,
    /// p99 lag of a peer's horizon for the other region.
    horizon_p99_ms: f64,
    /// The longest time without a record from the other region after a gateway was killed, by role.
    importing_killed: Outages,
    serving_killed: Outages,
    hub_killed: Outages,
    /// 100-byte values per second copied into an empty region.
    copied_per_second: f64,
}

impl Summary for Results {
    fn title(&self) -> String {
        format!("{} records and values, two regions of {PEERS} peers", self.entries)
    }

    fn rows(&self) -> Vec<(&'static str, f64, &'static str)> {
        let Self { importing_killed: importing, serving_killed: serving, hub_killed: hub, .. } =
            self;
        vec![
            ("catch-up rate after a pause", self.caught_up_per_second, "/s"),
            ("acknowledged write p99", self.write_p99_us, "us"),
            ("acknowledged write p99 during catch-up", self.catching_up_write_p99_us, "us"),
            ("remote region's horizon lag p99", self.horizon_p99_ms, "ms"),
            ("importing gateway killed: median outage", importing.median_ms, "ms"),
            ("  longest outage", importing.worst_ms, "ms"),
            ("exporting gateway killed: median outage", serving.median_ms, "ms"),
            ("  longest outage", serving.worst_ms, "ms"),
            ("hub killed: median outage", hub.median_ms, "ms"),
            ("  longest outage", hub.worst_ms, "ms"),
            (
                "failovers that caused a flush",
                f64::from(importing.flushes + serving.flushes + hub.flushes),
                "",
            ),
            ("values copied into a region", self.copied_per_second, "/s"),
        ]
    }

    fn targets(&self) -> Vec<Target> {
        let roles = [("importing", &self.importing_killed), ("exporting", &self.serving_killed)];
        let targets = roles.into_iter().flat_map(|(role, outages)| {
            let what = |what| format!("{role} gateway killed: {what}");
            [
                Target::at_most(what("longest outage, ms"), OUTAGE_MS_MAX, outages.worst_ms),
                Target::at_most(what("flushes"), 0.0, outages.flushes.into()),
            ]
        });
        targets.collect()
    }
}

fn link_key() -> Key {
    Key::from_bytes([7; 32])
}

async fn join(region: &str, number: usize, seed: Option<SocketAddr>) -> anyhow::Result<Mesh> {
    let builder = Mesh::builder("bench-regions").name(format!("{region}-{number}"));
    let builder = builder.region(region).separate_regions().bind(ANY_PORT);
    Ok(builder.seeds(seed.map(|seed| seed.to_string())).start().await?)
}

struct Region {
    name: &'static str,
    meshes: Vec<Mesh>,
    gateways: Vec<Gateway>,
}

impl Region {
    async fn start(name: &'static str) -> anyhow::Result<Self> {
        let mut meshes: Vec<Mesh> = Vec::new();
        for number in 0..PEERS {
            let seed = meshes.first().map(|first| first.status().addr);
            meshes.push(join(name, number, seed).await?);
        }
        for mesh in &meshes {
            mesh.wait_for(|status| status.members_alive == PEERS)
                .await
                .context("the mesh shut down before all peers joined")?;
        }
        Ok(Self { name, meshes, gateways: Vec::new() })
    }

    /// Starts a gateway on peer `index` that listens and dials the gateways of `other`.
    async fn add_gateway(&mut self, index: usize, other: &Self) -> anyhow::Result<()> {
        let gateway = Gateway::builder(&self.meshes[index]).carry(["users", "carts"]);
        let gateway = gateway.link(other.name, link_key());
        let addrs = other.gateways.iter().filter_map(Gateway::addr);
        let gateway =
            addrs.fold(gateway, |builder, addr| builder.dial(other.name, addr.to_string()));
        self.gateways.push(gateway.listen(ANY_PORT).start().await?);
        Ok(())
    }

    /// Returns a peer that is not a gateway.
    fn peer(&self) -> &Mesh {
        &self.meshes[PEERS - 1]
    }

    fn is_importing(&self) -> bool {
        self.gateways.iter().flat_map(|gateway| gateway.status().regions).any(|link| link.imports)
    }
}

/// Invalidates 10,000 keys per second until `done`, and waits for one peer to acknowledge the last
/// key of each burst. Returns the p99 latency of those writes in microseconds.
async fn write_p99<T>(mesh: &Mesh, done: impl Future<Output = T>) -> anyhow::Result<(f64, T)> {
    let mut done = pin!(done);
    let (mut latencies, mut ticks, mut number) =
        (Histogram::<u64>::new(3)?, interval(WRITE_INTERVAL), 0);
    let users = mesh.cache::<u64>("own")?;
    loop {
        tokio::select! {
            biased;
            done = &mut done => return Ok((latencies.value_at_quantile(0.99) as f64, done)),
            _ = ticks.tick() => {}
        }
        for _ in 1..WRITE_BURST {
            number += 1;
            users.invalidate(u64::to_be_bytes(number)).await?;
        }
        let start = Instant::now();
        users.invalidate(b"acked").acked(1).await?;
        latencies.record(u64::try_from(start.elapsed().as_micros())?)?;
    }
}

async fn wait_until_imported(from: &Region, to: &Region) -> anyhow::Result<()> {
    let regions = from.peer().regions().await?;
    regions.wait(Stage::Imported).in_regions([to.name]).timeout(TIMEOUT).await?;
    Ok(())
}

/// Returns the p99 lag, in milliseconds, of `observer`'s horizon for `source` while both are idle.
async fn horizon_p99(source: &Region, observer: &Region) -> anyhow::Result<f64> {
    let horizon = observer.peer().regions().await?.horizon([source.name])?;
    sleep(SETTLE_TIME).await;
    let (mut ages, start) = (Histogram::<u64>::new(3)?, Instant::now());
    while start.elapsed() < HORIZON_SAMPLE_TIME {
        let age = horizon.age().context("the other region has no horizon yet")?;
        ages.record(u64::try_from(age.as_millis())?)?;
        sleep(WRITE_INTERVAL).await;
    }
    Ok(ages.value_at_quantile(0.99) as f64)
}

async fn open(region: &Region) -> anyhow::Result<Vec<Replicated<Vec<u8>>>> {
    let mut replicas = Vec::new();
    for mesh in &region.meshes {
        replicas.push(mesh.replicated("carts", Raw).limit_bytes(LIMIT_BYTES).open().await?);
    }
    Ok(replicas)
}

/// Returns the rate, in values per second, at which all peers of an empty region receive a copy.
async fn copy_rate(from: &Region, to: &mut Region, entries: u64) -> anyhow::Result<f64> {
    to.gateways.clear();
    let (sources, value) = (open(from).await?, vec![7; 100]);
    for first in (0..entries).step_by(1_000) {
        let mut writes = JoinSet::new();
        for key in first..entries.min(first + 1_000) {
            let (replica, value) = (sources[PEERS - 1].clone(), value.clone());
            writes.spawn(async move { replica.set(key.to_be_bytes(), &value).await });
        }
        while let Some(written) = writes.join_next().await {
            written??;
        }
    }
    let targets = open(to).await?;
    let start = Instant::now();
    to.add_gateway(0, from).await?;
    while targets.iter().any(|replica| replica.len() as u64 != entries) {
        if start.elapsed() > TIMEOUT {
            let lengths: Vec<_> = targets.iter().map(Replicated::len).collect();
            bail!("the replicas have {lengths:?} values, expected {entries} each");
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(entries as f64 / start.elapsed().as_secs_f64())
}

async fn measure(options: &Options) -> anyhow::Result<Results> {
    let entries = options.entries;
    let (mut eu, mut us) = (Region::start("eu").await?, Region::start("us").await?);
    for index in 0..GATEWAYS {
        eu.add_gateway(index, &us).await?;
    }
    for index in 0..GATEWAYS {
        us.add_gateway(index, &eu).await?;
    }
    wait_until_imported(&eu, &us).await?;
    let horizon_p99_ms = horizon_p99(&eu, &us).await?;

    let (write_p99_us, ()) = write_p99(us.peer(), sleep(WRITE_DURATION)).await?;
    let regions = us.peer().regions().await?;
    regions.pause("eu", true).await?;
    while us.is_importing() {
        sleep(Duration::from_millis(10)).await;
    }
    let users = eu.peer().cache::<u64>("users")?;
    for first in (0..entries).step_by(10_000) {
        let keys: Vec<_> = (first..entries.min(first + 10_000)).map(u64::to_be_bytes).collect();
        users.invalidate_keys(&keys).await?;
    }
    eu.peer().acked(PEERS - 1).await?;
    let start = Instant::now();
    regions.pause("eu", false).await?;
    let (catching_up_write_p99_us, caught_up) = write_p99(us.peer(), async {
        wait_until_imported(&eu, &us).await.map(|()| start.elapsed())
    })
    .await?;
    let caught_up_per_second = entries as f64 / caught_up?.as_secs_f64();

    // The trials mostly wait, so they can run concurrently.
    let [importing, serving, hub] = [Victim::Importing, Victim::Exporting, Victim::Hub]
        .map(|victim| tokio::spawn(failover::measure(victim, options.takeovers)));
    let (importing_killed, serving_killed) = (importing.await??, serving.await??);
    let hub_killed = hub.await??;
    let copied_per_second = copy_rate(&eu, &mut us, entries).await?;
    Ok(Results {
        entries,
        caught_up_per_second,
        write_p99_us,
        catching_up_write_p99_us,
        horizon_p99_ms,
        importing_killed,
        serving_killed,
        hub_killed,
        copied_per_second,
    })
}

/// Runs the benchmark and prints the results.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    summary::print(&summary::block_on(measure(options))?, options.output)
}
