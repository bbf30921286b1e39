#!/usr/bin/env bash
# Runs everything that CI checks, and prints the duration of each step.
#
#   scripts/test.sh             all checks; as root on Debian, installs missing tools first
#   scripts/test.sh --no-root   omits the tests that need network namespaces, and says so
#   scripts/test.sh quick       formatting, lints and unit tests only
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."

# Lints and the instruction limit depend on the compiler version.
toolchain=1.95.0
# One feature set for every command, so that each crate is built once per profile.
workspace=(--workspace --locked --features "weft-store/all,weft-broker/locks,weft-broker/presets,weft-mesh/opentelemetry")
# The tests that start real processes or servers.
integration='binary(=process) or binary(=stores) or binary(=bench) or binary(=traces) or binary(=no_run)'
integration+=' or binary(=differential) or binary(=server) or binary(=brokers) or binary(=sinks)'
simulator=target/debug/weft-sim

root=yes
quick=no
for arg in "$@"; do
  case $arg in
    quick) quick=yes ;;
    --no-root) root=no ;;
    -h | --help) sed -n '2,8s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) echo "unknown argument: $arg (see --help)" >&2; exit 2 ;;
  esac
done

die() { echo "scripts/test.sh: $*" >&2; exit 2; }

command -v cargo > /dev/null || die "cargo is missing; install Rust from https://rustup.rs"
command -v cc > /dev/null || die "a C compiler is missing; install gcc"
if [[ $(rustc --version) != "rustc $toolchain "* ]]; then
  command -v rustup > /dev/null || die "the checks need Rust $toolchain; install it, or rustup"
  rustup run "$toolchain" cargo clippy --version > /dev/null 2>&1 \
    || rustup toolchain install "$toolchain" --profile minimal --component clippy,rustfmt
  export RUSTUP_TOOLCHAIN=$toolchain
fi
if [ "$quick$root" = noyes ] && [ "$(id -u)" != 0 ]; then
  die "the tests in network namespaces need root; run as root, or omit them with --no-root"
fi

export PATH="$PATH:/usr/sbin:/sbin:$PWD/target/tools/bin"
export CARGO_TARGET_DIR=$PWD/target
export PROPTEST_RNG_SEED=1
if [ "$quick" = no ]; then
  # Debug information and incremental builds only slow down a full run.
  export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
fi
scratch=$(mktemp -d)
background=
cleanup() {
  [ -z "$background" ] || kill -- "-$background" 2> /dev/null || true
  rm -rf "$scratch"
}
trap cleanup EXIT

# step NAME COMMAND...: runs a check, and records its duration and result.
step() {
  local name=$1 began=$SECONDS status
  shift
  printf '\n== %s\n' "$name"
  # Bash ignores `set -e` inside a condition, so the status is read afterwards.
  set +e
  (set -e; "$@") 2>&1
  status=$?
  set -e
  local result=ok
  ((status == 0)) || result=FAILED
  printf '%5d s  %-6s  %s\n' $((SECONDS - began)) "$result" "$name" | tee -a "$scratch/steps"
}

stop_if_failed() {
  if grep -q FAILED "$scratch/steps"; then
    printf '\n== summary\n'
    cat "$scratch/steps"
    exit 1
  fi
}

install_tools() {
  scripts/install-tools.sh
  [ "$quick" = yes ] || scripts/test-clients.sh install
  [ "$quick" = yes ] || scripts/test-dashboard.sh install
  [ "$quick" = yes ] || scripts/test-browser.sh install
}

list_tests() {
  cargo metadata --format-version 1 --locked --all-features > "$scratch/cargo.json"
  cargo nextest list "${workspace[@]}" --list-type binaries-only --message-format json > "$scratch/binaries.json"
}

# Runs prebuilt tests, without waiting for the lock that other cargo commands hold.
run_tests() {
  cargo nextest run --cargo-metadata "$scratch/cargo.json" --binaries-metadata "$scratch/binaries.json" "$@" 2>&1 \
    | tee -a "$scratch/tests"
}

lint_rust() {
  cargo clippy "${workspace[@]}" --all-targets -- -D warnings
  # The feature sets that applications use.
  cargo clippy --locked -p weft-mesh --lib -- -D warnings
  cargo clippy --locked -p weft-mesh --lib --features sim -- -D warnings
  cargo clippy --locked -p weft-agent --lib --no-default-features -- -D warnings
  cargo clippy --locked -p weft-agent --lib --no-default-features --features cli -- -D warnings
  cargo clippy --locked -p weft-broker --lib -- -D warnings
}

