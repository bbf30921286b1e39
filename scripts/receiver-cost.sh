#!/usr/bin/env bash
# Counts the instructions a peer executes to receive one unbatched record, and enforces a limit.
#
#   scripts/receiver-cost.sh              print the count
#   scripts/receiver-cost.sh --profile    also print a per-function profile
#
# Runs a deterministic weft-sim scenario under valgrind's callgrind: one record per millisecond,
# each in its own packet, for a key that the receiver has cached. The count covers all of the
# receiver's protocol work: verifying and decoding the packet, appending to the repair log, evicting
# the oldest record, applying, repeating, and running due timers. It excludes system calls, clocks and
# watchers. scripts/lib/instructions.sh describes the build.
#
# Exit codes: 0 within the limit, 1 above the limit, 2 invalid argument or missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/instructions.sh

simulator=${WEFT_SIM:-target/debug/weft-sim}
[ -x "$simulator" ] || { echo "$simulator is missing; run scripts/test-simulator.sh scripted" >&2; exit 2; }
count_instructions "${1-}" 'Instructions to receive one unbatched record' 9950 \
  '<weft::sim::pair::Pair>::receive' "$simulator" receive --records
