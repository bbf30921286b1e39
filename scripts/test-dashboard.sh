#!/usr/bin/env bash
# Tests the dashboard in Chromium, Firefox and WebKit against real agents, and lints its code.
#
#   scripts/test-dashboard.sh             lint and test; run `cargo build` first
#   scripts/test-dashboard.sh install     installs the pinned packages under target/dashboard
#   scripts/test-dashboard.sh lint        runs Prettier, ESLint and tsc
#   scripts/test-dashboard.sh test        runs the tests against target/debug/weft
#   scripts/test-dashboard.sh delay       measures how soon the page shows a member's new state
#   scripts/test-dashboard.sh --no-root   omits the test that needs a network namespace, and says so
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/steps.sh

tests=agent/tests/browser
installed=$PWD/target/dashboard

steps=()
root=yes
for arg in "$@"; do
  case $arg in
    install | lint | test | delay) steps+=("$arg") ;;
    --no-root) root=no ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
((${#steps[@]} > 0)) || steps=(lint test)

export PATH="$PWD/target/tools/node/bin:$PATH:/usr/sbin:/sbin"
need_tools node npm

# Installs the packages, unless the same versions are already there.
install_packages() {
  ! cmp --silent "$tests/package-lock.json" "$installed/versions" || return 0
  rm -rf "$installed"
  mkdir -p "$installed"
  cp "$tests"/package{,-lock}.json "$installed"
  npm ci --prefix "$installed" --ignore-scripts --no-audit --no-fund --loglevel error
  cp "$tests/package-lock.json" "$installed/versions"
}

# Node looks for packages only in the directories above a source file.
copy_sources() {
  rm -rf "$installed"/{*.js,page}
  cp "$tests"/*.js js/tests/support/{servers,webkit}.js "$installed"
  cp -r agent/dashboard "$installed/page"
}

lint() {
  "$installed/node_modules/.bin/prettier" --print-width 100 --check agent/dashboard/*.{js,css} "$tests"/*.js
  (
    cd "$installed"
    node_modules/.bin/eslint --max-warnings 0
    node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --skipLibCheck \
      --module nodenext --target es2023 --lib es2023,dom page/*.js
  )
}

need_browser_and_agent() {
  need_tools chromium
  CHROMIUM=$(command -v chromium)
  export CHROMIUM
  [ -x target/debug/weft ] || die "target/debug/weft is missing; run cargo build"
}

# run_files FILE...
run_files() {
  local node=(node --test --test-concurrency 2 --test-reporter spec "$@")
  if [ "$root" = no ]; then
    echo "omitted: the partition, which needs a network namespace (--no-root)"
    "${node[@]}"
  elif [ "$(id -u)" != 0 ]; then
    die "the partition test needs root; run as root, or omit it with --no-root"
  else
    # The agents, the browser and the packet filter share a namespace that ends with the tests.
    HOST_NETNS=$(readlink /proc/self/ns/net) unshare --net sh -c 'ip link set lo up && exec "$@"' sh "${node[@]}"
  fi
}

run_tests() {
  need_browser_and_agent
  need_tools firefox-esr nginx openssl redis-server redis-cli WebKitWebDriver Xvfb
  run_files "$installed"/*.test.js
  FIREFOX=$(command -v firefox-esr) TEST_BROWSER=firefox \
    run_files "$installed"/{agents,generated,proxy,services}.test.js
}

install_packages
copy_sources
for step in "${steps[@]}"; do
  case $step in
    lint) lint ;;
    test) run_tests ;;
    delay) need_browser_and_agent && node "$installed/measure-delay.js" ;;
  esac
done
