# shellcheck shell=bash
# Keeps compiled third-party crates and released agents between runs on one machine. Cargo checks
# each restored crate against its version, features, flags and compiler. Nothing built from the
# checkout is reused. Delete the cache for a cold run, or after changing how scripts/compat.sh builds
# a release. Source this file from the repository's root.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/weft/ci-dependencies.tar
# Outdated crates accumulate, so a larger cache is discarded.
cache_bytes_max=$((4 << 30))

restore_cache() {
  if [ -e target ] || [ ! -f "$cache" ]; then
    echo "not restoring dependencies: target exists, or $cache does not"
  elif tar --extract --file "$cache"; then
    echo "restored dependencies from $cache"
  else
    echo "discarding the damaged cache $cache"
    rm -rf target "$cache"
  fi
}

cached_files() {
  # Skips Weft's crates, including protobuf-build (strong/codegen). In `deps`, only libraries are
  # kept, because the other files belong to test programs or are not needed.
  find target/{debug,lint,macos,python/build} -regextype posix-extended \
    -regex '.*/(\.fingerprint|build|deps)/(lib)?(weft|protobuf[-_]build)[^/]*' -prune -o \
    -regex '.*/debug/(\.fingerprint/|build/|deps/lib).*' ! -type d -print0
  find target/compat -maxdepth 2 -name weft -print0
}

save_cache() {
  # Cargo compares modification times, which only this format stores exactly.
  mkdir -p "${cache%/*}" \
    && cached_files | tar --create --format posix --null --files-from - --file "$cache.new" \
    && mv "$cache.new" "$cache" \
    && (($(stat --format %s "$cache") <= cache_bytes_max)) \
    && return
  echo "discarding the cache $cache: it could not be written, or is too large"
  rm -f "$cache" "$cache.new" || true
}
