#!/usr/bin/env bash
# Runs the cache tests under AddressSanitizer: the multi-threaded unit tests and the randomised
# interleavings of cache/interleaved/tests. Then runs the resizing of tables under Miri. The cache is
# the only Weft code that manages memory manually.
#
#   scripts/sanitize.sh
#
# Requires Linux on x86-64 or AArch64, any toolchain that builds Weft, and a nightly one with the
# components miri and rust-src. Takes several minutes, mostly to build.
# Exit codes: 0 if all tests pass, otherwise 1 or cargo's exit code.
set -euo pipefail
cd "$(dirname "$0")/.."

rustup run nightly cargo miri --version > /dev/null \
  || { echo "$0: run rustup toolchain install nightly --component miri,rust-src" >&2; exit 1; }

# The sanitizer ships with every toolchain, but its flag is unstable.
export RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=address ${RUSTFLAGS:-}"
# Per-thread slots are leaked deliberately.
export ASAN_OPTIONS="detect_leaks=0:${ASAN_OPTIONS:-}"
target=$(rustc -vV | sed -n 's/^host: //p')
count_passed() {
  awk '1; /^test result/ { passed += $4 } END { if (!passed) print "no test passed"; exit !passed }'
}
# An explicit target keeps the sanitizer out of build scripts and procedural macros.
run() { cargo test --locked --target "$target" "$@" | count_passed; }
# The tests of reclamation would wait for the readers of other tests.
run --package weft-cache --lib -- --test-threads 1
# The sanitizer pads every allocation, so a limit on resident memory does not apply.
run --package weft-mesh --lib -- cache:: --skip memory_use_is_proportional --skip memory_per_entry
run --package weft-cache-interleaved --test interleave
# Each seed is another schedule, with other outcomes of weakly ordered loads.
RUSTFLAGS='' MIRIFLAGS='-Zmiri-many-seeds=0..4 -Zmiri-ignore-leaks' \
  rustup run nightly cargo miri test --locked --package weft-cache --lib resizing::threaded | count_passed
