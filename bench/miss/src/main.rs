//! Runs as many cache misses as the only argument says.

use anyhow::Context as _;

fn main() -> anyhow::Result<()> {
    let misses = std::env::args().nth(1).and_then(|misses| misses.parse().ok());
    weft_bench_miss::run(misses.context("expected the number of misses as the only argument")?)
}
