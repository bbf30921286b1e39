#!/usr/bin/env bash
# Builds the simulator for long campaigns, for this processor and guided by a profile, and runs it.
#
#   scripts/campaign.sh --seeds 100000          all arguments are those of weft-sim
#   scripts/campaign.sh regions --seeds 5000
#
# A seed gives the same run as in any other build. The first build takes some minutes, and needs
# llvm-profdata: rustup component add llvm-tools. Remove target/campaign/weft-sim.profdata for a new profile.
#
# Exit code: that of weft-sim; 2 when a tool is missing.
set -euo pipefail
cd "$(dirname "$0")/.."

case ${1-} in
  -h | --help) sed -n '2,10s/^# \{0,1\}//p' "$0"; exit 0 ;;
esac

host=$(rustc --print host-tuple)
PATH="$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH"
counts=$PWD/target/campaign/counts
profile=$PWD/target/campaign/weft-sim.profdata
sim=target/$host/campaign/weft-sim

# With a target, the flags don't reach macros and build scripts.
build() {
  RUSTFLAGS="--cfg campaign -Ctarget-cpu=native $1" \
    cargo build --locked --profile campaign --target "$host" --package weft-sim
}

if [ ! -f "$profile" ]; then
  command -v llvm-profdata > /dev/null || { echo "missing: llvm-profdata; rustup component add llvm-tools" >&2; exit 2; }
  build "-Cprofile-generate=$counts"
  rm -rf "$counts"
  # Threads would fight over the counters.
  "$sim" --seeds 60 --from 1 --threads 1 > /dev/null
  "$sim" regions --small --seeds 60 --from 1 --threads 1 > /dev/null
  "$sim" regions --seeds 6 --from 1 --threads 1 > /dev/null
  llvm-profdata merge --output "$profile" "$counts"
fi
build "-Cprofile-use=$profile"

# As a batch job, a run is not interrupted each time that it wakes the thread which drops values.
if command -v chrt > /dev/null; then
  exec chrt --batch 0 "$sim" "$@"
fi
exec "$sim" "$@"
