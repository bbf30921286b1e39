#!/usr/bin/env bash
# Runs the linters for Rust, shell scripts, workflows and dependencies. Part of scripts/test-full.sh.
#
#   scripts/lint.sh [CHECK...]   by default all of these:
#
#   files      formatting, scripts, workflows and licences; compiles nothing
#   vagrant    the Vagrantfile
#   tidy       the order of layers, import cycles and banned calls
#   clippy     every target, including the programs of the release
#   features   Clippy for the smaller feature sets that applications use
#   rustdoc    the API documentation
#
# `advisories` runs only when named, because its result can change while the code does not.
# scripts/install-tools.sh installs the tools.
# Exit codes: 0 all passed, 2 a wrong argument, any other a failed check.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh

everything=(--workspace --locked --features "weft-compat/programs,weft-broker/locks,weft-broker/presets,weft-store/all,weft-mesh/opentelemetry")

# dependency_features SELECTION...: lists the third-party crates of a test build, with their features.
dependency_features() {
  cargo tree --locked "$@" --prefix none --format '{p} {f}' | sed '/^weft-/d; s/ (\*)//' | sort -u
}

check_files() {
  local missing
  cargo fmt --all --check
  rustfmt --edition 2024 --check strong/codegen/lib.rs fuzz/fuzz_targets/*.rs
  shellcheck --external-sources scripts/*.sh scripts/lib/*.sh packaging/*.sh packaging/debian/p* .ci/* \
    tests/systemd/*.sh
  actionlint
  python3 -B bench/test_docs.py --quiet
  cargo deny --locked --log-level error check bans licenses sources
  missing=$(comm -23 <(dependency_features -p weft-features) <(dependency_features --workspace))
  if [ -n "$missing" ]; then
    printf 'These crates would be built twice; enable all their features in tests/features:\n%s\n' "$missing"
    return 1
  fi
}

check_advisories() {
  cargo deny --locked check advisories
}

check_vagrant() {
  VAGRANT_HOME=target/vagrant VAGRANT_DOTFILE_PATH=target/vagrant/state VAGRANT_CHECKPOINT_DISABLE=1 \
    vagrant validate --ignore-provider
}

check_tidy() {
  run_tests -p weft-tidy --test tidy -- --quiet
}

check_clippy() {
  # `--all-targets` alone omits the test targets that need servers.
  cargo clippy "${everything[@]}" --all-targets --test '*' -- -D warnings
  cargo clippy --locked -p weft-features --bench features -p weft-agent -p weft-mesh --features weft-agent/portable,weft-mesh/planted -- -D warnings
}

check_features() {
  cargo clippy --locked -p weft-mesh --lib -- -D warnings
  cargo clippy --locked -p weft-mesh --lib --features sim -- -D warnings
  cargo clippy --locked -p weft-agent --lib --no-default-features -- -D warnings
  cargo clippy --locked -p weft-agent --lib --no-default-features --features cli -- -D warnings
  cargo clippy --locked -p weft-store --lib --features source-only -- -D warnings
  cargo clippy --locked -p weft-broker --lib -- -D warnings
  cargo clippy --locked -p weft-broker --lib --features redis -- -D warnings
}

check_rustdoc() {
  RUSTDOCFLAGS="-D warnings" cargo doc "${everything[@]}" --no-deps --document-private-items --quiet
}

(($# > 0)) || set -- files vagrant tidy clippy features rustdoc
for check in "$@"; do
  case $check in
    files | vagrant | tidy | clippy | features | rustdoc | advisories) "check_$check" ;;
    -h | --help) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' scripts/lint.sh ;;
    *) echo "$0: unknown check: $check (see --help)" >&2; exit 2 ;;
  esac
done
