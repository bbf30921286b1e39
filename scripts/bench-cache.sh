#!/usr/bin/env bash
# Compares Weft's cache with other caches on this machine, on the same workload and in the same run.
#
# Builds weft-bench in release mode and runs its cache benchmark against moka, quick_cache,
# scc::HashCache, TinyUFO and foyer, with non-evicting maps as upper bounds. All use the same keys,
# values and hasher (TinyUFO has its own). Ratios compare the CPU time of short slices in
# shuffled rounds, and have confidence intervals. Weft runs twice, and the run is rejected if the
# two differ by more than 5 %. The report includes the CPU usage of other processes.
#
#   scripts/bench-cache.sh                              all except hit ratios (a quarter of an hour)
#   scripts/bench-cache.sh --traces DIR                 also hit ratios on the traces in DIR
#   scripts/bench-cache.sh --quick                      a rough run in about a minute
#   scripts/bench-cache.sh --only default_hit_10k,default_memory      with default settings
#   scripts/bench-cache.sh --only hot_borrow,storm --rounds 201
#   scripts/bench-cache.sh --output json --plot DIR
#
# Flags are passed to weft-bench; see --help. Results go to stdout, everything else to stderr.
# WEFT_BENCH_BINARY selects a prebuilt weft-bench instead of building one.
# Exit codes: 0 success, 2 invalid arguments, 4 the benchmark failed to run or was rejected.
set -euo pipefail

if [[ "$(uname -s)" != Linux ]]; then
  printf 'bench-cache: this benchmark needs Linux\n' >&2
  exit 4
fi
if [[ -z ${WEFT_BENCH_BINARY:-} ]] && ! command -v cargo >/dev/null; then
  printf 'bench-cache: cargo is not installed (https://rustup.rs)\n' >&2
  exit 4
fi
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
[[ -z ${WEFT_BENCH_BINARY:-} ]] || exec "$WEFT_BENCH_BINARY" cache "$@"
exec cargo run --release --manifest-path "$root/Cargo.toml" --package weft-bench -- cache "$@"