lint_other_files() {
  cargo fmt --all --check
  shellcheck scripts/*.sh packaging/*.sh .ci/run
  VAGRANT_HOME="$scratch/vagrant" VAGRANT_DOTFILE_PATH="$scratch/vagrant-state" VAGRANT_CHECKPOINT_DISABLE=1 \
    vagrant validate --ignore-provider
  # Advisories change while the code does not, so they are checked before a release instead.
  cargo deny --locked --log-level error check bans licenses sources
}

run_examples() {
  local source
  for source in examples/*.rs store/examples/*.rs; do
    # An integration test runs the tutorial's server.
    [ "$source" = examples/tutorial.rs ] || timeout 120 "target/debug/examples/$(basename "$source" .rs)"
  done
}

# `--test cost` selects the simulator while keeping the features of the test build, whose
# dependencies are reused.
build_simulator() {
  cargo test "${workspace[@]}" --config scripts/optimized-simulator.toml --test cost --no-run --quiet
}

simulate() {
  # Separate processes are faster than threads, which interrupt each other to reclaim memory.
  xargs --verbose --max-procs "$(nproc)" -L 1 "$simulator" << RUNS
plants
--threads 1 --seeds 300 --from 1
--threads 1 --seeds 300 --from 301
regions --threads 1 --seeds 50 --from 1
regions --threads 1 --seeds 50 --from 51
regions --threads 1 --small --seeds 250 --from 1
regions --threads 1 --small --seeds 250 --from 251
regions --threads 1 --broker --small --seeds 60 --from 1
causal --threads 1 --seeds 60 --from 1
causal --threads 1 --regions --seeds 10 --from 1
causal --threads 1 --regions --small --seeds 60 --from 1
strong --threads 1 --seeds 50 --from 1
strong --threads 1 --seeds 50 --from 51
scale --peers 5,50 --loaded 100
RUNS
  # A seed must replay exactly.
  "$simulator" --seeds 60 --from 500 --output json > "$scratch/first"
  "$simulator" --seeds 60 --from 500 --output json | diff "$scratch/first" -
  "$simulator" strong --seeds 10 --from 101 > "$scratch/first"
  "$simulator" strong --seeds 10 --from 101 | diff "$scratch/first" -
}

cpu_bound_checks() {
  step "build the simulator" build_simulator
  # Cargo commands wait for each other's lock, but the simulator can use the cores they leave idle.
  {
    step "simulator" simulate
    step "instructions per received record" env WEFT_SIM="$simulator" scripts/receiver-cost.sh
  } > "$scratch/simulator" &
  step "Clippy" lint_rust
  step "rustdoc" env RUSTDOCFLAGS="-D warnings" cargo doc "${workspace[@]}" --no-deps --document-private-items --quiet
  step "documentation examples" cargo test "${workspace[@]}" --doc --quiet
  wait $!
  cat "$scratch/simulator"
}

step "install tools" install_tools &
installer=$!
step "build the tests" cargo test "${workspace[@]}" --no-run
wait "$installer"
grep -q 'FAILED  install tools' "$scratch/steps" && exit 2
stop_if_failed
list_tests
if [ "$quick" = no ]; then
  # Many tests only wait, so the other checks run beside them on idle CPU time, in a process group
  # that `cleanup` can end.
  set -m
  (chrt --idle --pid 0 "$BASHPID" && cpu_bound_checks) > "$scratch/background" 2>&1 < /dev/null &
  background=$!
  set +m
fi
step "unit tests" run_tests -E "not ($integration)"
step "formatting, scripts and licences" lint_other_files
stop_if_failed

if [ "$quick" = yes ]; then
  step "Clippy" lint_rust
else
  filter=$integration
  options=()
  if [ "$root" = no ]; then
    filter="($filter) and not test(/netns/)"
    options+=(--no-root)
  fi
  step "integration tests" run_tests --profile integration -E "$filter"
  step "Redis clients" scripts/test-clients.sh "${options[@]}"
  step "dashboard" scripts/test-dashboard.sh "${options[@]}"
  step "browser store" scripts/test-browser.sh
  step "examples" run_examples
  step "demo" timeout 300 target/debug/weft demo
  echo "waiting for Clippy, rustdoc and the simulator"
  wait "$background" || echo "        FAILED  background checks" >> "$scratch/steps"
  background=
  cat "$scratch/background"
fi

stop_if_failed
printf '\n== summary\n'
cat "$scratch/steps"
printf '%5d s  in total; some steps overlap\n' "$SECONDS"
[ "$root" = yes ] || echo "omitted: tests in network namespaces (--no-root)"
grep -a 'Summary' "$scratch/tests"
