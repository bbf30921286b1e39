#!/usr/bin/env bash
# Measures the Python package, from an optimised wheel that it installs under target/python.
#
#   scripts/bench-python.sh           hits beside other caches, invalidations and an idle worker
#   scripts/bench-python.sh recycle   replaces a worker 20,000 times
#
# Needs Linux, Python 3.11 and redis-server. Further options are listed by --help.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/python.sh

install_wheel dist default >&2
exec python bench/python.py "$@"
