//! `weft-bench scaling`: how the cost of an operation grows with unrelated data.
//!
//! Each case is measured at a size n and at 10n. A ratio near 1 means that the cost does not depend
//! on the size. All peers run in this process on loopback, so its CPU time covers all of them.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Parser;
use serde::Serialize;
use tokio::task::JoinSet;
use weft::{Mesh, Raw, Replicated};

use crate::machine::Machine;
use crate::progress::Progress;
use crate::{Output, machine, sys};

/// Options of the scaling benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Divisor for all sizes, operation counts and durations. Values above 1 are for smoke tests.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    scale_down: u32,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

impl Options {
    fn scaled(&self, count: u32) -> u32 {
        count.div_ceil(self.scale_down)
    }

    /// Returns n and 10n.
    fn sizes(&self, size: u32) -> [u32; 2] {
        [self.scaled(size), self.scaled(size) * GROWTH]
    }
}

const CLUSTER: &str = "bench-scaling";
const GROWTH: u32 = 10;
/// The cheapest round is reported, because interference only adds CPU time.
const ROUNDS: usize = 3;
/// Values or fields at size n in the write cases.
const ENTRIES: u32 = 20_000;
/// Writes per round. They overwrite the same keys at both sizes.
const WRITES: u32 = 10_000;
const _: () = assert!(WRITES <= ENTRIES);
/// Concurrent writes: enough to fill packets, so that system calls do not dominate the cost.
const BATCH: usize = 256;
const SMALL_VALUE: &[u8] = &[7; 16];
/// Values without a time to live at size n in the expiry case.
const STATIC_VALUES: u32 = 5_000;
const STATIC_VALUE: &[u8] = &[7; 1_000];
/// Expiry lasts 12 s, so that it includes a periodic anti-entropy round (every 10 s).
const EXPIRING_VALUES: u32 = 12_000;
const EXPIRY_INTERVAL: Duration = Duration::from_millis(1);
/// Time allowed for writing the expiring values before the first one expires.
const EXPIRY_DELAY: Duration = Duration::from_secs(1);
/// Replicated namespaces at size n in the invalidation case.
const NAMESPACES: u32 = 100;
/// Invalidations per round.
const INVALIDATIONS: u32 = 3_000;

const CPU_UNIT: &str = "cpu_ns";

type Values = Replicated<Vec<u8>>;

/// The cost of one operation at both sizes.
#[derive(Debug, Serialize)]
struct Row {
    case: &'static str,
    /// The smaller size, n.
    size: u32,
    unit: &'static str,
    cost_at_n: f64,
    cost_at_10n: f64,
    ratio: f64,
}

impl Row {
    fn new(case: &'static str, size: u32, unit: &'static str, costs: [f64; 2]) -> Self {
        let [cost_at_n, cost_at_10n] = costs;
        Self { case, size, unit, cost_at_n, cost_at_10n, ratio: cost_at_10n / cost_at_n }
    }
}

/// Runs all cases and prints their costs.
///
/// # Errors
/// Fails if a peer cannot start or an operation fails. A high ratio is not an error.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    // A single thread keeps the executor's share of the CPU time small.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let rows = runtime.block_on(measure(options))?;
    if options.output == Output::Json {
        for row in &rows {
            println!("{}", serde_json::to_string(row)?);
        }
        return Ok(());
    }
    println!(
        "{:<24} {:>8} {:>12} {:>12} {:>7}  unit",
        "case", "size (n)", "cost at n", "cost at 10n", "ratio"
    );
    for Row { case, size, unit, cost_at_n, cost_at_10n, ratio } in &rows {
        println!("{case:<24} {size:>8} {cost_at_n:>12.1} {cost_at_10n:>12.1} {ratio:>7.2}  {unit}");
    }
    let Machine { cores, cpu, kernel } = machine::describe();
    let commit = machine::commit().unwrap_or_else(|| "unknown".to_owned());
    println!("{cores} cores, {cpu}, Linux {kernel}, commit {commit}");
    Ok(())
}

async fn measure(options: &Options) -> anyhow::Result<Vec<Row>> {
    let mut progress = Progress::new(5);
    progress.step("standalone write");
    let mut rows = vec![standalone_write(options).await?];
    progress.step("replicated write");
    rows.push(replicated_write(options).await?);
    progress.step("field update");
    rows.push(field_update(options).await?);
    progress.step("expiry");
    rows.extend(expiry(options).await?);
    progress.step("unrelated invalidation");
    rows.push(unrelated_invalidation(options).await?);
    Ok(rows)
}

