#!/usr/bin/env bash
# Runs the fuzz targets under libFuzzer, with assertions and overflow checks.
#
#   scripts/fuzz.sh SECONDS [TARGET...]   runs each target for SECONDS; by default all in fuzz/corpus
#
# Needs a C++ compiler. New inputs stay in target/fuzz/corpus, and failing ones in fuzz/artifacts.
# Exit codes: 0 no finding, 1 a finding or a failed build, 2 a wrong argument.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/steps.sh

[[ ${1-} != -h && ${1-} != --help ]] || usage
[[ ${1-} =~ ^[1-9][0-9]*$ ]] || die "expected the seconds per target (see --help)"
seconds=$1
shift
(($# > 0)) || set -- fuzz/corpus/*
for target in "${@##*/}"; do
  [[ $target && -d fuzz/corpus/$target ]] || die "unknown target: $target (see fuzz/corpus)"
done

host=$(rustc --print host-tuple)
coverage=(-Cllvm-args=-sanitizer-coverage-{level=4,inline-8bit-counters,pc-table,trace-compares})
# Starts from the workspace's versions, to which Cargo adds libFuzzer.
cp Cargo.lock fuzz
# An explicit target keeps the flags from applying to macros and build scripts.
RUSTFLAGS="-Cpasses=sancov-module ${coverage[*]}" step build \
  cargo build --release --manifest-path fuzz/Cargo.toml --target "$host" --target-dir target/fuzz
stop_if_failed

for target in "${@##*/}"; do
  mkdir -p "target/fuzz/corpus/$target" fuzz/artifacts
  WEFT_FUZZ_TARGET=$target step "$target" "target/fuzz/$host/release/decoder" -verbosity=0 \
    -print_final_stats=1 -max_total_time="$seconds" -timeout=60 -artifact_prefix="fuzz/artifacts/$target-" \
    "target/fuzz/corpus/$target" "fuzz/corpus/$target"
done
summary
