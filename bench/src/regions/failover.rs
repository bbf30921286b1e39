//! Gateway failover: how long forwarding stops after a gateway is killed.
//!
//! Each trial starts fresh regions, kills one gateway, and reports the longest delivery time from
//! `eu` to `us` and whether `us` was flushed. Gateways are separate processes; the other peers are
//! threads of this process.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;
use tokio::time::sleep;
use weft::{Cache, Gateway, Mesh};

use super::{ANY_PORT, GATEWAYS, SETTLE_TIME, TIMEOUT, join, link_key};
use crate::stats;

/// Hidden subcommand that runs a gateway process.
pub(crate) const CHILD_COMMAND: &str = "gateway-child";
/// How long delivery times are measured after the kill.
const OBSERVATION_TIME: Duration = Duration::from_secs(5);

/// The role of the gateway to kill.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Victim {
    /// The importing gateway of the two in `us`.
    Importing,
    /// The exporting gateway of the two in `eu`.
    Exporting,
    /// The only gateway of an intermediate region. Another region provides a second route.
    Hub,
}

/// Outage durations over a series of trials.
#[derive(Debug, Serialize)]
pub(super) struct Outages {
    pub(super) median_ms: f64,
    pub(super) worst_ms: f64,
    /// Number of trials in which an unchanged cache entry was flushed.
    pub(super) flushes: u32,
}

#[derive(Serialize, Deserialize)]
struct Task {
    region: String,
    number: usize,
    seed: Option<SocketAddr>,
    /// The other regions and the addresses at which to dial them.
    links: Vec<(String, Vec<SocketAddr>)>,
}

#[derive(Serialize, Deserialize)]
struct Status {
    addr: SocketAddr,
    imported: u64,
    exported: u64,
}

/// Runs a gateway until stdin closes, and prints its status for each line of input.
pub(crate) fn child(task: &str) -> anyhow::Result<()> {
    let Task { region, number, seed, links } = serde_json::from_str(task)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mesh = runtime.block_on(join(&region, number, seed))?;
    let mut gateway = Gateway::builder(&mesh).carry(["users"]).listen(ANY_PORT);
    for (other, addrs) in links {
        gateway = gateway.link(&other, link_key());
        gateway =
            addrs.iter().fold(gateway, |builder, addr| builder.dial(&other, addr.to_string()));
    }
    let gateway = runtime.block_on(gateway.start())?;
    for _ in io::stdin().lines().map_while(Result::ok) {
        let (addr, status) =
            (gateway.addr().context("the gateway has no listen address")?, gateway.status());
        let status = Status { addr, imported: status.imported, exported: status.exported };
        println!("{}", serde_json::to_string(&status)?);
    }
    Ok(())
}

/// A gateway process that is killed when dropped.
struct Process(Child, BufReader<ChildStdout>);

