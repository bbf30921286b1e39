#!/usr/bin/env bash
# Checks for the tools that scripts/test.sh needs. As root on Debian, installs the missing ones.
#
# Exit codes: 0 all tools are present, 2 a tool is missing and cannot be installed.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$PWD/target/tools
export PATH="$tools/node/bin:$PATH:/usr/sbin:/sbin:$tools/bin"
mkdir -p "$tools/bin"

die() { echo "scripts/install-tools.sh: $*" >&2; exit 2; }
has() { command -v "$1" > /dev/null; }

# need COMMAND PACKAGE
missing=()
need() { has "$1" || missing+=("$2"); }
need chromium chromium
need curl curl
need faketime faketime
need ip iproute2
need iptables iptables
need mariadbd mariadb-server-core
need my_print_defaults mariadb-client-core
need node nodejs
need npm npm
need openssl openssl
need redis-benchmark redis-tools
need redis-server redis-server
need shellcheck shellcheck
need systemd-analyze systemd
need vagrant vagrant
need valgrind valgrind
python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
if ((${#missing[@]} > 0)); then
  if [ "$(id -u)" != 0 ] || ! has apt-get; then
    die "missing tools; install these Debian packages: ${missing[*]}"
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" > /dev/null
fi

# Installing the prometheus package would start a server, so its programs are extracted instead.
if ! has promtool || ! has prometheus; then
  has apt-get || die "prometheus or promtool is missing; install Prometheus"
  apt-cache show prometheus > /dev/null 2>&1 || apt-get update -qq
  (cd "$tools" && apt-get download -qq prometheus && dpkg-deb -x prometheus_*.deb prometheus)
  mv "$tools"/prometheus/usr/bin/{prometheus,promtool} "$tools/bin"
  rm -r "$tools"/prometheus*
fi

# The pinned Redis clients need newer interpreters than some distributions have.
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "install Python 3.11 or newer"
if (($(node --print 'parseInt(process.versions.node)') < 20)); then
  has micromamba || die "install Node.js 20 or newer"
  micromamba create --yes --quiet --prefix "$tools/node" --channel conda-forge nodejs=20
fi

# conda-forge's build saves several minutes of compiling.
if ! has cargo-deny && has micromamba; then
  micromamba create --yes --quiet --prefix "$tools/conda" --channel conda-forge cargo-deny=0.19.0
  ln -sf ../conda/bin/cargo-deny "$tools/bin"
fi
has cargo-deny || cargo install --locked --root "$tools" cargo-deny@0.19.0
has cargo-nextest || cargo install --locked --root "$tools" cargo-nextest@0.9.143
