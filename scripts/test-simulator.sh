#!/usr/bin/env bash
# Runs the simulator's fixed seeds, with assertions and overflow checks, and verifies that it detects
# every injected bug. Part of scripts/test-full.sh.
#
#   scripts/test-simulator.sh           both of these:
#   scripts/test-simulator.sh scripted  builds target/debug/weft-sim, and runs its scripted tests
#   scripts/test-simulator.sh seeds     runs the seeds with that build
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh

simulator=target/debug/weft-sim

scripted() {
  run_tests -p weft-sim --config scripts/optimized-simulator.toml --tests -- --quiet
}

# replays ARGUMENT...: checks that two runs print the same.
replays() {
  local first
  first=$("$simulator" "$@")
  "$simulator" "$@" | diff <(echo "$first") -
}

seeds() {
  # Separate processes are faster than threads, which interrupt each other to reclaim memory.
  xargs --verbose --max-procs "$(nproc)" -L 1 "$simulator" << RUNS
plants
--threads 1 --seeds 300 --from 1
--threads 1 --seeds 300 --from 301
regions --threads 1 --seeds 30 --from 1
regions --threads 1 --small --seeds 250 --from 1
regions --threads 1 --broker --small --seeds 60 --from 1
causal --threads 1 --seeds 60 --from 1
causal --threads 1 --regions --seeds 10 --from 1
causal --threads 1 --regions --small --seeds 60 --from 1
restarts --threads 1 --seeds 150 --from 1
churn --small --lifetimes 500
operations --threads 1 --seeds 30 --from 1
strong --threads 1 --seeds 50 --from 1
strong --threads 1 --seeds 50 --from 51
scale --peers 5,50 --loaded 100
RUNS
  { "$simulator" churn --small --lifetimes 500 --plant never-retires || true; } | grep ' grew from '
  replays --seeds 60 --from 500 --output json
  replays strong --seeds 10 --from 101
}

(($# > 0)) || set -- scripted seeds
for part in "$@"; do
  case $part in
    scripted | seeds) "$part" ;;
    -h | --help) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0" ;;
    *) echo "$0: unknown argument: $part (see --help)" >&2; exit 2 ;;
  esac
done
