#!/usr/bin/env bash
# Runs what scripts/test.sh shortens or omits in the libraries: every fixed seed of the tests that
# call `long_sweep` (tests/support/seeds.rs), and the simulations that are ignored as slow.
#
#   scripts/test-sweeps.sh                both of these
#   scripts/test-sweeps.sh DIRECTORY...   only the long sweeps in these source directories
#
# TEST_SEEDS=100..200 replaces the fixed seeds.
# Exit codes: 0 all passed, 2 a wrong argument, any other a failed build or test.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/tests.sh
[[ ${1-} != -h && ${1-} != --help ]] || usage

if [ "${TEST_SEEDS:=all}" = all ]; then
  # Several times the longest sweep, which may also have to share its core.
  test_seconds_max=1200
fi
export TEST_SEEDS

# sweeps_in FILE: prints each test that calls `long_sweep`, or the module if a helper calls it.
sweeps_in() {
  awk -v module="$(sed -E 's,^(.*/)?src/,,; s,(/mod)?\.rs$,/,; s,/,::,g' <<< "$1")" '
    /#\[(tokio::)?test/ { is_test = 1 }
    match($0, /fn [a-z_0-9]+/) { name = is_test ? substr($0, RSTART + 3, RLENGTH - 3) : module; is_test = 0 }
    /long_sweep\(/ { print name }' "$1"
}

files=$(git grep --untracked -l 'long_sweep(' -- "${@:-*.rs}" ':!tests/support') \
  || die "found no long sweep in: $*"
build_library_programs "${server_libraries[@]}" > "$scratch/programs"
list_tests < "$scratch/programs" > "$scratch/all"
filters=()
for file in $files; do
  for filter in $(sweeps_in "$file"); do
    grep -aqF "$filter" "$scratch/all" || die "no test matches $filter; call long_sweep from a test in $file"
    filters+=("$filter")
  done
done
run() {
  (($# > 0)) || list_tests --ignored --skip with_1000_peers < "$scratch/programs" > "$scratch/sweeps"
  list_tests "${filters[@]}" < "$scratch/programs" >> "$scratch/sweeps"
  run_listed "$cores" < "$scratch/sweeps"
}
step "TEST_SEEDS=$TEST_SEEDS" run "$@"
report_tests
[ "$has_failed" = no ]