impl Process {
    fn start(task: &Task) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(CHILD_COMMAND).arg(serde_json::to_string(task)?);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout =
            BufReader::new(child.stdout.take().context("the gateway process has no pipe")?);
        Ok(Self(child, stdout))
    }

    fn status(&mut self) -> anyhow::Result<Status> {
        writeln!(self.0.stdin.as_mut().context("the gateway process has no pipe")?)?;
        let mut line = String::new();
        block_in_place(|| self.1.read_line(&mut line))?;
        serde_json::from_str(&line).context("a gateway process exited early")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

struct Region {
    peers: [Mesh; 2],
    gateways: Vec<Process>,
    addrs: Vec<SocketAddr>,
}

impl Region {
    async fn start(
        name: &str,
        gateways: usize,
        links: &[(&str, &[SocketAddr])],
    ) -> anyhow::Result<Self> {
        let first = join(name, gateways, None).await?;
        let seed = Some(first.status().addr);
        let peers = [first, join(name, gateways + 1, seed).await?];
        let mut region = Self { peers, gateways: Vec::new(), addrs: Vec::new() };
        for number in 0..gateways {
            let links = links.iter().map(|&(other, addrs)| (other.into(), addrs.into())).collect();
            let mut gateway = Process::start(&Task { region: name.into(), number, seed, links })?;
            region.addrs.push(gateway.status()?.addr);
            region.gateways.push(gateway);
        }
        Ok(region)
    }
}

/// Invalidates a key in `from` and returns the time until it disappears from `to`, with a
/// resolution of 1-2 ms.
async fn delivery_time(from: &Cache<()>, to: &Cache<()>, key: u64) -> anyhow::Result<Duration> {
    let (key, start) = (key.to_be_bytes(), Instant::now());
    // If the fill is rejected, this returns immediately and the caller tries the next key.
    to.reserve(key).fill(());
    from.invalidate(key).await?;
    while to.get(key).is_some() {
        ensure!(
            start.elapsed() < TIMEOUT,
            "an invalidation did not reach the other region within {TIMEOUT:?}"
        );
        sleep(Duration::from_millis(1)).await;
    }
    Ok(start.elapsed())
}

/// Kills a gateway `after` the start of the measurement. Returns the longest delivery time and
/// whether the cache was flushed.
async fn trial(victim: Victim, after: Duration) -> anyhow::Result<(Duration, bool)> {
    let (mut eu, mut us, mut hubs);
    if victim == Victim::Hub {
        eu = Region::start("eu", GATEWAYS, &[("north", &[]), ("south", &[])]).await?;
        us = Region::start("us", GATEWAYS, &[("north", &[]), ("south", &[])]).await?;
        let links = [("eu", &eu.addrs[..]), ("us", &us.addrs[..])];
        hubs = vec![Region::start("north", 1, &links).await?];
        hubs.push(Region::start("south", 1, &links).await?);
    } else {
        eu = Region::start("eu", GATEWAYS, &[("us", &[])]).await?;
        us = Region::start("us", GATEWAYS, &[("eu", &eu.addrs)]).await?;
        hubs = Vec::new();
    }
    sleep(SETTLE_TIME).await;
    let from = eu.peers[0].cache("users")?;
    // The repeat of a link's first flush would count as the failover's.
    let to = us.peers[0].cache_builder("users").repeat_after(Duration::ZERO).build()?;
    delivery_time(&from, &to, 0).await?;
    ensure!(
        to.reserve("kept").fill(()),
        "cannot fill the cache: the regions have not finished connecting"
    );
    let gateways = match victim {
        Victim::Importing => &mut us.gateways,
        Victim::Exporting => &mut eu.gateways,
        // Of two routes, the one with the first region name is used.
        Victim::Hub => &mut hubs[0].gateways,
    };
    let has_forwarded = |status: Status| status.imported + status.exported > 0;
    let active = gateways.iter_mut().position(|gateway| gateway.status().is_ok_and(has_forwarded));
    let active = gateways.remove(active.context("no gateway forwarded the test record")?);
    std::thread::spawn(move || {
        std::thread::sleep(after);
        drop(active);
    });
    let (start, mut longest) = (Instant::now(), Duration::ZERO);
    for key in (1..u64::MAX).take_while(|_| start.elapsed() < after + OBSERVATION_TIME) {
        longest = longest.max(delivery_time(&from, &to, key).await?);
    }
    Ok((longest, to.get("kept").is_none()))
}

/// Runs `trials` trials sequentially.
pub(super) async fn measure(victim: Victim, trials: u32) -> anyhow::Result<Outages> {
    let (mut outages, mut flushes) = (Vec::new(), 0);
    for number in 1..=trials {
        // Kill the gateway at a different phase of the gateways' timers in each trial.
        let (outage, is_flushed) =
            trial(victim, Duration::from_secs(1) * number / (trials + 1)).await?;
        outages.push(outage.as_secs_f64() * 1e3);
        flushes += u32::from(is_flushed);
    }
    let worst_ms = outages.iter().copied().fold(0.0, f64::max);
    Ok(Outages { median_ms: stats::median(outages).unwrap_or_default(), worst_ms, flushes })
}
