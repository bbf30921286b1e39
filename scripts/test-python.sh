#!/usr/bin/env bash
# Tests the Python package as an installed wheel, also under gunicorn, uvicorn and Celery.
#
#   scripts/test-python.sh           all of the steps below; run `cargo build` first
#   scripts/test-python.sh install   builds an unoptimised wheel, and installs it under target/python
#   scripts/test-python.sh lint      runs ruff, and mypy on the source
#   scripts/test-python.sh test      runs pytest, with the options in PYTEST_ADDOPTS
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/python.sh

# These tests mostly wait, so inlining would cost more time than it saves.
unset RUSTC_WORKSPACE_WRAPPER

sources=(python/weft_mesh examples/python-decorator bench/python*.py)

lint() {
  install_python_packages
  ruff check --no-cache python "${sources[@]}"
  ruff format --no-cache --check python "${sources[@]}"
  mypy --strict --python-version 3.10 --cache-dir "$python_dir/mypy" "${sources[@]}"
}

run_pytest() {
  [ -x target/debug/weft ] || die "target/debug/weft is missing; run cargo build"
  command -v redis-server > /dev/null || die "redis-server is missing; run scripts/install-tools.sh"
  pytest --quiet --tb short -p no:cacheprovider python/tests
}

(($# > 0)) || set -- install lint test
for arg in "$@"; do
  case $arg in
    install) install_wheel dev ;;
    lint) lint ;;
    test) run_pytest ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
