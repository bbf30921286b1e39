#!/usr/bin/env bash
# Compares the Redis-protocol sidecar with redis-server on this machine, in interleaved rounds.
#
# Builds the agent in release mode and runs bench/resp.py, which describes each measurement. Reports
# the median of the rounds, the ratio of Weft to Redis, and whether the ratio meets its target.
#
#   scripts/bench-resp.sh                          full run, as a table (about five minutes)
#   scripts/bench-resp.sh --quick                  one round, fewer requests
#   scripts/bench-resp.sh --only get,set --rounds 7
#   scripts/bench-resp.sh --server valkey-server   compares with Valkey
#   scripts/bench-resp.sh --output json
#   WEFT_BINARY=/usr/bin/weft scripts/bench-resp.sh    measures that agent instead of building one
#
# Flags are passed to bench/resp.py; see --help. Results go to stdout, everything else to stderr.
# The servers are started on free loopback ports and stopped afterwards. The Python and Node clients
# are measured if `scripts/test-clients.sh install` has installed them.
# Requires Linux, Python 3.11, redis-server and redis-benchmark. Installs nothing.
# Exit codes: 0 success, 1 a replica lacks data, 2 invalid arguments, 4 the benchmark failed to run.
set -euo pipefail

die() {
  printf 'bench-resp: %s\n' "$*" >&2
  exit 4
}

[[ "$(uname -s)" == Linux ]] || die "this benchmark needs Linux"
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
# scripts/install-tools.sh puts Valkey here, and Node if the system's is missing or too old.
PATH="$root/target/tools/node/bin:$PATH:$root/target/tools/bin"
for tool in python3 redis-server redis-benchmark; do
  command -v "$tool" >/dev/null || die "$tool is not installed"
done
exec python3 "$root/bench/resp.py" "$@"
