#!/usr/bin/env bash
# Builds the Python package's wheel for one Rust target, which serves Python 3.10 and later.
#
#   scripts/wheel.sh TARGET DIRECTORY
#
# scripts/release.sh calls this for each target.
set -euo pipefail
# shellcheck source=scripts/lib/artifacts.sh
. "$(dirname "$0")/lib/artifacts.sh"
handle_help "$@"
(($# == 2)) || die "expected TARGET DIRECTORY (see --help)"
mkdir -p "$2"
out=$(cd "$2" && pwd)
cd "$repository"

use_build_tools "$(grep '^maturin==' python/tests/requirements.txt)"
options=(--target "$1" --target-dir target/cross --out "$out")
if [[ $1 = *-linux-* ]]; then
  use_build_tools "$zig"
  options+=(--zig --compatibility "manylinux_${glibc_floor/./_}")
fi
maturin build --manifest-path python/Cargo.toml --profile dist "${options[@]}"