/// Overwrites values in a standalone mesh. The size is the number of values.
async fn standalone_write(options: &Options) -> anyhow::Result<Row> {
    let (sizes, writes) = (options.sizes(ENTRIES), options.scaled(WRITES));
    let mesh = Mesh::standalone(CLUSTER).start().await?;
    let values: Values = mesh.replicated("values", Raw).open().await?;
    let value = SMALL_VALUE.to_vec();
    let write = async |keys: Range<u32>| {
        for key in keys {
            values.set(key.to_be_bytes(), &value).await?;
        }
        anyhow::Ok(())
    };
    let costs = write_costs(sizes, writes, write).await?;
    mesh.leave().await;
    Ok(Row::new("standalone_write", sizes[0], CPU_UNIT, costs))
}

/// Overwrites values on one of two replicas. The size is the number of values.
async fn replicated_write(options: &Options) -> anyhow::Result<Row> {
    let (sizes, writes) = (options.sizes(ENTRIES), options.scaled(WRITES));
    let pair = Pair::start().await?;
    let (values, _replica) = pair.open().await?;
    let write = async |keys: Range<u32>| {
        write_batches(&values, keys, SMALL_VALUE, |_| None).await?;
        pair.first.acked(1).await?;
        anyhow::Ok(())
    };
    let costs = write_costs(sizes, writes, write).await?;
    pair.leave().await;
    Ok(Row::new("replicated_write", sizes[0], CPU_UNIT, costs))
}

/// Overwrites fields of one map in a standalone mesh. The size is the number of fields.
async fn field_update(options: &Options) -> anyhow::Result<Row> {
    let (sizes, writes) = (options.sizes(ENTRIES), options.scaled(WRITES));
    let mesh = Mesh::standalone(CLUSTER).start().await?;
    let maps = mesh.replicated::<Vec<u8>>("maps", Raw).open_maps().await?;
    let value = SMALL_VALUE.to_vec();
    let write = async |fields: Range<u32>| {
        for field in fields {
            maps.set("map", field.to_be_bytes(), &value).await?;
        }
        anyhow::Ok(())
    };
    let costs = write_costs(sizes, writes, write).await?;
    mesh.leave().await;
    Ok(Row::new("field_update", sizes[0], CPU_UNIT, costs))
}

/// Lets values expire on two replicas. The size is the number of values that do not expire.
async fn expiry(options: &Options) -> anyhow::Result<[Row; 2]> {
    let [small, large] = options.sizes(STATIC_VALUES);
    // Each size gets new peers, so that both start at the same point of the anti-entropy period.
    let (small_cpu, small_bytes) = expiry_costs(options, small).await?;
    let (large_cpu, large_bytes) = expiry_costs(options, large).await?;
    Ok([
        Row::new("expiry", small, CPU_UNIT, [small_cpu, large_cpu]),
        Row::new("expiry_traffic", small, "bytes_sent", [small_bytes, large_bytes]),
    ])
}

/// Returns the CPU nanoseconds and the bytes sent per expired value, including idle overhead.
async fn expiry_costs(options: &Options, size: u32) -> anyhow::Result<(f64, f64)> {
    let expiring = options.scaled(EXPIRING_VALUES);
    let pair = Pair::start().await?;
    let (values, replica) = pair.open().await?;
    write_batches(&values, 0..size, STATIC_VALUE, |_| None).await?;
    pair.first.acked(1).await?;

    // All values are written in advance, so that the measurement does not include their writes.
    let start = Instant::now() + EXPIRY_DELAY / options.scale_down;
    let deadline = |key: u32| Some(start + EXPIRY_INTERVAL * (key - size));
    write_batches(&values, size..size + expiring, SMALL_VALUE, deadline).await?;
    pair.first.acked(1).await?;
    tokio::time::sleep_until(start.into()).await;

    let (bytes_before, cpu_before) = (pair.bytes_sent().await, cpu_nanos()?);
    tokio::time::sleep_until((start + EXPIRY_INTERVAL * expiring).into()).await;
    // Low costs are meaningful only if replication still works, which one write confirms.
    let value = SMALL_VALUE.to_vec();
    values.set("end", &value).acked(1).await?;
    let cpu = cpu_nanos()? - cpu_before;
    let bytes = pair.bytes_sent().await - bytes_before;
    ensure!(replica.get(0_u32.to_be_bytes())?.is_some(), "a replica lacks a static value");
    pair.leave().await;
    Ok((cpu as f64 / f64::from(expiring), bytes as f64 / f64::from(expiring)))
}

