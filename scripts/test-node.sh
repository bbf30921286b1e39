#!/usr/bin/env bash
# Checks the Node.js package in node/, as `npm pack` builds it and installed outside the checkout.
#
#   scripts/test-node.sh [OPTION...] [STEP...]   by default the first two steps
#
#   lint    runs Prettier, ESLint, tsc and publint, also on the example for containers
#   test    runs the unit tests, the simulation, and real processes with agents and PostgreSQL;
#           `scripts/test-full.sh node` first builds the agent and the Rust and Python peers
#   bench   compares hits with those of other caches; needs redis-server
#
#   --no-root     omits the tests that need root
#   --only=NAME   runs only node/tests/NAME.test.ts
#
# The agents run from $WEFT, or else target/debug/weft. POSTGRES_BIN names a directory with
# PostgreSQL's programs, to use instead of the installed ones.
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
[[ ${WEFT:-/} == /* ]] || WEFT=$PWD/$WEFT
cd "$(dirname "$0")/.."
source scripts/lib/seeds.sh
source scripts/lib/steps.sh
source scripts/lib/node.sh

export PATH="$PATH:/usr/sbin:/sbin" WEFT=${WEFT:-$PWD/target/debug/weft}
export WEFT_RUST_PEER=$PWD/target/debug/node-peer WEFT_PYTHON=$PWD/target/python/venv/bin/python
export WEFT_APP=$scratch/app
example=examples/containers/node
# The programs of 0.1.3's manual are frozen, so they are not formatted.
released=tests/compat/b2a8843/programs/node
options=()
files='*'

run_lint() {
  prettier --config node/package.json --ignore-path .gitignore --check node "$example"
  eslint --config node/eslint.config.js --max-warnings 0 node "$example" "$released"
  tsc --project node
  (cd node && npm run --silent build && publint --strict)
}

run_test() {
  local archive clients
  need_tools "$WEFT" curl
  archive=$(scripts/npm-package.sh "$scratch")
  # A test runs it as another user.
  umask 022
  chmod 755 "$scratch"
  cp -R node/tests/programs "$WEFT_APP"
  echo '{"type": "module"}' > "$WEFT_APP/package.json"
  read -ra clients < <(node --print "Object.entries(require('./$released/examples/node/package.json')
    .dependencies).map((pin) => pin.join('@')).join(' ')")
  npm install --prefix "$WEFT_APP" --prefer-offline --no-audit --no-fund --loglevel error "$archive" \
    "pg@$(node --print 'require("./node/package.json").devDependencies.pg')" "${clients[@]}"
  node --test --test-reporter spec --test-concurrency 2 --test-timeout 900000 "${options[@]}" \
    "node/tests/$files.test.ts"
}

run_bench() {
  need_tools "$WEFT" redis-server
  (cd node && npm run --silent build)
  node node/bench/hits.ts
}

steps=()
for arg in "$@"; do
  case $arg in
    lint | test | bench) steps+=("$arg") ;;
    --no-root) options=(--test-skip-pattern 'needs root') ;;
    --only=?*) files=${arg#*=} ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
compgen -G "node/tests/$files.test.ts" > /dev/null || die "node/tests/$files.test.ts does not exist"
((${#steps[@]} > 0)) || steps=(lint test)
install_node_packages
for name in "${steps[@]}"; do "run_$name"; done
