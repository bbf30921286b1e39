#!/usr/bin/env bash
# Regenerates the figures of docs/benchmarks.md and the README from one commit, on this machine.
#
#   scripts/bench-docs.sh --traces DIR                 all except churn; resumes if repeated
#   scripts/bench-docs.sh --only churn                 the long run, which states its own commit
#   scripts/bench-docs.sh --only cache,redis --again   replaces their saved results
#   scripts/bench-docs.sh --only lists --partial       rewrites only that table, naming its commit
#   scripts/bench-docs.sh --render COMMIT              only renders that commit's saved results
#
# WEFT_BINARY and WEFT_BENCH_BINARY select a prebuilt agent and weft-bench, which must be release
# builds of the current commit. Relative paths in them start at the repository's root.
# Requires Linux and Python 3.11. Each benchmark reports the other tools that it lacks.
# Exit codes: 0 success, 1 a benchmark failed, 2 invalid arguments, 4 nothing could be measured.
set -euo pipefail

if [[ "$(uname -s)" != Linux ]] || ! command -v python3 >/dev/null; then
  echo "bench-docs: run this on Linux, with Python 3.11 or later installed" >&2
  exit 4
fi
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
# Debian installs servers in sbin, and scripts/install-tools.sh in target/tools.
PATH="$root/target/tools/node/bin:$PATH:/usr/sbin:/usr/local/sbin:$root/target/tools/bin"
exec python3 -B "$root/bench/docs.py" "$@"
