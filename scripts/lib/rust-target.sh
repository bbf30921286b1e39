# shellcheck shell=bash
# Provides other targets of Rust.

# use_rust_target TARGET...: makes the current toolchain able to compile for every TARGET.
use_rust_target() {
  local target
  for target in "$@"; do
    [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target" >&2 || {
      echo "$0: install Rust's standard library for $target" >&2
      return 2
    }
  done
}
