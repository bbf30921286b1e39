# shellcheck shell=bash
# The build settings that the test scripts share, so that each reuses the others' builds.
# Source it from the repository's root.

source scripts/lib/seeds.sh

export CARGO_TARGET_DIR=$PWD/target
# Debug information and incremental builds only slow down a cold run.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0} CARGO_PROFILE_DEV_DEBUG=${CARGO_PROFILE_DEV_DEBUG:-0}
# Lets the allocator of rustc use huge pages, which saves about a tenth of its time on large crates.
[[ $OSTYPE != linux* ]] || export MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always}
# The wrapper is found through PATH. Cargo hashes this value into crate IDs, which affect the
# generated code, so an absolute path would give each checkout different instruction counts.
export RUSTC_WORKSPACE_WRAPPER=inline.sh
export PROPTEST_RNG_SEED=1
export PATH="$PWD/scripts/lib:$PATH:/usr/sbin:/sbin:$PWD/target/tools/bin"

# run_tests ARGUMENT...: `cargo test` with the features of tests/features/Cargo.toml.
run_tests() {
  cargo test --locked -p weft-features "$@"
}

# The basic tier's libraries, except weft-mesh, whose unit tests need `planted`.
# shellcheck disable=SC2034 # read by the scripts that source this file
libraries=(--package=weft-{cache,proto,strong,test-support})
# The libraries whose tests are in the suites `units` and `servers`.
# shellcheck disable=SC2034 # as above
server_libraries=(--package=weft-{broker,resp,store})

# Selects the compiler of the suites, on whose version lints and the instruction limit depend.
use_pinned_toolchain() {
  local toolchain=1.100.1
  [[ $(rustc --version) != "rustc $toolchain "* ]] || return 0
  command -v rustup > /dev/null || { echo "$0: install Rust $toolchain, or rustup" >&2; exit 2; }
  rustup run "$toolchain" cargo clippy --version > /dev/null 2>&1 \
    || rustup toolchain install "$toolchain" --profile minimal --component clippy,rustfmt
  export RUSTUP_TOOLCHAIN=$toolchain
}
