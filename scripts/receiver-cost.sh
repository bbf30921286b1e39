#!/usr/bin/env bash
# Counts the instructions a peer executes to receive one unbatched record, and enforces a limit.
#
#   scripts/receiver-cost.sh              print the count
#   scripts/receiver-cost.sh --profile    also print a per-function profile
#
# Runs a deterministic weft-sim scenario under valgrind's callgrind: one record per millisecond,
# each in its own packet, for a key that the receiver has cached. The count covers all of the
# receiver's protocol work: verifying and decoding the packet, appending to the repair log, evicting
# the oldest record, applying, and running due timers. It excludes system calls, clocks and
# watchers.
#
# Exit codes: 0 within the limit, 1 above the limit, 2 invalid argument or missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh

# 10 % above the count when the limit was set: the C library selects different routines on other
# processors, and other compiler versions generate different code.
limit=8200
records=10000

profile=no
case "${1-}" in
  "") ;;
  --profile) profile=yes ;;
  *) sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
command -v valgrind > /dev/null || { echo "valgrind is not installed (apt-get install valgrind)" >&2; exit 2; }

# WEFT_SIM names an optimised build of the simulator, if there already is one.
if [ -n "${WEFT_SIM-}" ]; then
  receive=("$WEFT_SIM" receive --records)
else
  RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lib/optimize-reachable.sh \
    cargo build --locked --quiet -p weft-features -p weft-sim --example receive
  receive=(target/debug/examples/receive)
fi
out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
valgrind --tool=callgrind --callgrind-out-file="$out/profile" --toggle-collect='weft::sim::pair::Pair::receive*' \
  "${receive[@]}" "$records" 2> "$out/said" || { cat "$out/said" >&2; exit 2; }
counted=$(sed -n 's/.*Collected : *//p' "$out/said")
each=$((counted / records))
if [ "$profile" = yes ]; then
  callgrind_annotate --inclusive=yes "$out/profile"
fi
echo "receiving one unbatched record takes $each instructions (limit: $limit)"
# A count of zero means that callgrind did not find the function.
[ "$each" -gt 0 ] && [ "$each" -le "$limit" ]
