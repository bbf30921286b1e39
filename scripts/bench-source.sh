#!/usr/bin/env bash
# Compares a PostgreSQL [[source]] in notify mode and in log mode with no source: pgbench on a fast
# and a slow disk, the delay from a commit to a cache miss, a paused standby and a bulk update.
#
# Builds the agent and bench/staleness in release mode.
#
#   scripts/bench-source.sh                    full run, as Markdown (about six minutes)
#   scripts/bench-source.sh --quick            one short round, fewer rows (about a minute)
#   TMPDIR=/mnt/ssd scripts/bench-source.sh    keeps the 4 GB of data there instead of in /var/tmp
#
# Results go to stdout, everything else to stderr. The servers are started on free loopback ports,
# and stopped and removed afterwards. POSTGRES_BIN selects the directory of their programs.
# Requires Linux, cargo, cc and PostgreSQL 14 or later. Installs nothing.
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
