#!/usr/bin/env bash
# Packages the crates as for a registry, and checks that the unpacked ones compile with all features.
#
# The crates are unpacked into a copy of the workspace's manifest, so the check reuses the
# dependencies that scripts/lint.sh has checked. scripts/check-install.sh builds each crate alone.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
# Not offline: a package's lock file needs the index entry of a crate that the workspace patches.
# The staleness benchmark depends on the test support, which has no package.
cargo package --workspace --exclude weft-bench-staleness --locked --allow-dirty --no-verify --quiet \
  --target-dir "$scratch/target"

mkdir "$scratch/crates" "$scratch/tests"
cp -R tests/features tests/support "$scratch/tests"
cp Cargo.lock "$scratch"
version=$(cargo pkgid weft-mesh | sed 's/.*[@#]//')
options=()
for crate in weft-{proto,cache,strong,mesh,store,broker,resp,demo,agent}; do
  # Cargo detects changes by modification time, which is constant in a package.
  tar --touch -xzf "$scratch/target/package/$crate-$version.crate" -C "$scratch/crates"
  options+=(--config "patch.crates-io.$crate.path='$scratch/crates/$crate-$version'")
done
{
  echo '[workspace]'
  echo 'members = ["crates/*", "tests/*"]'
  echo 'resolver = "3"'
  sed -n '/^\[package\]/q; /^\[workspace.package\]/,$p' Cargo.toml | sed 's/path = "[^"]*", version/version/'
} > "$scratch/Cargo.toml"

cd "$scratch"
cargo check "${options[@]}" -p weft-features --bench features -p weft-agent --bin weft
