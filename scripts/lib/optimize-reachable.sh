#!/bin/sh
# A RUSTC_WORKSPACE_WRAPPER that builds Weft's crates with a release build's settings, on the
# dependencies of the test build. It leaves optimisation to the toolchain's linker, which first
# discards the functions that the program does not reach.
exec "$@" -C opt-level=3 -C codegen-units=1 -C debug-assertions=off -C overflow-checks=off \
  -C linker-plugin-lto -C no-prepopulate-passes \
  -C link-arg=-fuse-ld=lld -C link-arg="-B$("$1" --print target-libdir)/../bin/gcc-ld"
