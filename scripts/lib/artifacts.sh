# shellcheck shell=bash disable=SC2034 # the scripts that source this file read its variables
# Platforms and required tools, shared by the scripts that build, package and check a release.

# The oldest supported glibc: that of Debian 10 and RHEL 8.
glibc_floor=2.28
# Zig compiles the C dependencies for either architecture, and links against an old glibc.
zig=ziglang==0.15.2

repository=$(cd "$(dirname "$0")/.." && pwd)
host_cpu=$(uname -m | sed s/arm64/aarch64/)
host_system=unknown-linux-gnu
[ "$(uname -s)" != Darwin ] || host_system=apple-darwin

die() { echo "$0: $*" >&2; exit 2; }

# need COMMAND DEBIAN_PACKAGE
need() { command -v "$1" > /dev/null || die "$1 is missing; install $2"; }

# use_build_tools PACKAGE==VERSION...: installs tools from PyPI under target/tools, and adds them to
# PATH.
use_build_tools() {
  local tools=$repository/target/tools/release
  need python3 python3-venv
  [ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
  export PATH="$tools/bin:$PATH"
  python3 -m pip install --quiet --disable-pip-version-check --only-binary :all: "$@"
}

# handle_help ARGUMENT...: prints the script's header and exits, if the arguments ask for help.
handle_help() {
  case ${1:-} in
    -h | --help) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "$0"; exit 0 ;;
  esac
}

# select_target TARGET: sets `os`, `cpu` (Rust's name) and `arch` (Debian's and OCI's name), and
# checks that this machine can package the target.
select_target() {
  case $1 in
    "x86_64-$host_system") cpu=x86_64 arch=amd64 ;;
    "aarch64-$host_system") cpu=aarch64 arch=arm64 ;;
    *) die "unsupported target $1; use x86_64-$host_system or aarch64-$host_system" ;;
  esac
  need jq jq
  need shasum perl
  os=macos
  [ "$host_system" != apple-darwin ] || return 0
  os=linux
  command -v apt-get > /dev/null || die "Linux packages are made on Debian; use a Debian container"
  need readelf binutils
  need umoci umoci
  [ "$cpu" = "$host_cpu" ] || need "qemu-$cpu-static" qemu-user-static
}

# glibc_needed BINARY: prints the oldest version of glibc that can run it.
glibc_needed() {
  readelf --version-info "$1" | sed -n 's/.*Name: GLIBC_\([0-9.]*\).*/\1/p' | sort -V | tail -n 1
}
