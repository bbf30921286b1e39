//! Compares a hit under a read lease with a hit in a cache that has `max_staleness`.
//!
//! This process joins the voters' mesh, so it renews its lease and its horizon over the network.

use std::hint::black_box;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft::{Mesh, Raw};

use crate::agent::{CLUSTER, Weft};
use crate::group::Group;
use crate::report::{Row, Target, median};
use crate::workload::MissingData;

/// Few enough keys to stay in the CPU's cache, so that the cost of the checks is not hidden.
const KEYS: u64 = 256;
/// The median of many short batches excludes those in which the thread was preempted.
const BATCHES: usize = 2_000;
const BATCHES_QUICK: usize = 100;
const MAX_STALENESS: Duration = Duration::from_secs(60);
/// Time for the first lease to be granted. Reads before that are not cached.
const WARM_UP: Duration = Duration::from_secs(2);

pub(crate) async fn measure(group: &Group<Weft>, rounds: u32, is_quick: bool) -> Result<Row> {
    let mesh = Mesh::builder(CLUSTER)
        .name("reader")
        .bind((Ipv4Addr::LOCALHOST, 0).into())
        .key(group.system.key.clone())
        .seed(group.members[0].peer_addr.to_string())
        .start()
        .await?;
    mesh.ready().await;
    let leased = mesh.strong::<u64>("leased", Raw).leased_reads(4 * KEYS as usize).build()?;
    // The leased values have no time to live either.
    let builder = mesh.cache_builder::<u64>("cached").time_to_live(Duration::MAX);
    let cache = builder.max_staleness(MAX_STALENESS).build()?;
    let keys: Vec<(String, u64)> = (0..KEYS).map(|n| (format!("key-{n:08}"), n)).collect();
    for (key, value) in &keys {
        leased.put(key, value).await?;
    }
    tokio::time::sleep(WARM_UP).await;
    for &(ref key, value) in &keys {
        cache.get_or_load(key, async move || std::io::Result::Ok(value)).await?;
    }

    let per_hit_ns = |start: Instant| start.elapsed().as_secs_f64() * 1e9 / KEYS as f64;
    let (mut leased_rounds, mut cached_rounds) = (Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (mut leased_ns, mut cached_ns) = (Vec::new(), Vec::new());
        for _ in 0..if is_quick { BATCHES_QUICK } else { BATCHES } {
            let start = Instant::now();
            for (key, value) in &keys {
                let found = leased.get(black_box(key)).await?.map(|found| found.value);
                ensure!(found == Some(*value), MissingData(key.clone()));
            }
            leased_ns.push(per_hit_ns(start));
            let start = Instant::now();
            for (key, value) in &keys {
                ensure!(cache.get(black_box(key)) == Some(*value), "the cache missed {key}");
            }
            cached_ns.push(per_hit_ns(start));
        }
        leased_rounds.push(median(&leased_ns));
        cached_rounds.push(median(&cached_ns));
    }
    mesh.leave().await;
    let label = "leased hit, against a max_staleness hit, ns";
    Ok(Row::new(label, Target::ExcessAtMost(30.0), leased_rounds, cached_rounds))
}
