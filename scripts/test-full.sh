#!/usr/bin/env bash
# Runs the suites of checks that scripts/test.sh omits, and reuses its builds. Needs Linux.
#
#   scripts/test-full.sh [--no-root] [SUITE...]   by default all of these:
#
#   lint            the formatters, linters and type checkers that compile no Rust
#   clippy          Clippy, the order of layers, and the Rust programs of 0.1.3
#   agents          agents with servers, in network namespaces or alone on the machine (root)
#   units           the unit tests of the stores, brokers, sinks and Redis commands
#   servers         stores, brokers, sinks, Redis commands and staleness, with real servers
#   sources         agents that follow PostgreSQL, with standbys, migrations and faults
#   mysql           the SQL store on the newest MySQL
#   clusters        brokers, sinks and locks on NATS and Redis clusters that lose a server
#   compat          the stored data of every release
#   python          the Python package, also in real servers with PostgreSQL, and on MySQL
#   node            the Node.js package, with agents, PostgreSQL, and Rust and Python peers (root)
#   counts          the instructions of a cache miss
#   interpreters    the Python package on the oldest and the newest Python, Django and SQLAlchemy
#   sweeps          every fixed seed of the long sweeps, and the slow simulations
#   clients         Redis clients and frameworks (root)
#   browsers        the dashboard and the browser store (root)
#   old-releases    mixed versions, rolling upgrades and rollbacks with 0.1.3, in all languages (root)
#   docs            the manual's examples and links, rustdoc and the demo
#   benchmarks      the tests of the benchmarks (root)
#   platforms       macOS, smaller feature sets, packages and the Vagrantfile
#   containers      the image, manifests and example on Kubernetes, Docker, IPv6 and multicast (root)
#   systemd         the Debian package in a virtual machine with systemd as PID 1 (root)
#   macos-limits    the basic tier with only 127.0.0.1 and a soft limit of 256 open files (root)
#   interleavings   the cache under a test scheduler
#   simulator       weft-sim's seeds, injected bugs and instructions per received record
#
#   --no-root   omits the tests that need root, and says so
#   --list      prints the names of the suites
#
# It installs the tools of the selected suites. Without root, it lists missing Debian packages.
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/suites.sh

mapfile -t known < <(sed -n 's/^#   \([a-z][a-z-]*\)  .*/\1/p' scripts/test-full.sh)
suites=()
for arg in "$@"; do
  case $arg in
    --no-root) root_options=(--no-root) ;;
    --list) printf '%s\n' "${known[@]}"; exit ;;
    -h | --help) usage ;;
    *)
      [[ $arg && ${tools[$arg]+known} ]] || die "unknown suite: $arg (known: ${known[*]})"
      [[ " ${suites[*]} " == *" $arg "* ]] || suites+=("$arg")
      ;;
  esac
done
((${#suites[@]} > 0)) || suites=("${known[@]}")

needed=()
for suite in "${suites[@]}"; do
  for tool in ${tools[$suite]}; do
    if [ "$tool" != root ]; then
      needed+=("$tool")
    elif ((${#root_options[@]} == 0)); then
      [ "$(id -u)" = 0 ] || die "some tests of $suite need root; run as root, or omit them with --no-root"
      needed+=(ip iptables)
    fi
  done
done
use_pinned_toolchain

# phase PHASE SUITE: runs a suite's function, if it has one.
phase() {
  local function=$1_${2//-/_}
  if declare -F "$function" > /dev/null; then "$function"; fi
}

# Builds each suite while the previous ones run, and reports whether its tests can start.
background() {
  local suite
  for suite in "${suites[@]}"; do
    has_failed=no
    phase build "$suite"
    echo "$has_failed" >&3
  done 3> "$scratch/built"
  for suite in "${suites[@]}"; do phase check "$suite"; done
}

((${#needed[@]} == 0)) || step "install tools" scripts/install-tools.sh "${needed[@]}"
[ "$has_failed" = no ] || exit 2
mkfifo "$scratch/built"
start background
echo "building in the background; its output is in $scratch/background.log"
for suite in "${suites[@]}"; do
  read -r -u 3 has_failed || has_failed=yes
  if [ "$has_failed" = no ]; then
    phase test "$suite"
  else
    echo "FAILED  $suite was not built, so its tests did not run" | tee -a "$scratch/steps"
  fi
done 3< "$scratch/built"
finish background

summary
((${#root_options[@]} == 0)) || echo "omitted: tests that need root (--no-root)"
