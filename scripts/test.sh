#!/usr/bin/env bash
# Runs the basic tier of tests: unit tests, simulator seeds, and real agents on loopback.
# Needs only Rust and a C compiler, and installs nothing. scripts/test-full.sh runs the rest.
#
#   scripts/test.sh         the whole tier
#   scripts/test.sh quick   only the unit tests and seeds
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh

quick=no
for arg in "$@"; do
  case $arg in
    quick) quick=yes ;;
    --no-root) ;; # this tier never needs root
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
command -v cargo > /dev/null || die "cargo is missing; install Rust from https://rustup.rs"
command -v cc > /dev/null || die "a C compiler is missing; install gcc or clang"
cores=$(getconf _NPROCESSORS_ONLN)
! command -v nproc > /dev/null || cores=$(nproc) # respects CPU affinity

# build LIST SELECTION...: builds tests, and adds the directory and program of each to a list.
build() {
  local list=$1
  shift
  run_tests "$@" --no-run --message-format json-render-diagnostics \
    | sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"test":true},"features".*"executable":"\([^"]*\)".*|\1"\2|p' \
      >> "$scratch/$list"
}

# run_one DIRECTORY PROGRAM TEST: runs a test, and prints its output only if it fails.
run_one() {
  local log=$scratch/$$.out command=("$2" --exact "$3")
  # The same limit as in .config/nextest.toml. macOS has no `timeout`.
  ! command -v timeout > /dev/null || command=(timeout --foreground 240 "${command[@]}")
  if (cd "$1" && "${command[@]}") > "$log" 2>&1 < /dev/null; then
    grep -a '^test result' "$log" | tail -n 1 >> "$scratch/results"
    printf .
  else
    printf '\nFAILED after %d s: %s --exact %s\n%s\n' "$SECONDS" "$2" "$3" "$(cat "$log")"
    return 1
  fi
}
export -f run_one
export scratch

# run LIST CONCURRENCY: runs each test in its own process, as nextest would if it were installed.
run() {
  local directory program name
  while IFS='"' read -r directory program; do
    "$program" --list --format terse | while read -r name _; do
      printf '%s\0' "$directory" "$program" "${name%:}"
    done
  done < "$scratch/$1" > "$scratch/tests"
  [ -s "$scratch/tests" ] || die "cargo reported no tests"
  xargs -0 -n 3 -P "$2" bash -c 'run_one "$@"' bash < "$scratch/tests"
  echo
}

build_unit_tests() {
  # Only this build has injected bugs and their checkers, so the agent is tested as it ships. It
  # comes first because it uses one core, and the agents on loopback can use the other.
  build all -p weft-mesh --lib --features weft-mesh/planted
  build all "${basic_packages[@]}" --tests
  build all -p weft-mesh --test '*'
  grep -v '/deps/process-[^/]*$' "$scratch/all" | sort > "$scratch/unit"
}

builds() { step "build the unit tests" build_unit_tests; }

if [ "$quick" = yes ]; then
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

summary
awk '{ passed += $4; failed += $6; ignored += $8 }
  END { print passed " passed, " failed " failed, " ignored " skipped" }' "$scratch/results"
[ "$quick" = no ] || echo "Not run: agents on loopback. Omit \`quick\` to include them."
cat << TEXT

Not run here; scripts/test-full.sh runs these:
  - stores, brokers, sinks, Redis clients and Prometheus rules against real servers
  - the Python package, under gunicorn, uvicorn and Celery
  - the dashboard in Chromium, and the browser store in Chromium and Firefox
  - agents in network namespaces, and tests that need a process or the machine to themselves
  - the long simulator runs, the search for injected bugs, and the cache's thread interleavings
  - compatibility with earlier releases, and mixed versions
  - lints, examples, benchmark tests, packaging and the macOS check
TEXT
