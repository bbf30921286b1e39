#!/usr/bin/env bash
# Builds the last release, and runs its agents with this checkout's in one mesh and across a
# region link. Needs the repository's history. The tests are in
# agent/tests/process/loopback/mixed_versions.rs.
#
# Exits with 0 if every invalidation and replicated value reached every agent, and a released
# replica of a causal namespace was refused.
set -euo pipefail
cd "$(dirname "$0")/.."

release=b31bfee
source=target/compat/$release

if [ ! -d "$source" ]; then
  git cat-file -e "$release" || { echo "commit $release is missing; run git fetch --unshallow" >&2; exit 2; }
  mkdir -p "$source"
  git archive "$release" | tar -x -C "$source"
fi
cargo build --locked --manifest-path "$source/Cargo.toml" --target-dir "$source/target" --package weft-agent

WEFT_RELEASED_BINARY=$PWD/$source/target/debug/weft \
  cargo test --locked --package weft-agent --test process -- --ignored mixed_versions
