//! The workload of `weft demo --dashboard`: a shop with three caches and a simulated database.
//!
//! The caches differ in size, write rate and load time, so that their statistics differ too.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::anyhow;
use futures_util::future::{try_join, try_join_all};
use tokio::time::{MissedTickBehavior, interval, sleep};
use weft::{Cache, Mesh};
use weft_demo::KeyStream;

/// The workload runs in this many batches per second. A batch takes as long as its slowest load.
const BATCHES_PER_SECOND: u32 = 25;
/// Reads per write, which keeps the hit ratios realistic.
const READS_PER_WRITE: u64 = 20;
/// These rows change often enough to lead a one-second sample and to fill a trace.
const HOT_ROWS: [u32; 7] = [42, 107, 256, 314, 512, 777, 901];
/// About one in this many writes goes to a hot row. It shares no factor with their number.
const WRITES_PER_HOT_WRITE: u32 = 8;

/// The parameters of a peer's workload, as in `weft demo`.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(super) struct Load {
    /// Writes per second, over all caches.
    #[arg(long)]
    pub(super) rate: u32,
    #[arg(long)]
    pub(super) keys: u32,
    #[arg(long)]
    pub(super) zipf: f64,
    /// Seed of the key streams.
    #[arg(long)]
    pub(super) random: u64,
}

impl Load {
    /// Returns the seed of the key streams of the peer with this number.
    pub(super) const fn seed(self, number: usize) -> u64 {
        self.random.wrapping_add(number as u64)
    }
}

struct Table {
    namespace: &'static str,
    /// Keys have the form `PREFIX:NUMBER`.
    prefix: &'static str,
    /// The table has `Load::keys` divided by this many rows.
    keys_divisor: u32,
    capacity: usize,
    /// The table's share of the reads and writes.
    percent: u64,
    load_time: Duration,
    reason: &'static str,
}

const TABLES: [Table; 3] = [
    Table {
        namespace: "users",
        prefix: "user",
        keys_divisor: 1,
        capacity: 10_000,
        percent: 60,
        load_time: Duration::from_millis(2),
        reason: "profile updated",
    },
    Table {
        namespace: "products",
        prefix: "product",
        keys_divisor: 20,
        capacity: 10_000,
        percent: 30,
        load_time: Duration::from_millis(8),
        reason: "price changed",
    },
    Table {
        namespace: "carts",
        prefix: "cart",
        keys_divisor: 5,
        capacity: 1_000,
        percent: 10,
        load_time: Duration::from_millis(20),
        reason: "item added",
    },
];

/// Runs the workload of the peer with this number. Returns only if it fails.
pub(super) async fn run(mesh: &Mesh, load: Load, number: usize) -> anyhow::Result<Infallible> {
    let tables = TABLES.iter().map(|table| table.run(mesh, load, load.seed(number)));
    try_join_all(tables).await?;
    unreachable!("each table's workload returns only if it fails")
}

/// Keeps writing stock levels to the Raft group.
#[cfg(feature = "strong")]
pub(super) async fn run_strong(mesh: &Mesh) -> anyhow::Result<Infallible> {
    const PRODUCTS: u64 = 100;
    /// Long, because every voter syncs each write to its disk.
    const WRITE_INTERVAL: Duration = Duration::from_millis(500);

    let stock = mesh.strong::<u64>("stock", weft::Raw).build()?;
    let mut count = 0;
    loop {
        // Writes can fail while the group forms or elects a leader.
        stock.put(format!("product:{}", count % PRODUCTS), &count).await.ok();
        count += 1;
        sleep(WRITE_INTERVAL).await;
    }
}

impl Table {
    async fn run(&self, mesh: &Mesh, load: Load, seed: u64) -> anyhow::Result<Infallible> {
        // The dashboard can name and trace a key only if its records carry more than its hash.
        let cache = mesh.cache_builder(self.namespace).full_keys(true);
        let cache = cache.capacity(self.capacity).build()?;
        let keys = (load.keys / self.keys_divisor).max(1);
        let mut reads = KeyStream::zipf(keys, load.zipf, seed)?;
        // With the skew of the reads, popular keys would be invalidated as soon as they are cached.
        let mut writes = KeyStream::zipf(keys, load.zipf / 2.0, !seed)?;
        let mut next_written = || match writes.next_key() {
            row if row % WRITES_PER_HOT_WRITE == 1 => {
                HOT_ROWS[row as usize % HOT_ROWS.len()] % keys
            }
            row => row,
        };
        let mut ticks = interval(Duration::from_secs(1) / BATCHES_PER_SECOND);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // Counts in fractions of a write, because a batch may be due less than one.
        let (mut credit, per_write) = (0, 100 * u64::from(BATCHES_PER_SECOND));
        loop {
            ticks.tick().await;
            credit += u64::from(load.rate) * self.percent;
            let count = credit / per_write;
            credit %= per_write;
            let reads = (0..count * READS_PER_WRITE).map(|_| self.read(&cache, reads.next_key()));
            let writes = (0..count).map(|_| self.write(&cache, next_written()));
            try_join(try_join_all(reads), try_join_all(writes)).await?;
        }
    }

    async fn read(&self, cache: &Cache<u32>, row: u32) -> anyhow::Result<()> {
        let load_time = self.load_time;
        let query = async move || {
            sleep(load_time).await;
            Ok::<_, Infallible>(row)
        };
        let value = cache.get_or_load(self.key(row), query).await;
        value.map(drop).map_err(|error| anyhow!("a load failed: {error}"))
    }

    async fn write(&self, cache: &Cache<u32>, row: u32) -> anyhow::Result<()> {
        cache.invalidate(self.key(row)).reason(self.reason).await?;
        Ok(())
    }

    fn key(&self, row: u32) -> String {
        format!("{}:{row}", self.prefix)
    }
}
