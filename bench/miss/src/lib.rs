//! Cache misses, whose instructions `scripts/miss-cost.sh` counts.

use std::convert::Infallible;
use std::time::Duration;

use pollster::block_on;
use weft::{Cache, Mesh};

/// Large enough for ordinary reclamation. Writers to a smaller cache free memory more eagerly.
const CAPACITY: u32 = 20_000;

/// Fills a cache until it evicts steadily, and then loads `misses` further keys.
///
/// # Errors
/// Fails if the cache cannot be created, or if a load evicts nothing.
pub fn run(misses: u32) -> anyhow::Result<()> {
    let mesh = block_on(Mesh::standalone("miss").start())?;
    let builder = mesh.cache_builder("users").capacity(CAPACITY as usize);
    let cache = builder.time_to_live(Duration::from_secs(3_600)).build()?;
    let keys = |from: u32, count: u32| -> Vec<String> {
        (0..count)
            .map(|number| format!("user/{:019}", u64::from(from) + u64::from(number)))
            .collect()
    };
    load(&cache, &keys(0, 2 * CAPACITY))?;
    let before = cache.stats();
    load_counted(&cache, &keys(2 * CAPACITY, misses))?;
    let evictions = cache.stats().evictions - before.evictions;
    anyhow::ensure!(
        evictions == u64::from(misses),
        "{evictions} of {misses} loads evicted an entry"
    );
    Ok(())
}

// Not inlined, because the callgrind script selects this function by name.
#[inline(never)]
fn load_counted(cache: &Cache<u64>, keys: &[String]) -> anyhow::Result<()> {
    std::hint::black_box(load(cache, keys))
}

fn load(cache: &Cache<u64>, keys: &[String]) -> anyhow::Result<()> {
    block_on(async {
        for key in keys {
            cache.get_or_load(key, async || Ok::<_, Infallible>(0)).await?;
        }
        Ok(())
    })
}
