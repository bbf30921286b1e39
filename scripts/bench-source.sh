#!/usr/bin/env bash
# Measures a PostgreSQL [[source]]: the delay from a commit to a cache miss, pgbench with and without
# the trigger, and the agent's memory during a bulk update.
#
# Builds the agent and bench/staleness in release mode.
#
#   scripts/bench-source.sh                    full run, as Markdown (about four minutes)
#   scripts/bench-source.sh --quick            one round, fewer rows
#   TMPDIR=/mnt/ssd scripts/bench-source.sh    keeps the 2 GB of data there instead of in /var/tmp
#
# Results go to stdout, everything else to stderr. The server is started on a free loopback port,
# and stopped and removed afterwards. POSTGRES_BIN selects the directory of its programs.
# Requires Linux, cargo and PostgreSQL 14 or later. Installs nothing.
# Exit codes: 0 success, 2 invalid arguments, 4 the benchmark failed to run or a value stayed stale.
set -euo pipefail

die() {
  printf 'bench-source: %s\n' "$*" >&2
  exit 4
}

[[ $* == "" || $* == --quick ]] || { echo "usage: $0 [--quick]" >&2; exit 2; }
[[ "$(uname -s)" == Linux ]] || die "this benchmark needs Linux"
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
# shellcheck source=scripts/lib/bench.sh
source "$root/scripts/lib/bench.sh"
build_optimised --bin weft --bin weft-bench-staleness || die "the build failed"

# Not /tmp, which is often in memory, where fsync costs nothing.
export TMPDIR=${TMPDIR:-/var/tmp}
exec "$target/release/weft-bench-staleness" --source "$target/release/weft" "$@"
