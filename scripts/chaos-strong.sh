#!/usr/bin/env bash
# Makes five agents in network namespaces compete for a lock under kills, pauses and partitions, and
# prints the counts of grants and faults. Fails if the lock ever has two holders, if a fencing token
# does not rise, or if a host makes no progress after healing.
#
#   scripts/chaos-strong.sh                                              20 minutes
#   WEFT_CHAOS_SECONDS=120 WEFT_CHAOS_SEED=7 scripts/chaos-strong.sh     shorter, with other faults
#   WEFT_BINARY=/usr/bin/weft scripts/chaos-strong.sh                    tests that binary
#   WEFT_CHAOS_BROKER=1 scripts/chaos-strong.sh                          over Redis instead of UDP
#
# Requires Linux, root, iproute2 and iptables, and redis-server for the broker.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
export WEFT_CHAOS_SECONDS="${WEFT_CHAOS_SECONDS:-1200}"
run_tests -p weft-agent --test process -- --ignored --nocapture lock_stays_exclusive_under_faults
