#!/usr/bin/env bash
# Runs released agents together with this checkout's: in one mesh, across a region link, and through
# a rolling upgrade and a rollback. The tests are in agent/tests/process/loopback/mixed_versions
# and in bench/staleness/tests, which needs PostgreSQL and Redis.
#
#   scripts/compat.sh [RELEASE...]         builds and tests these releases; by default all
#   scripts/compat.sh build [RELEASE...]   only builds the tests, and target/compat/RELEASE/weft
#   scripts/compat.sh test [RELEASE...]    only tests what was built
#
# RELEASE is a commit. It is built once, from the repository's history.
# Exit codes: 0 all passed, 1 a build or a test failed, 2 a wrong argument or a missing commit.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/tests.sh

# The latest comes first.
readonly RELEASES=(714bcfd 03dc0ac fc357ba b31bfee)
programs=target/compat/tests

only=
releases=()
for arg in "$@"; do
  case $arg in
    build | test) only+=$arg ;;
    -h | --help) usage ;;
    *)
      [[ " ${RELEASES[*]} " == *" ${arg:0:7} "* ]] || die "unknown release: $arg (known: ${RELEASES[*]})"
      releases+=("${arg:0:7}")
      ;;
  esac
done
((${#releases[@]} > 0)) || releases=("${RELEASES[@]}")

# Builds a release without optimisation, and keeps only the agent.
build() (
  release=$1
  directory=$PWD/target/compat/$release
  mkdir -p "$directory"
  # Waits for another run that is building it.
  exec 9> "$directory/lock"
  flock 9
  [ ! -x "$directory/weft" ] || return 0

  git cat-file -e "$release" || die "commit $release is missing; run git fetch --unshallow"
  mkdir -p "$directory/source"
  git archive "$release" | tar -x -C "$directory/source"
  cd "$directory/source"
  unset RUSTC_WORKSPACE_WRAPPER WEFT_COMMIT
  options=(--locked --package weft-agent --bin weft --target-dir target)
  case $release in
    b31bfee | fc357ba)
      # No test uses a broker, whose clients take a large part of the build.
      [ "$release" = b31bfee ] || options+=(--no-default-features --features "cli,strong")
      # These flags also override the release's settings for single packages.
      export CFLAGS=-O0 RUSTFLAGS="-C opt-level=0 -C debuginfo=0"
      ;;
    *)
      # Reuses the third-party crates of the test build, by selecting the same features. Cargo
      # keeps Weft's own crates apart, because their versions and their wrappers differ.
      export CARGO_BUILD_BUILD_DIR=$CARGO_TARGET_DIR
      options+=(--package weft-features --examples --features rustix/use-libc-auxv)
      options+=(--config profile.dev.package.weft-proto.opt-level=0)
      ;;
  esac
  cargo build "${options[@]}" || exit 1
  mv target/debug/weft "$directory/weft"
  rm -rf "$directory/source"
)

# A test in `since_RELEASE` needs that release or a later one, and `before_RELEASE` an earlier one.
run() {
  local release skipped=() prefix=since
  [[ -s $programs && -x target/compat/$1/weft ]] || die "run scripts/compat.sh build $1 first"
  for release in "${RELEASES[@]}"; do
    [ "$release" != "$1" ] || prefix=before
    skipped+=(--skip "${prefix}_$release")
  done
  export WEFT_RELEASED_BINARY=$PWD/target/compat/$1/weft
  list_tests --ignored mixed_versions "${skipped[@]}" < "$programs" | run_listed 3
}

if [ "$only" != test ]; then
  mkdir -p target/compat
  build_programs --package=weft-{agent,bench-staleness} --test={process,staleness} \
    > "$scratch/programs" || exit 1
  # A failed build must keep the list, which another run may be using.
  cp "$scratch/programs" "$programs"
  for release in "${releases[@]}"; do build "$release"; done
fi
if [ "$only" != build ]; then
  for release in "${releases[@]}"; do step "mixed versions with $release" run "$release"; done
  report_tests
  summary
fi
