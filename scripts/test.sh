#!/usr/bin/env bash
# Runs the basic tier of tests: the unit tests of the mesh, the cache, strong mode and the agent, a
# few simulator seeds, and real agents on loopback.
# Needs only Rust and a C compiler, and installs nothing. scripts/test-full.sh runs the rest.
#
#   scripts/test.sh                    the whole tier
#   scripts/test.sh quick              only the unit tests and seeds
#   scripts/test.sh PACKAGE [FILTER]   one package's tests whose names contain FILTER, built
#                                      incrementally; `mesh` is short for `weft-mesh`
#
# Options for a package:
#   --lib         only its unit tests
#   --test NAME   only this integration test, which may be one that needs servers
#   --ignored     only the tests that are slow, or need root or another program
#   --nocapture   also prints the output of tests that pass
#
# TEST_SEEDS=17..20 gives every sweep these seeds, and TEST_SEEDS=all runs long sweeps in full.
# Either raises the time limit of a test from four minutes to a day.
# Exit codes: 0 all passed, 1 a check failed or no test ran, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/tests.sh

selection='' filter='' targets=() ignored=''
while (($# > 0)); do
  case $1 in
    --lib) targets+=("$1") ;;
    --test) (($# > 1)) || die "--test needs a name (see --help)"; targets+=("$1=$2"); shift ;;
    --ignored) ignored=$1 ;;
    --nocapture) export RUST_TEST_NOCAPTURE=1 ;;
    --no-root) ;; # this tier never needs root
    -h | --help) usage ;;
    -*) die "unknown option: $1 (see --help)" ;;
    *)
      [ -z "$filter" ] || die "expected one filter, but got $filter and $1"
      if [ -z "$selection" ]; then selection=$1; else filter=$1; fi
      ;;
  esac
  shift
done
command -v cargo > /dev/null || die "cargo is missing; install Rust from https://rustup.rs"
command -v cc > /dev/null || die "a C compiler is missing; install gcc or clang"

# build LIST SELECTION...
build() { build_programs "${@:2}" > "$scratch/$1"; }

# run LIST CONCURRENCY
run() { list_tests ${ignored:+"$ignored"} "$filter" < "$scratch/$1" | run_listed "$2"; }

build_unit_tests() {
  build_library_programs -p weft-agent -p weft-demo | grep -v '/process-[^/]*$' | sort > "$scratch/unit"
}

builds() { step "build the unit tests" build_unit_tests; }

test_tier() {
  [ -z "$filter${targets[*]-}$ignored" ] || die "filters and options need a package (see --help)"
  if [ "$selection" = quick ]; then
    builds
  else
    step "build the agent" build process -p weft-agent --test process
    stop_if_failed
    start builds
    # These mostly wait for timers, so several share a core.
    step "agents on loopback" run process $((cores + 2))
    finish builds
  fi
  step "unit tests and simulator seeds" run unit $((cores + 1))
  report_tests
  summary
  [ "$selection" != quick ] || echo "Not run: agents on loopback. Omit \`quick\` to include them."
  echo "scripts/test-full.sh --help lists the suites that this tier omits."
}

test_package() {
  local package=weft-${selection#weft-} packages options=("${targets[@]:---tests}")
  packages=$(sed -n 's/^name = "weft-\(.*\)"/\1/p' Cargo.lock | xargs)
  [[ " $packages " == *" ${package#weft-} "* ]] || die "unknown package: $selection (known: $packages)"
  [ "$package" != weft-python ] || die "pytest tests this package; run scripts/test-full.sh python"
  [ "$package" != weft-mesh ] || options+=(--features weft-mesh/planted)
  # A new commit would otherwise rebuild the agent.
  export WEFT_COMMIT=${WEFT_COMMIT-dev}
  unset CARGO_INCREMENTAL
  step "build $package" build package -p "$package" "${options[@]}" --config scripts/incremental.toml
  [ "$has_failed" = no ] || exit 1
  step "test $package" run package $((cores + 1))
  report_tests
  if grep -q ^skipped "$scratch/results" && ! grep -qv ^skipped "$scratch/results"; then
    echo "$0: every matching test is ignored; add --ignored to run them" >&2
    exit 1
  fi
  [ "$has_failed" = no ]
}

case $selection in
  '' | quick) test_tier ;;
  *) test_package ;;
esac
