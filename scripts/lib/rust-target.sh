# shellcheck shell=bash
# Provides other versions and targets of Rust. Source it from the repository's root.

# use_rust_target TARGET...: makes `cargo` and `rustc` on PATH able to compile for every TARGET.
#
# Keeps the current toolchain if it has the targets, and otherwise installs conda-forge's under
# target/tools. That is another compiler version, so give cargo a target directory of its own.
use_rust_target() {
  has_rust_target rustc "$@" || use_rust_version 1.94.0 "$@"
}

# use_rust_version VERSION [TARGET...]: puts conda-forge's build of that compiler on PATH.
use_rust_version() {
  local version=$1 prefix=$PWD/target/tools/rust-$1 action=create packages=() host target
  shift
  host=$(rustc --print host-tuple)
  if ! has_rust_target "$prefix/bin/rustc" "$host" "$@"; then
    if ! command -v micromamba > /dev/null; then
      echo "$0: install micromamba to fetch Rust $version${1:+, or run \`rustup target add $*\`}" >&2
      return 2
    fi
    for target in "$host" "$@"; do packages+=("rust-std-$target=$version"); done
    [ ! -d "$prefix/conda-meta" ] || action=install
    # The dependencies are a C toolchain, which the system already has.
    micromamba "$action" --yes --quiet --no-deps --prefix "$prefix" --channel conda-forge \
      "rust=$version" "${packages[@]}" >&2 || return 2
  fi
  export PATH="$prefix/bin:$PATH"
}

# has_rust_target RUSTC TARGET...
has_rust_target() {
  local rustc=$1 target
  shift
  for target in "$@"; do
    [ -d "$("$rustc" --print target-libdir --target "$target" 2> /dev/null)" ] || return 1
  done
}
