#!/usr/bin/env bash
# Type-checks each part of Weft with the oldest Rust that the manual promises for it.
#
#   scripts/check-oldest-rust.sh
#
# Takes the compilers from conda-forge, so it needs micromamba.
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/steps.sh
source scripts/lib/rust-target.sh

[[ ${1-} != -h && ${1-} != --help ]] || usage
(($# == 0)) || die "unknown argument: $1 (see --help)"

# check VERSION SELECTION...
check() {
  use_rust_version "$1.0"
  # Nothing is run, so the C libraries need no optimisation.
  CFLAGS=-O0 CARGO_INCREMENTAL=0 cargo check --locked --target-dir target/oldest-rust "${@:2}"
}

step "Rust 1.88: the library, the Python package and the smallest agent" \
  check 1.88 --package=weft-{agent,mesh,python} --no-default-features \
  --features weft-agent/cli --features=weft-mesh/{json,opentelemetry,postcard,sim,uuid}
step "Rust 1.89: brokers" check 1.89 -p weft-agent --no-default-features --features cli,brokers
step "Rust 1.90: the default agent" check 1.90 -p weft-agent
step "Rust 1.94: stores and tests" check 1.94 --workspace --tests
summary
