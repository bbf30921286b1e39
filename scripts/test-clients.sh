#!/usr/bin/env bash
# Tests the Redis-protocol sidecar with Python, Node and command-line clients, and lints their code.
#
#   scripts/test-clients.sh             all of the steps below; run `cargo build` first
#   scripts/test-clients.sh install     installs the pinned packages under target/clients
#   scripts/test-clients.sh lint        runs ruff, mypy, ESLint and tsc
#   scripts/test-clients.sh test        runs the tests against target/debug/weft
#   scripts/test-clients.sh --no-root   omits the tests that need network namespaces, and says so
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/steps.sh

tests=resp/tests/clients
installed=$PWD/target/clients
# The oldest redis-py that is tested. requirements.txt has the newest.
old_redis_py=(redis==5.3.1 PyJWT==2.15.1)

steps=()
root=yes
for arg in "$@"; do
  case $arg in
    install | lint | test) steps+=("$arg") ;;
    --no-root) root=no ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
((${#steps[@]} > 0)) || steps=(lint test)

export PATH="$installed/venv/bin:$PWD/target/tools/node/bin:$PATH:/usr/sbin:/sbin:$PWD/target/tools/bin"
export PYTHONPYCACHEPREFIX=$installed/pycache
need_tools python3 node npm

# Installs the packages, unless the same versions are already there.
install_packages() {
  local wanted
  wanted=$(cat "$tests"/{requirements.txt,node/package-lock.json} examples/python/requirements.txt \
    <(echo "$PWD ${old_redis_py[*]}") | sha256sum)
  [ "$(cat "$installed/versions" 2> /dev/null)" != "$wanted" ] || return 0
  rm -rf "$installed"
  hash -r
  mkdir -p "$installed/node"
  cp "$tests"/node/package{,-lock}.json "$installed/node"
  npm ci --prefix "$installed/node" --ignore-scripts --no-audit --no-fund --loglevel error &
  python3 -m venv "$installed/venv"
  local pip=("$installed/venv/bin/pip" install --quiet --no-deps --no-compile)
  "${pip[@]}" --requirement "$tests/requirements.txt"
  "${pip[@]}" --target "$installed/old-redis-py" "${old_redis_py[@]}"
  wait $!
  hash -r
  echo "$wanted" > "$installed/versions"
}

# Node looks for packages only in the directories above a source file.
copy_javascript() {
  rm -rf "$installed"/node/{*.js,example}
  mkdir "$installed/node/example"
  cp "$tests"/node/*.js "$installed/node"
  cp examples/node/{app.js,package.json} "$installed/node/example"
}

lint() {
  ruff check --no-cache
  ruff format --no-cache --check
  # scripts/test-python.sh checks the benchmarks of the Python package, which import it.
  mypy --strict --cache-dir "$installed/mypy" examples/python bench/{docs,memory,resp,test_docs}.py \
    tests/containers
  (
    cd "$installed/node"
    node_modules/.bin/eslint --max-warnings 0
    node_modules/.bin/tsc --allowJs --checkJs --strict --noEmit --skipLibCheck \
      --module nodenext --types node example/app.js
  )
}

run_tests() {
  need_tools redis-cli redis-benchmark
  [ -x target/debug/weft ] || die "target/debug/weft is missing; run cargo build"
  local options=(--quiet --tb short)
  if [ "$root" = no ]; then
    options+=(-m "not netns")
    echo "omitted: tests in network namespaces (--no-root)"
  elif [ "$(id -u)" != 0 ]; then
    die "the tests in network namespaces need root; run as root, or omit them with --no-root"
  fi
  pytest "${options[@]}" "$tests"
  echo "with ${old_redis_py[0]}:"
  PYTHONPATH=$installed/old-redis-py pytest "${options[@]}" "$tests/test_redis_py.py"
}

install_packages
copy_javascript
for step in "${steps[@]}"; do
  case $step in
    lint) lint ;;
    test) run_tests ;;
  esac
done
