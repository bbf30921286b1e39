#!/usr/bin/env bash
# Runs release 0.1.3 together with this checkout: in one mesh, across a region link, and through
# rolling upgrades and rollbacks. Needs PostgreSQL, Redis, Python and Node.js.
#
#   scripts/compat.sh [OPTION...] [STEP...]   by default both steps
#
#   build   builds the tests and this checkout, and once the release, from the repository's history
#   test    runs agent/tests/process/loopback/mixed_versions, its counterpart in
#           bench/staleness/tests, and node/tests/upgrade.ts
#
#   --no-root   omits node/tests/upgrade.ts, which needs root to start PostgreSQL
#
# The release's agent is target/compat/b2a8843/weft.
# Exit codes: 0 all passed, 1 a build or a test failed, 2 a wrong argument or a missing commit.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/tests.sh
source scripts/lib/python.sh
source scripts/lib/node.sh

release=b2a8843
# Each has `weft`, `node-peer`, the Python package in `python`, and the workers in `app`.
released=$PWD/target/compat/$release
current=$PWD/target/compat/current
programs=target/compat/tests
# `--examples` makes Cargo apply the features of test builds.
binaries=(--locked --package=weft-{agent,features,node-peer} --bins --examples)
has_root=yes

# install_python_package DIRECTORY: builds the wheel of the working directory's source, and installs it.
install_python_package() (
  wheels=$(mktemp -d "$scratch/wheels.XXXXXX")
  # With the settings of scripts/test-python.sh, so that they share the build.
  unset RUSTC_WORKSPACE_WRAPPER
  CARGO_BUILD_BUILD_DIR=$python_dir/build maturin build --quiet --manifest-path python/Cargo.toml \
    --profile dev --compatibility linux --target-dir target/python/build --out "$wheels"
  rm -rf "$1/python"
  pip install --quiet --no-deps --no-index --root-user-action ignore --target "$1/python" "$wheels"/*.whl
)

# install_workers DIRECTORY: installs the workers and the npm package of the working directory's source.
install_workers() {
  local archive
  archive=$(scripts/npm-package.sh "$scratch")
  rm -rf "$1/app"
  cp -R node/tests/programs "$1/app"
  echo '{"type": "module"}' > "$1/app/package.json"
  npm install --prefix "$1/app" --prefer-offline --no-audit --no-fund --loglevel error "$archive" \
    "pg@$(node --print 'require("./node/package.json").devDependencies.pg')"
}

build_release() (
  mkdir -p "$released/source"
  # Waits for another run that is building it.
  exec 9> "$released/lock"
  flock 9
  [ ! -e "$released/complete" ] || return 0

  git cat-file -e "$release" || die "commit $release is missing; run git fetch --unshallow"
  git archive "$release" | tar -x -C "$released/source"
  cd "$released/source"
  unset RUSTC_WORKSPACE_WRAPPER WEFT_COMMIT
  # Reuses the third-party crates of the test build, by selecting the same features. Cargo keeps
  # Weft's own crates apart, because their versions differ.
  CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR cargo build "${binaries[@]}" --target-dir target \
    --features rustix/use-libc-auxv --config profile.dev.package.weft-proto.opt-level=0
  install target/debug/{weft,node-peer} "$released"
  install_python_package "$released"
  install_workers "$released"
  touch "$released/complete"
)

run_build() {
  mkdir -p "$current"
  build_programs --package=weft-{agent,bench-staleness} --test={process,staleness} > "$scratch/programs"
  # A failed build must keep the list, which another run may be using.
  cp "$scratch/programs" "$programs"
  cargo build "${binaries[@]}"
  ln -sf ../../debug/{weft,node-peer} "$current"
  install_python_packages default
  install_python_package "$current"
  build_release
}

test_agents() {
  export WEFT_RELEASED_BINARY=$released/weft
  list_tests --ignored mixed_versions < "$programs" | run_listed 3
  report_tests
}

test_fleet() {
  [ "$(id -u)" = 0 ] || die "this test needs root; run as root, or omit it with --no-root"
  # Not while building: `npm pack` replaces node/dist, which the suite `node` may be packing then.
  install_workers "$current"
  WEFT_RELEASED=$released WEFT_CURRENT=$current WEFT_PYTHON=$(venv_of default)/bin/python \
    node --test --test-reporter spec --test-timeout 900000 node/tests/upgrade.ts
}

steps=()
for arg in "$@"; do
  case $arg in
    build | test) steps+=("$arg") ;;
    --no-root) has_root=no ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
((${#steps[@]} > 0)) || steps=(build test)

for name in "${steps[@]}"; do
  if [ "$name" = build ]; then
    step "build both versions" run_build
    stop_if_failed
  else
    [[ -s $programs && -e $released/complete ]] || die "run scripts/compat.sh build first"
    step "agents of both versions" test_agents
    [ $has_root = no ] || step "upgrade of a fleet in all languages" test_fleet
  fi
done
summary
