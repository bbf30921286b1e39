#!/usr/bin/env bash
# Counts the instructions of a `get_or_load` that misses and evicts, and enforces a limit.
#
#   scripts/miss-cost.sh              print the count
#   scripts/miss-cost.sh --profile    also print a per-function profile
#
# One thread loads new 24-byte keys into a full cache with a time to live. The loader returns at
# once. scripts/lib/instructions.sh describes the build.
#
# Exit codes: 0 within the limit, 1 above the limit, 2 invalid argument or missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/instructions.sh

count_instructions "${1-}" 'Instructions of a miss that loads and evicts' 7750 \
  weft_sim::miss::load_counted miss --misses
