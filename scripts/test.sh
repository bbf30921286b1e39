#!/usr/bin/env bash
# Checks everything that CI checks, the tests last.
#
#   scripts/test.sh             as root on Debian: installs the packages that are missing, then runs all
#   scripts/test.sh --no-root   leaves out the tests that need network namespaces, and says so
#   scripts/test.sh quick       format, lints and unit tests only: for between two edits
#
# Exit code: 0 when all passed, 1 when something failed, 2 on a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."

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

# Left out of what ships by default, and of what people build for themselves.
features=weft-store/all,weft-mesh/opentelemetry

step() { printf '\n== %s (after %s s)\n' "$*" "$SECONDS" >&2; }
die() { echo "scripts/test.sh: $*" >&2; exit 2; }
lint() {
  cargo clippy --workspace --features "$features" --all-targets --locked -- -D warnings
  # The library alone, as someone embeds it, and as its tests use it.
  cargo clippy -p weft-mesh --lib --locked -- -D warnings
  cargo clippy -p weft-mesh --lib --features sim --locked -- -D warnings
  # The admin interface, as a service takes it.
  cargo clippy -p weft-agent --lib --no-default-features --locked -- -D warnings
}

if [ "$quick" = yes ]; then
  step "format"
  cargo fmt --all --check
  step "lints"
  lint
  # Random runs of the simulator take longer than all others, and one needs a program that only the full
  # run fetches.
  step "unit tests, without the simulator's and Prometheus' check of the metrics"
  if cargo nextest --version > /dev/null 2>&1; then
    cargo nextest run --workspace --locked --lib --bins \
      -E 'not test(/^sim::/) and not test(prometheus_has_no_complaint)'
  else
    cargo test --workspace --locked --lib --bins -- --skip sim:: --skip prometheus_has_no_complaint
  fi
  exit
fi

# What a package is needed for is told by a command it brings.
missing=()
need() {
  command -v "$1" > /dev/null || [ -x "/usr/sbin/$1" ] || missing+=("$2")
}
need cc gcc # a dependency of the directory is in C
need systemd-analyze systemd # checks the unit
need valgrind valgrind # counts instructions
# Servers that stores are tested with, on ports of their own.
need redis-server redis-server
need mariadbd mariadb-server-core
need my_print_defaults mariadb-client-core
compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
if [ "$root" = yes ]; then
  need ip iproute2
  need iptables iptables
  need faketime faketime # gives agents wrong calendars
fi
if [ "${#missing[@]}" -gt 0 ]; then
  if [ "$(id -u)" = 0 ] && command -v apt-get > /dev/null; then
    step "installing ${missing[*]}"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" > /dev/null
  else
    die "missing Debian packages: apt-get install -y ${missing[*]}"
  fi
fi
command -v cargo > /dev/null || die "missing: cargo; install Rust from https://rustup.rs"
for component in fmt clippy; do
  cargo "$component" --version > /dev/null 2>&1 || die "missing: cargo $component; rustup component add rustfmt clippy"
done
if [ "$root" = yes ] && [ "$(id -u)" != 0 ]; then
  die "the tests in network namespaces need root; run as root, or leave them out with --no-root"
fi
# iptables and ip live there on Debian, and a user's PATH may lack it.
export PATH="$PATH:/usr/sbin:/sbin:$PWD/target/tools/usr/bin"

# Checks the metrics. Its package would start a server, so only the program is taken out of it.
if ! command -v promtool > /dev/null; then
  command -v apt-get > /dev/null || die "missing: promtool, which comes with Prometheus"
  step "fetching promtool"
  mkdir -p target/tools
  # A new machine has no list of packages yet.
  apt-cache show prometheus > /dev/null 2>&1 || apt-get update -qq
  (cd target/tools && apt-get download -qq prometheus && dpkg-deb -x prometheus_*.deb . && rm prometheus_*.deb)
fi

step "format"
cargo fmt --all --check

step "lints"
lint

step "documentation"
RUSTDOCFLAGS="-D warnings" cargo doc --workspace --features "$features" --no-deps --document-private-items --locked --quiet

if command -v shellcheck > /dev/null; then
  step "scripts"
  shellcheck scripts/*.sh packaging/*.sh .ci/run
fi
if command -v vagrant > /dev/null; then
  step "Vagrantfile"
  home=$(mktemp -d)
  VAGRANT_HOME="$home/home" VAGRANT_DOTFILE_PATH="$home/state" vagrant validate
  rm -rf "$home"
fi

# Licences and sources follow from what is on this machine; advisories from a database on the network.
if cargo deny --version > /dev/null 2>&1; then
  step "dependencies: licences, sources, bans"
  cargo deny --locked --log-level error check bans licenses sources
  step "dependencies: advisories"
  if cargo deny --locked --log-level off fetch db; then
    cargo deny --locked --log-level error check --disable-fetch advisories
  else
    echo "left out: known weaknesses of dependencies (the RustSec database can't be fetched)" >&2
  fi
else
  echo "left out: licences and known weaknesses of dependencies (cargo install --locked cargo-deny)" >&2
fi

step "examples"
# With the features of the tests below, so that nothing is built twice.
cargo build --workspace --features "$features" --locked --quiet --examples
for example in embed logout shop regions purge service sessions; do
  timeout 60 "target/debug/examples/$example"
done

step "documentation tests"
cargo test --workspace --features "$features" --doc --locked --quiet

step "simulated meshes"
cargo build --release --locked --package weft-sim
# The same seeds each time, then some that nobody has seen.
target/release/weft-sim --seeds 2000 --from 1 --minutes 2
target/release/weft-sim --seeds 100000 --minutes 1
# A seed gives the same run each time.
again() { target/release/weft-sim --seeds 60 --from 500 --output json; }
first=$(again)
[ "$first" = "$(again)" ] || { echo "seeds 500 to 559 came out differently the second time" >&2; exit 1; }
# Two to four regions, whose gateways and links end at any moment.
target/release/weft-sim regions --seeds 100 --from 1
target/release/weft-sim regions --small --seeds 500 --from 1
# Each mechanism that is switched off must be missed.
target/release/weft-sim plants
# What a mesh costs: exit 1 when the tree reaches too few, or sends too much.
target/release/weft-sim scale --peers 5,50 --loaded 100

step "what a record costs its receiver"
scripts/receiver-cost.sh

step "tests"
if cargo nextest --version > /dev/null 2>&1; then
  filter=()
  if [ "$root" = no ]; then
    filter=(-E 'not (kind(test) and test(/netns/))')
  fi
  cargo nextest run --workspace --features "$features" --locked "${filter[@]}"
else
  skip=()
  if [ "$root" = no ]; then
    skip=(--skip netns)
  fi
  # Without nextest's groups, tests that share the machine's network go one at a time.
  cargo test --workspace --features "$features" --locked --lib --bins
  cargo test --workspace --features "$features" --locked --test '*' -- --test-threads=1 "${skip[@]}"
fi
if [ "$root" = no ]; then
  echo "left out: tests in network namespaces (--no-root)" >&2
fi
