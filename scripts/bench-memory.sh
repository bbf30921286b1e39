#!/usr/bin/env bash
# Measures the agent's memory against its limit and against redis-server, and what small changes of
# large data cost. Builds the agent in release mode, and takes about seven minutes after that.
#
#   scripts/bench-memory.sh
#   scripts/bench-memory.sh --only limit trims
#   scripts/bench-memory.sh --only shapes                memory by data shape, against Redis
#   scripts/bench-memory.sh --only save --save-mb 50     the default of 1 GB needs 2 GiB of memory
#   WEFT_BINARY=/usr/bin/weft scripts/bench-memory.sh    measures that agent instead of building one
#
# Requires Linux, Python 3.11 and redis-server. The servers run on free loopback ports.
# Exit codes: 0 all targets met, 1 one was not, 2 invalid arguments, 4 the benchmark failed to run.
set -euo pipefail
exec python3 -B "$(dirname "$0")/../bench/memory.py" "$@"
