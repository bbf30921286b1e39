#!/usr/bin/env bash
# Runs the broker suite against Tansu, a server that speaks Kafka's protocol. Not part of CI.
#
#   scripts/test-tansu.sh
#
# Unless `tansu` is on PATH, the first run builds it from crates.io under target/tools, which takes
# more than ten CPU minutes. Each test starts its own server on 127.0.0.1, with storage in memory.
#
# Exit codes: 0 all passed, 2 a wrong argument, any other a failed build or test.
set -euo pipefail
cd "$(dirname "$0")/.."

case ${1-} in
  '') ;;
  -h | --help) sed -n '2,9s/^# \{0,1\}//p' "$0"; exit 0 ;;
  *) echo "scripts/test-tansu.sh: unknown argument: $1 (see --help)" >&2; exit 2 ;;
esac

export PATH="$PATH:$PWD/target/tools/bin"
if ! command -v tansu > /dev/null; then
  cargo install tansu@0.6.0 --locked --debug --features dynostore --root target/tools
fi

# Tansu would contact the services that these variables name.
unset OTEL_EXPORTER_OTLP_ENDPOINT SCHEMA_REGISTRY
# One server at a time, because a debug build of Tansu is slow.
cargo test --locked -p weft-broker --features all,locks,presets --test brokers -- \
  --ignored --test-threads 1 tansu