/// Invalidates keys of an ordinary cache. The size is the number of empty replicated namespaces.
async fn unrelated_invalidation(options: &Options) -> anyhow::Result<Row> {
    let (sizes, invalidations) = (options.sizes(NAMESPACES), options.scaled(INVALIDATIONS));
    let pair = Pair::start().await?;
    let cache = pair.first.cache::<u64>("users")?;
    let _remote_cache = pair.second.cache::<u64>("users")?;
    let invalidate = async |keys: Range<u32>| {
        for key in keys {
            cache.invalidate(key.to_be_bytes()).acked(1).await?;
        }
        anyhow::Ok(())
    };
    let (mut costs, mut namespaces, mut opened) = ([0.0; 2], Vec::new(), 0);
    for (cost, size) in costs.iter_mut().zip(sizes) {
        namespaces.extend(open_empty(&pair.first, opened..size).await?);
        namespaces.extend(open_empty(&pair.second, opened..size).await?);
        opened = size;
        *cost = best_cost(invalidations, &invalidate).await?;
    }
    drop(namespaces);
    pair.leave().await;
    Ok(Row::new("unrelated_invalidation", sizes[0], CPU_UNIT, costs))
}

/// Opens namespaces concurrently, because the first replica of each waits 2 s for others.
async fn open_empty(mesh: &Mesh, numbers: Range<u32>) -> anyhow::Result<Vec<Values>> {
    let mut opening = JoinSet::new();
    for number in numbers {
        opening.spawn(mesh.replicated::<Vec<u8>>(&format!("empty-{number}"), Raw).open());
    }
    let mut namespaces = Vec::new();
    while let Some(namespace) = opening.join_next().await {
        namespaces.push(namespace??);
    }
    Ok(namespaces)
}

/// Writes `value` under each key in concurrent batches. `deadline` returns a key's expiry time.
async fn write_batches(
    values: &Values,
    keys: Range<u32>,
    value: &[u8],
    deadline: impl Fn(u32) -> Option<Instant>,
) -> anyhow::Result<()> {
    for first in keys.clone().step_by(BATCH) {
        let mut writes = JoinSet::new();
        for key in (first..keys.end).take(BATCH) {
            let (values, value, deadline) = (values.clone(), value.to_vec(), deadline(key));
            writes.spawn(async move {
                let mut write = values.set(key.to_be_bytes(), &value);
                if let Some(deadline) = deadline {
                    let ttl = deadline.saturating_duration_since(Instant::now());
                    write = write.ttl(ttl.max(EXPIRY_INTERVAL));
                }
                write.await
            });
        }
        while let Some(result) = writes.join_next().await {
            result??;
        }
    }
    Ok(())
}

/// Fills a namespace to each size with `write`, and returns the cost of an overwrite at each.
async fn write_costs(
    sizes: [u32; 2],
    writes: u32,
    write: impl AsyncFn(Range<u32>) -> anyhow::Result<()>,
) -> anyhow::Result<[f64; 2]> {
    let (mut costs, mut filled) = ([0.0; 2], 0);
    for (cost, size) in costs.iter_mut().zip(sizes) {
        write(filled..size).await?;
        filled = size;
        *cost = best_cost(writes, &write).await?;
    }
    Ok(costs)
}

/// Returns the CPU nanoseconds per operation of the cheapest round.
async fn best_cost(
    operations: u32,
    round: &impl AsyncFn(Range<u32>) -> anyhow::Result<()>,
) -> anyhow::Result<f64> {
    let mut best = u64::MAX;
    for _ in 0..ROUNDS {
        let before = cpu_nanos()?;
        round(0..operations).await?;
        best = best.min(cpu_nanos()? - before);
    }
    Ok(best as f64 / f64::from(operations))
}

fn cpu_nanos() -> anyhow::Result<u64> {
    sys::cpu_nanos(std::process::id()).context("cannot read the CPU time of this process")
}

/// Two connected peers on loopback.
struct Pair {
    first: Mesh,
    second: Mesh,
}

impl Pair {
    async fn start() -> anyhow::Result<Self> {
        let peer = |name: &str| Mesh::builder(CLUSTER).name(name).bind(([127, 0, 0, 1], 0).into());
        let first = peer("first").start().await?;
        let second = peer("second").seed(first.status().addr.to_string()).start().await?;
        for mesh in [&first, &second] {
            mesh.wait_for(|status| status.members_alive > 1)
                .await
                .context("the mesh shut down before the peer joined")?;
        }
        Ok(Self { first, second })
    }

    /// Opens the same replicated namespace on both peers.
    async fn open(&self) -> anyhow::Result<(Values, Values)> {
        let first: Values = self.first.replicated("values", Raw).open().await?;
        let second: Values = self.second.replicated("values", Raw).open().await?;
        Ok((first, second))
    }

    /// Returns the bytes that both peers have sent, including IP and UDP headers.
    async fn bytes_sent(&self) -> u64 {
        self.first.refresh().await;
        self.second.refresh().await;
        self.first.metrics().packet_bytes.sent + self.second.metrics().packet_bytes.sent
    }

    async fn leave(&self) {
        self.second.leave().await;
        self.first.leave().await;
    }
}
