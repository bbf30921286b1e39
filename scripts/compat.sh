#!/usr/bin/env bash
# Runs released agents together with this checkout's: in one mesh, across a region link, and through
# a rolling upgrade and a rollback. The tests are in agent/tests/process/loopback/mixed_versions.
#
#   scripts/compat.sh [RELEASE...]         builds and tests these releases; by default all
#   scripts/compat.sh build [RELEASE...]   only builds them, as target/compat/RELEASE/weft
#
# A release is built from the repository's history, unless that file exists.
# Exit codes: 0 all passed, 1 a build or a test failed, 2 a wrong argument or a missing commit.
set -euo pipefail

readonly RELEASES=(b31bfee fc357ba)

die() { echo "scripts/compat.sh: $*" >&2; exit 2; }

only_build=false
releases=()
for arg in "$@"; do
  case $arg in
    build) only_build=true ;;
    -h | --help) sed -n '2,9s/^# \{0,1\}//p' "$0"; exit 0 ;;
    *)
      [[ " ${RELEASES[*]} " == *" $arg "* ]] || die "unknown release: $arg (known: ${RELEASES[*]})"
      releases+=("$arg")
      ;;
  esac
done
((${#releases[@]} > 0)) || releases=("${RELEASES[@]}")

cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/build.sh
source scripts/lib/build.sh

# Builds a release in a target directory of its own, and keeps only the agent.
build() (
  release=$1
  directory=$PWD/target/compat/$release
  mkdir -p "$directory"
  # Waits for a build that was started ahead of the tests.
  exec 9> "$directory/lock"
  flock 9
  [ ! -x "$directory/weft" ] || return 0

  git cat-file -e "$release" || die "commit $release is missing; run git fetch --unshallow"
  mkdir -p "$directory/source"
  git archive "$release" | tar -x -C "$directory/source"
  cd "$directory/source"
  # No test uses a broker, whose clients take a large part of the build.
  options=(--locked --package weft-agent --target-dir target)
  [ "$release" = b31bfee ] || options+=(--no-default-features --features "cli,strong")
  # These flags also override the release's settings for single packages.
  CFLAGS=-O0 RUSTFLAGS="-C opt-level=0 -C debuginfo=0" cargo build "${options[@]}" || exit 1
  mv target/debug/weft "$directory/weft"
  rm -rf "$directory/source"
)

status=0
for release in "${releases[@]}"; do
  build "$release"
  $only_build && continue
  # Sidecars, voters and diagnostic requests are new in fc357ba.
  if [ "$release" = b31bfee ]; then other=since_fc357ba; else other=before_fc357ba; fi
  echo "Testing with release $release"
  WEFT_RELEASED_BINARY=$PWD/target/compat/$release/weft \
    run_tests -p weft-agent --test process -- --ignored --test-threads 3 mixed_versions --skip "$other" \
    || status=1
done
exit "$status"
