#!/usr/bin/env bash
# Tests the Python package as an installed wheel, on `python3` and on Python 3.10 and 3.14.
#
#   scripts/test-python.sh [OPTION...] [STEP...]   by default all steps
#
#   install   builds an unoptimised wheel, and installs it under target/python
#   lint      runs ruff, and mypy on the source
#   test      runs pytest, with the options in PYTEST_ADDOPTS (-n0 runs one test at a time); run
#             `cargo build` first
#
# Python 3.10 also runs the tests of Django and SQLAlchemy with their oldest supported releases.
#
#   --full             runs the other tests with real servers (gunicorn, uvicorn, uWSGI, Celery and
#                      PostgreSQL) on every interpreter, instead of only on `python3`
#   --python=LIST      uses only these interpreters, separated by commas: 3.10, 3.14, and `default`
#                      for `python3`
#
# POSTGRES_BIN names a directory with PostgreSQL's programs, to use instead of the installed ones.
# MYSQLD names the MySQL server's program, by default mysql-8.4.
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/python.sh

# These tests mostly wait, so inlining would cost more time than it saves.
unset RUSTC_WORKSPACE_WRAPPER

sources=(python/weft_mesh examples/python-decorator examples/containers/python/*.py bench/python*.py
  node/tests/programs/worker.py)
# The programs of 0.1.3's manual are frozen, so they are not formatted.
released=tests/compat/b2a8843/programs/python
versions=(default 3.10 3.14)
is_full=no
# Enough concurrent tests to keep two cores busy.
processes=4
# These also run with the oldest frameworks. SQLModel needs a later SQLAlchemy.
orm_tests=(python/tests/test_{copies,django*,drivers,hooks,independence,mysql,services,*sqlalchemy}.py)

runs_servers() { [[ $1 == default || $is_full == yes ]]; }

runs_oldest() { [[ $1 == 3.10 ]]; }

need_environment() {
  [ -x "$(venv_of "$1")/bin/pytest" ] || die "$(venv_of "$1") is missing; run scripts/test-python.sh install"
}

# pytest_step VERSION SUBJECT ARGUMENT...
pytest_step() {
  local venv
  venv=$(venv_of "$1")
  # As `addopts`, the number of processes can be overridden by PYTEST_ADDOPTS.
  PATH=$venv/bin:$PATH step "$("$venv/bin/python" --version): $2" pytest --quiet --tb short \
    -p no:cacheprovider -o "addopts=-n$processes --dist=loadgroup" "${@:3}"
}

run_install() {
  local version
  for version in "${versions[@]}"; do
    [ "$version" = default ] || scripts/install-tools.sh "python$version"
  done
  install_wheel dev "${versions[@]}"
  for version in "${versions[@]}"; do
    if runs_servers "$version"; then install_uwsgi "$version"; fi
    if runs_oldest "$version"; then install_oldest "$version"; fi
  done
}

run_lint() {
  install_python_packages default
  ruff check --no-cache python "${sources[@]}" "$released"
  ruff format --no-cache --check python "${sources[@]}"
  mypy --strict --python-version 3.10 --cache-dir "$python_dir/mypy" "${sources[@]}"
}

run_test() {
  local version options
  [ -x target/debug/weft ] || die "target/debug/weft is missing; run cargo build"
  need_tools curl redis-cli redis-server "${MYSQLD:-mysql-8.4}"
  for version in "${versions[@]}"; do
    need_environment "$version"
    options=(python/tests)
    if runs_servers "$version"; then
      install_uwsgi "$version"
    else
      options+=(--ignore=python/tests/test_{follow,follow_rows,postgres,prometheus,released_programs,servers}.py)
    fi
    pytest_step "$version" "pinned packages" "${options[@]}"
    if runs_oldest "$version"; then
      install_oldest "$version"
      PYTHONPATH=$(venv_of "$version")/oldest \
        pytest_step "$version" "oldest Django and SQLAlchemy" "${orm_tests[@]}"
    fi
  done
  summary
}

steps=()
for arg in "$@"; do
  case $arg in
    install | lint | test) steps+=("$arg") ;;
    --full) is_full=yes ;;
    --python=?*) IFS=, read -ra versions <<< "${arg#*=}" ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
for version in "${versions[@]}"; do
  [[ $version =~ ^(default|3\.10|3\.14)$ ]] || die "unknown interpreter: $version (see --help)"
done
((${#steps[@]} > 0)) || steps=(install lint test)
for name in "${steps[@]}"; do "run_$name"; done
