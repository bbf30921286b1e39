#!/usr/bin/env bash
# Times the demo and the basic tests, each in a fresh clone of HEAD with an empty Cargo cache.
# Results go to stdout, everything else to stderr.
set -euo pipefail
cd "$(dirname "$0")/.."
(($# == 0)) || { echo "usage: $0" >&2; exit 2; }

config=${CARGO_HOME:-$HOME/.cargo}/config.toml
# Not /tmp, which is often in memory.
scratch=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
trap 'rm -rf "$scratch"' EXIT
unset CARGO_TARGET_DIR "${!WEFT_@}"
export CARGO_HOME=$scratch/cargo RUSTC_WRAPPER=

measure() {
  rm -rf "$scratch/weft" "$CARGO_HOME"
  git clone --quiet . "$scratch/weft"
  mkdir "$CARGO_HOME"
  # The configuration may name a registry mirror.
  [[ ! -f $config ]] || ln -s "$config" "$CARGO_HOME"
  local TIMEFORMAT="$*: %0R s elapsed, %0U s user, %0S s system"
  { time env -C "$scratch/weft" "$@" >&3 2>&3; } 3>&2 2>&1
}

measure cargo demo
measure scripts/test.sh
