# shellcheck shell=bash disable=SC2154 # the caller sets `root` to the repository
# The optimised build that the benchmarks with an agent share.

target="$(realpath -m -- "${CARGO_TARGET_DIR:-$root/target}")"

# build_optimised OPTION...: builds the selected programs in $target/release. Naming the same
# packages every time unifies their features, so the library is compiled once.
build_optimised() {
  env -C "$root" cargo build --release --target-dir "$target" \
    --package=weft-{agent,bench,bench-staleness,bench-strong} "$@"
}
