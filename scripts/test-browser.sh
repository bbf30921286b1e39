#!/usr/bin/env bash
# Checks the `weft-browser` package in js/, and tests it in Chromium, Firefox and WebKit.
#
#   scripts/test-browser.sh           build, lint, test and bench; run `cargo build` first
#   scripts/test-browser.sh install   installs the pinned packages under js/node_modules
#   scripts/test-browser.sh build     builds js/dist, and checks its size
#   scripts/test-browser.sh lint      runs Prettier, ESLint, tsc and publint
#   scripts/test-browser.sh test      runs vitest: unit tests, the package, the guide and browsers
#   scripts/test-browser.sh bench     measures notifications, reads and an agent's restart
#
# The agents run from $WEFT, or else target/debug/weft.
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail

die() { echo "scripts/test-browser.sh: $*" >&2; exit 2; }

for arg in "$@"; do
  case $arg in
    install | build | lint | test | bench) ;;
    -h | --help) sed -n '2,12s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
(($# > 0)) || set -- lint test bench

[[ ${WEFT:-/} == /* ]] || WEFT=$PWD/$WEFT
cd "$(dirname "$0")/.."
export PATH="$PWD/target/tools/node/bin:$PWD/js/node_modules/.bin:$PATH:/usr/sbin"
export WEFT=${WEFT:-$PWD/target/debug/weft}
command -v npm > /dev/null || die "npm is missing; run scripts/install-tools.sh"
cd js

need_browser_and_agent() {
  CHROMIUM=$(command -v chromium) || die "chromium is missing; run scripts/install-tools.sh"
  FIREFOX=$(command -v firefox-esr) || die "firefox-esr is missing; run scripts/install-tools.sh"
  export CHROMIUM FIREFOX
  hash nginx WebKitWebDriver Xvfb || die "a tool is missing; run scripts/install-tools.sh"
  [ -x "$WEFT" ] || die "$WEFT is missing; run cargo build"
}

if ! cmp --silent package-lock.json node_modules/.installed; then
  npm ci --ignore-scripts --no-audit --no-fund --loglevel error
  cp package-lock.json node_modules/.installed
fi
[ "$*" = install ] || npm run --silent build
for step in "$@"; do
  case $step in
    lint)
      npm run --silent lint
      publint --strict
      ;;
    test)
      need_browser_and_agent
      vitest run
      ;;
    bench)
      need_browser_and_agent
      node tests/bench.js
      node tests/bench-restart.js
      ;;
  esac
done
