#!/usr/bin/env bash
# Compares Weft, NATS and Redis Pub/Sub on this machine, on the same workload and in the same run.
#
# Builds weft-bench in release mode and runs its cluster benchmark: five processes on loopback
# exchange invalidations of distinct random keys, and every receiver is checked for lost records.
# Reports medians of five rounds at 1,000 records/s, 10,000 records/s and full speed. Weft runs
# both without encryption (weft) and with it (weft-sealed); the performance targets use the latter.
#
#   scripts/bench-local.sh                         full run, as a table (several minutes)
#   scripts/bench-local.sh --quick                 one round, fewer records
#   scripts/bench-local.sh --output json --plot latency.svg
#   scripts/bench-local.sh --rate 0 --records 1000000 --systems weft
#   scripts/bench-local.sh --rate 0 --systems weft,weft-sealed    cost of encryption
#   scripts/bench-local.sh --rate 0 --keys-per-call 100           invalidate_keys
#   scripts/bench-local.sh --rate 1000 --send-interval 4ms        fewer packets, less CPU time
#   scripts/bench-local.sh --rate 1000 --systems weft,weft-acked  acknowledgement latency
#   scripts/bench-local.sh --rate 100 --peers 2 --systems weft,weft-watched
#                                                  latency added by 10,000 watchers
#   scripts/bench-local.sh --network 250us         simulated one-way delay (requires root)
#   scripts/bench-local.sh --systems weft-regions,nats-regions --network 40ms --loss 1
#                                                  delay and loss between regions (requires root)
#   scripts/bench-local.sh idle                    traffic and CPU usage of an idle mesh
#   scripts/bench-local.sh dashboard               cost of an open dashboard
#   scripts/bench-local.sh replicated              replicated values: writes, joining, reads
#   scripts/bench-local.sh replicated --writes-only --plot writes.svg
#                                                  only the write comparison with Redis
#   scripts/bench-local.sh reads                   reads from Weft and from a Redis server
#   scripts/bench-local.sh regions                 two regions: catch-up, failover, replication
#   scripts/bench-local.sh brokers                 Weft over brokers: outage, throughput, regions
#   scripts/bench-local.sh brokers --only outage --outage 60 --brokers nats
#   scripts/bench-local.sh staleness               values that faults leave stale, with PostgreSQL
#
# Flags are passed to weft-bench; see --help. Results go to stdout, everything else to stderr.
# NATS and Redis are included if nats-server and redis-server are installed. They are started on
# free loopback ports and stopped afterwards. With --network, each process (including servers) runs
# in its own network namespace instead, and packets between them are delayed.
# The broker benchmarks include Kafka if kcat is installed, whose mock cluster they use.
# `staleness` is a separate, unoptimised program with its own --help. It needs PostgreSQL and Redis.
# Unless --systems omits them, it also builds the packages for Python and Node.js in the checkout.
# Requires Linux and cargo. Installs nothing outside the checkout.
# WEFT_BENCH_BINARY selects a prebuilt weft-bench instead of building one.
# Exit codes: 0 success, 1 lost records or stale values, 2 invalid arguments, 4 failed to run.
set -euo pipefail

say() { printf 'bench-local: %s\n' "$*" >&2; }

if [[ "$(uname -s)" != Linux ]]; then
  say "this benchmark needs Linux"
  exit 4
fi
if [[ -z ${WEFT_BENCH_BINARY:-} ]] && ! command -v cargo >/dev/null; then
  say "cargo is not installed (https://rustup.rs)"
  exit 4
fi
# Debian installs the servers in sbin, which is not on every user's PATH.
PATH="$PATH:/usr/sbin:/usr/local/sbin"
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
if [[ ${1-} == staleness ]]; then
  arguments=$*
  PATH="$root/target/tools/node/bin:$PATH"
  measures() {
    [[ ! $arguments =~ --(systems|acknowledger) || $arguments =~ --systems[=\ ][a-z,]*$1 ]]
  }
  # Its results are counts and whole seconds, so it shares the tests' builds. `--examples` selects
  # their features.
  (
    cd "$root"
    source scripts/lib/build.sh
    cargo build --locked -p weft-features -p weft-bench-staleness --bins --examples || exit
    if measures node; then
      source scripts/lib/node.sh
      cargo build --locked -p weft-features -p weft-agent --bin weft --examples || exit
      install_node_packages && npm --prefix node run --silent build || exit
    fi
    if measures python; then scripts/test-python.sh --python=default install; fi
  ) >&2 || exit 4
  exec "$root/target/debug/weft-bench-staleness" "${@:2}"
fi

for server in nats-server redis-server; do
  command -v "$server" >/dev/null || say "skipping $server: not installed (apt-get install $server)"
done

case "${1-}" in
  cluster | brokers | replicated | reads | regions | scaling | dashboard | idle | help) ;;
  *) set -- cluster "$@" ;;
esac
[[ -z ${WEFT_BENCH_BINARY:-} ]] || exec "$WEFT_BENCH_BINARY" "$@"
exec cargo run --release --manifest-path "$root/Cargo.toml" --package weft-bench -- "$@"
