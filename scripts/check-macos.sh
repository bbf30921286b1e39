#!/usr/bin/env bash
# Type-checks the library and the default agent for Apple Silicon, from Linux. Warnings are errors.
# No C code is compiled, and nothing is linked or run.
#
#   scripts/check-macos.sh            the library and the agent
#   scripts/check-macos.sh --tests    their tests; all arguments go to `cargo check`
#
# Exit codes: 0 the check passed, 2 the target cannot be installed, 101 the check failed.
set -euo pipefail
cd "$(dirname "$0")/.."

# shellcheck source=scripts/lib/rust-target.sh
source scripts/lib/rust-target.sh

target=aarch64-apple-darwin
use_rust_target "$target"
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-target}/macos

# Cargo skips the build script of a native library that is configured, so no Apple SDK is needed.
metadata=$(cargo metadata --locked --format-version 1 --filter-platform "$target")
overrides=()
while read -r library; do
  overrides+=(--config "target.$target.$library.rustc-link-lib=[]")
done < <(grep -o '"links":"[^"]*"' <<< "$metadata" | cut -d '"' -f 4)

RUSTFLAGS="--deny warnings" CARGO_INCREMENTAL=0 \
  cargo check --locked --target "$target" "${overrides[@]}" "$@"
