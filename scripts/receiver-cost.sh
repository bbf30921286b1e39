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
# Uses $WEFT_SIM, or else the build of `scripts/test-simulator.sh scripted`. The limit is for that
# build, whose assertions and overflow checks add about a fifth to a release build's count.
#
# Exit codes: 0 within the limit, 1 above the limit, 2 invalid argument or missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh

# About 2 % above the count, because the C library selects different routines on other processors.
limit=9890
simulator=${WEFT_SIM:-target/debug/weft-sim}
records=10000

profile=no
case "${1-}" in
  "") ;;
  --profile) profile=yes ;;
  *) sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac
command -v valgrind > /dev/null || { echo "valgrind is not installed (apt-get install valgrind)" >&2; exit 2; }
[ -x "$simulator" ] || { echo "$simulator is missing; run scripts/test-simulator.sh scripted" >&2; exit 2; }

out=$(mktemp -d)
trap 'rm -rf "$out"' EXIT
valgrind --tool=callgrind --callgrind-out-file="$out/profile" --toggle-collect='weft::sim::pair::Pair::receive*' \
  "$simulator" receive --records "$records" 2> "$out/said" || { cat "$out/said" >&2; exit 2; }
counted=$(sed -n 's/.*Collected : *//p' "$out/said")
each=$((counted / records))
if [ "$profile" = yes ]; then
  callgrind_annotate --inclusive=yes "$out/profile"
fi
echo "receiving one unbatched record takes $each instructions (limit: $limit)"
# A count of zero means that callgrind did not find the function.
[ "$each" -gt 0 ] && [ "$each" -le "$limit" ]
