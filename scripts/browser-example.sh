#!/usr/bin/env bash
# Builds and starts the example of the browser store: three agents, each with a Node.js backend.
#
#   scripts/browser-example.sh [PORT]   serves the page on PORT and the next two (default: 8081)
#
# Needs Rust and Node.js 26 or newer. Set WEFT to the path of a `weft` binary to skip its build.
set -euo pipefail

die() { echo "scripts/browser-example.sh: $*" >&2; exit 2; }

case ${1:-} in
  -h | --help) sed -n '2,6s/^# \{0,1\}//p' "$0"; exit 0 ;;
  *[!0-9]*) die "$1 is not a port number (see --help)" ;;
esac
[[ ${WEFT:-/} == /* ]] || WEFT=$PWD/$WEFT
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/node/bin:$PATH"
command -v npm > /dev/null || die "npm is missing; install Node.js 26 or newer"

if [ -z "${WEFT:-}" ]; then
  command -v cargo > /dev/null || die "cargo is missing; install Rust from https://rustup.rs"
  cargo build --locked --package weft-agent
  export WEFT=${CARGO_TARGET_DIR:-$PWD/target}/debug/weft
fi
scripts/test-browser.sh build
exec node js/example/main.js "$@"
