#!/usr/bin/env bash
# Compares three voters with three etcd members on this machine, in interleaved rounds.
#
# Builds the agent and bench/strong in release mode. Reports the median of the rounds, the ratio of
# Weft to etcd, and whether each figure meets its target.
#
#   scripts/bench-strong.sh                        full run, as a table (about three minutes)
#   scripts/bench-strong.sh --quick                one round, fewer requests
#   scripts/bench-strong.sh --rounds 7 --output json
#   scripts/bench-strong.sh --dir /mnt/ssd         keeps the data on that disk instead of in target/
#   WEFT_BINARY=/usr/bin/weft scripts/bench-strong.sh    measures that agent instead of building one
#
# Flags are passed to bench/strong; see --help. Results go to stdout, everything else to stderr.
# The servers are started on free loopback ports, and stopped and removed afterwards.
# Requires Linux and etcd 3.4 or later (Debian's etcd-server). Installs nothing.
# Exit codes: 0 success, 1 written data is missing, 2 invalid arguments, 4 the benchmark failed to run.
set -euo pipefail

die() {
  printf 'bench-strong: %s\n' "$*" >&2
  exit 4
}

[[ "$(uname -s)" == Linux ]] || die "this benchmark needs Linux"
command -v etcd >/dev/null || die "etcd is not installed; on Debian, install etcd-server"
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
# shellcheck source=scripts/lib/bench.sh
source "$root/scripts/lib/bench.sh"

programs=(--bin weft-bench-strong)
[[ -n "${WEFT_BINARY:-}" ]] || programs+=(--bin weft)
build_optimised "${programs[@]}" || die "the build failed"

export WEFT_BINARY="${WEFT_BINARY:-$target/release/weft}"
# Not /tmp, which is often in memory, where fsync costs nothing.
export WEFT_BENCH_DIR="${WEFT_BENCH_DIR:-$target}"
exec "$target/release/weft-bench-strong" "$@"
