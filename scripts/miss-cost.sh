#!/usr/bin/env bash
# Counts the instructions of a `get_or_load` that misses and evicts, and enforces a limit.
#
#   scripts/miss-cost.sh              print the count
#   scripts/miss-cost.sh --profile    also print a per-function profile
#
# One thread loads new 24-byte keys into a full cache with a time to live. The loader returns at
# once. The program, bench/miss, links the library of the test build, so only the generic and inline
# code is optimised. That needs no further build of the library, and lets CI enforce the limit.
#
# Exit codes: 0 within the limit, 1 above the limit, 2 invalid argument or missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/instructions.sh

# `--examples` makes Cargo apply the features of test builds.
cargo build --quiet --locked -p weft-features -p weft-bench-miss --bins --examples
count_instructions "${1-}" 'Instructions of a miss that loads and evicts' 8920 \
  weft_bench_miss::load_counted target/debug/weft-bench-miss
