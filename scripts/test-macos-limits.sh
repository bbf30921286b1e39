#!/usr/bin/env bash
# Runs scripts/test.sh on Linux with two defaults of macOS: 127.0.0.1 is the only IPv4 loopback
# address, and the soft limit on open files is 256. Needs root.
#
#   scripts/test-macos-limits.sh [ARGUMENT...]   takes the arguments of scripts/test.sh
#
# The tests have no other network, so Cargo must already have downloaded the dependencies.
set -euo pipefail
cd "$(dirname "$0")/.."
[ "$(id -u)" = 0 ] || { echo "$0: a network namespace needs root" >&2; exit 2; }

export PATH="$PATH:/usr/sbin:/sbin" CARGO_NET_OFFLINE=true
ulimit -Sn 256
exec unshare --net sh -ec '
  ip link set lo up
  ip address delete 127.0.0.1/8 dev lo
  ip address add 127.0.0.1/32 dev lo
  exec scripts/test.sh "$@"' sh "$@"
