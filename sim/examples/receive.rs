//! `weft-sim receive` without the rest of the simulator, which takes minutes to optimise.
//! `scripts/receiver-cost.sh` counts its instructions.

use anyhow::Context;
use weft::sim::Pair;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> anyhow::Result<()> {
    let records: u64 = std::env::args().nth(1).context("usage: receive RECORDS")?.parse()?;
    let mut pair = Pair::new();
    for _ in 0..records {
        pair.publish();
        pair.receive();
    }
    Ok(())
}
