#!/usr/bin/env bash
# Runs every check that scripts/test.sh omits: servers, browsers, network namespaces, the simulator,
# lints, packaging and mixed versions. Needs Linux, and reuses the builds of scripts/test.sh.
#
#   scripts/test-full.sh                 as root on Debian, installs missing tools first
#   scripts/test-full.sh --no-root       omits the tests that need network namespaces, and says so
#   scripts/test-full.sh --build-ahead   only runs the builds that can overlap scripts/test.sh
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh

# Ignored tests that do not belong here: benchmarks, long runs, and those of scripts/compat.sh.
excluded='test(/is_measured|long_run_of|with_1000_peers|mixed_versions/)'
options=()
build_ahead=no
for arg in "$@"; do
  case $arg in
    --no-root) options=(--no-root) excluded+=' or test(/netns|from_a_pid_namespace/)' ;;
    --build-ahead) build_ahead=yes ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
if ((${#options[@]} == 0)) && [ "$(id -u)" != 0 ]; then
  die "the tests in network namespaces need root; run as root, or omit them with --no-root"
fi
use_pinned_toolchain

install_tools() {
  scripts/install-tools.sh
  scripts/test-clients.sh install
  scripts/test-dashboard.sh install
  scripts/test-browser.sh install
}

# build LIST SELECTION...: builds tests for `run`.
build() {
  cargo nextest list --locked -p weft-features "${@:2}" --list-type binaries-only --message-format json \
    > "$scratch/$1.json"
}

# run LIST ARGUMENT...: runs built tests, without waiting for the lock of a build in the background.
run() {
  cargo nextest run --cargo-metadata "$scratch/cargo.json" --binaries-metadata "$scratch/$1.json" "${@:2}"
}

build_tests() {
  cargo metadata --format-version 1 --locked --all-features > "$scratch/cargo.json"
  build basic "${basic_packages[@]}" --tests
  build servers --package=weft-{broker,resp,store} --test={brokers,differential,sinks,stores}
  # Every other package, so that a new one is tested by default.
  build others --workspace "${basic_packages[@]/--package/--exclude}" --exclude=weft-{mesh,sim,tidy} --tests
  cargo build --locked --workspace --exclude weft-sim --examples
}

run_examples() {
  local source
  for source in examples/*.rs store/examples/*.rs; do
    # An integration test runs the tutorial's server.
    [ "$source" = examples/tutorial.rs ] || timeout 120 "target/debug/examples/$(basename "$source" .rs)"
  done
}

# Tests the code that replaces Linux's interfaces on macOS.
portable_agent() {
  # This build replaces target/debug/weft. Selecting the usual one again only restores the link.
  trap 'build process -p weft-agent --test process' EXIT
  build portable -p weft-agent --test process --features weft-agent/portable
  run portable --profile integration -E 'test(/portability|strong::cli::supervision|process_start_time|embedded_admin/)'
}

# These have target directories of their own, so they wait for no other build.
separate_builds() {
  step "build the last release" scripts/compat.sh build fc357ba
  step "build the Python wheel" scripts/test-python.sh install
  step "macOS" scripts/check-macos.sh
  step "Clippy" scripts/lint.sh clippy
}

lints() {
  step "Clippy for smaller feature sets" scripts/lint.sh features
  step "rustdoc" scripts/lint.sh rustdoc
  step "packaged crates" scripts/check-packages.sh
  step "formatting, scripts, licences and layers" scripts/lint.sh files tidy
}

simulator() {
  step "simulator: build and scripted tests" scripts/test-simulator.sh scripted
  step "instructions per received record" scripts/receiver-cost.sh
  step "simulator: seeds and injected bugs" scripts/test-simulator.sh seeds
}

if [ "$build_ahead" = yes ]; then
  separate_builds
  summary
  exit
fi

start separate_builds
step "install tools" install_tools
! grep -q FAILED "$scratch/steps" || exit 2
step "build the tests" build_tests
stop_if_failed
step "documentation examples" run_tests --workspace --exclude weft-sim --doc -- --quiet --test-threads 4
start simulator
start lints
step "agents with servers or in namespaces" run basic --profile integration --run-ignored only -E "not ($excluded)"
step "stores, brokers and sinks" run servers --profile integration
step "interleavings, compatibility and benchmarks" run others --profile integration -E "not ($excluded)"
step "Redis clients" scripts/test-clients.sh "${options[@]}"
step "dashboard" scripts/test-dashboard.sh "${options[@]}"
step "browser store" scripts/test-browser.sh
step "web site" scripts/docs.sh site
step "examples" run_examples
step "demo" timeout 300 target/debug/weft demo
step "archive, .deb and image" scripts/check-release.sh --binary target/debug/weft
finish separate_builds
step "Python package" scripts/test-python.sh lint test
step "mixed versions" scripts/compat.sh fc357ba
step "portable agent" portable_agent
finish lints
finish simulator

summary
((${#options[@]} == 0)) || echo "omitted: tests in network namespaces (--no-root)"
