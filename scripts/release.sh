#!/usr/bin/env bash
# Builds optimised packages, Python wheels and the npm package in target/artifacts, which it empties first.
#
#   scripts/release.sh             x86-64 and arm64, for this operating system
#   scripts/release.sh TARGET...   only these Rust targets
#
# docs/operations/install.md lists the tools that it needs.
set -euo pipefail
# shellcheck source=scripts/lib/artifacts.sh
. "$(dirname "$0")/lib/artifacts.sh"
handle_help "$@"
cd "$repository"
# shellcheck source=scripts/lib/rust-target.sh
. scripts/lib/rust-target.sh

if (($# == 0)); then
  set -- "x86_64-$host_system" "aarch64-$host_system"
fi
# A missing tool should stop the script now, not after the build.
for target in "$@"; do select_target "$target"; done
need cargo Rust
need npm "Node.js 26"
use_rust_target "$@"

if [ -z "${WEFT_COMMIT:-}" ] && [ -e .git ] && [ -n "$(git status --porcelain)" ]; then
  WEFT_COMMIT=$(git rev-parse HEAD | cut -c 1-12)-dirty
  export WEFT_COMMIT
fi

command=build
suffix=
if [ "$os" = linux ]; then
  use_build_tools cargo-zigbuild==0.24.1 "$zig"
  command=zigbuild
  suffix=.$glibc_floor
fi

rm -rf target/artifacts
scripts/npm-package.sh target/artifacts
for target in "$@"; do
  cargo "$command" --locked --profile dist --package weft-agent --bin weft \
    --target "$target$suffix" --target-dir target/cross
  scripts/wheel.sh "$target" target/artifacts
  # This comes last, because it lists the checksums.
  scripts/package.sh "$target" "target/cross/$target/dist/weft" target/artifacts
done
cat target/artifacts/SHA256SUMS
