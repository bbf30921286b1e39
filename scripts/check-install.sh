#!/usr/bin/env bash
# Checks that Weft can be installed and used outside the checkout:
#
#   1. `cargo package --workspace` succeeds, with verification.
#   2. `weft demo` passes when installed from the unpacked packages.
#   3. `weft demo` passes when installed from the repository's git URL.
#   4. The tutorial's project builds, created with the tutorial's own commands.
#   5. The Python package works when installed from the git URL.
#
# It checks the last commit. Builds are unoptimised, and still take about an hour of processor time.
set -euo pipefail
cd "$(dirname "$0")/.."

repository=$PWD
scratch=$(mktemp -d)
# A fresh target directory keeps cargo from verifying against packages of an earlier run.
export CARGO_TARGET_DIR=$scratch/target CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0
trap 'rm -rf "$scratch"' EXIT
git clone --quiet "$repository" "$scratch/weft"
cd "$scratch/weft"

echo "== package"
# The staleness benchmark depends on the test support, which has no package.
cargo package --workspace --exclude weft-bench-staleness --locked

echo "== install from the packages"
version=$(cargo pkgid weft-mesh | sed 's/.*[@#]//')
mkdir "$scratch/packages"
# The crates are in no registry, so the unpacked ones stand in for it.
patches=()
for crate in weft-{proto,cache,strong,mesh,store,broker,resp,demo,agent}; do
  tar -xzf "$CARGO_TARGET_DIR/package/$crate-$version.crate" -C "$scratch/packages"
  [ "$crate" = weft-agent ] || patches+=(--config "patch.crates-io.$crate.path='$scratch/packages/$crate-$version'")
done
cd "$scratch"
cargo install --debug --root from-packages --path "packages/weft-agent-$version" "${patches[@]}"
from-packages/bin/weft demo

echo "== install from git"
cargo install --debug --root from-git --locked --git "file://$scratch/weft" weft-agent
from-git/bin/weft demo

echo "== build the tutorial's project"
cd weft
bash -euc "$(sed -n '/^weft_checkout=/,/^cargo add tokio/p' docs/getting-started.md)"
cp examples/tutorial.rs ../weft-tutorial/src/main.rs
cargo build --manifest-path ../weft-tutorial/Cargo.toml

echo "== install the Python package from git"
cd "$scratch"
python3 -m venv venv
MATURIN_PEP517_ARGS='--profile dev' venv/bin/pip install "git+file://$scratch/weft#subdirectory=python"
WEFT_RUNTIME_DIR=$scratch venv/bin/python -c 'import weft_mesh; assert weft_mesh.ready()'

echo "all installation checks passed"
