#!/usr/bin/env bash
# Checks for the tools that scripts/test-full.sh needs. As root on Debian, installs the missing ones.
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
need firefox-esr firefox-esr
need groupadd passwd
need ip iproute2
need iptables iptables
need jq jq
need kcat kcat
need mariadbd mariadb-server-core
need my_print_defaults mariadb-client-core
need nginx nginx
need node nodejs
need npm npm
need openssl openssl
need redis-benchmark redis-tools
need redis-server redis-server
need "qemu-$(uname -m)-static" qemu-user-static
need script bsdutils
need shasum perl
need shellcheck shellcheck
need skopeo skopeo
need systemd-analyze systemd
need umoci umoci
need vagrant vagrant
need valgrind valgrind
need varnishd varnish
[ -e /usr/lib/nginx/modules/ngx_http_cache_purge_module.so ] || missing+=(libnginx-mod-http-cache-purge)
python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
# The libraries of memcached, which is extracted below.
has memcached || missing+=(libevent-2.1-7 libsasl2-2)
compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
if ((${#missing[@]} > 0)); then
  if [ "$(id -u)" != 0 ] || ! has apt-get; then
    die "missing tools; install these Debian packages: ${missing[*]}"
  fi
  # The tests start their own servers. This policy stops the packages from starting them as services.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\nexit 101\n' > "$policy"
    chmod +x "$policy"
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" > /dev/null
fi

# extract PACKAGE PROGRAM...: takes programs from a package, whose installation would start a server.
extract() {
  local package=$1 program
  shift
  for program in "$@"; do
    has "$program" && continue
    has apt-get || die "$program is missing; install $package"
    if [ ! -d "$tools/$package" ]; then
      apt-cache show "$package" > /dev/null 2>&1 || apt-get update -qq
      (cd "$tools" && apt-get download -qq "$package" && dpkg-deb -x "$package"_*.deb "$package")
    fi
    mv "$tools/$package"/usr/*bin/"$program" "$tools/bin"
  done
  rm -rf "${tools:?}/$package" "$tools/$package"_*.deb
}
extract memcached memcached
extract nats-server nats-server
extract prometheus prometheus promtool
extract prometheus-redis-exporter prometheus-redis-exporter

# conda DIRECTORY PACKAGE=VERSION: installs a package that Debian lacks from conda-forge.
conda() {
  has micromamba || die "$2 is missing; install it, or micromamba to fetch it"
  micromamba create --yes --quiet --prefix "$tools/$1" --channel conda-forge "$2"
}

# from_conda PROGRAM PACKAGE=VERSION
from_conda() {
  has "$1" && return
  conda "$1" "$2"
  ln -sf "../$1/bin/$1" "$tools/bin"
}
from_conda actionlint actionlint=1.7
from_conda lychee lychee=0.23.0
from_conda mdbook mdbook=0.5.2
from_conda mdbook-mermaid mdbook-mermaid=0.17.0
from_conda weed seaweedfs=4.18 # the S3 server of the tests

# The pinned Redis clients and test tools need newer interpreters than some distributions have.
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "install Python 3.11 or newer"
if ! printf 'v20.19\n%s\n' "$(node --version)" | sort --version-sort --check=quiet; then
  conda node nodejs=20
fi

# conda-forge's build saves several minutes of compiling.
! has micromamba || from_conda cargo-deny cargo-deny=0.19.0
has cargo-deny || cargo install --locked --root "$tools" cargo-deny@0.19.0
has cargo-nextest || cargo install --locked --root "$tools" cargo-nextest@0.9.143
