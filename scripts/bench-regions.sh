#!/usr/bin/env bash
# Runs the region benchmarks of docs/benchmarks.md, compared with NATS gateways where applicable.
#
#   scripts/bench-regions.sh               all scenarios (about twenty minutes)
#   scripts/bench-regions.sh near faults   only the named scenarios
#
#   near    delivery within a region and between regions, without network delay
#   far     80 ms round-trip time and 1 % packet loss
#   bytes   link bytes per record, with 10 and with 100 publishers
#   narrow  a link limited to 20 Mbit/s
#   idle    overhead of a gateway that forwards nothing
#   faults  catch-up, gateway and hub failover, horizon lag
#
# far, bytes and narrow create network namespaces and require root. Exit codes: see bench-local.sh.
set -euo pipefail

bench() { "$(dirname -- "${BASH_SOURCE[0]}")/bench-local.sh" "$@"; }
both=(--systems "weft-regions,nats-regions")

(($# > 0)) || set -- near far bytes narrow idle faults
for part; do
  case $part in
    near) bench --peers 4 --publishers 2 --systems weft,weft-regions,nats,nats-regions --rate 1000,0 --seconds 3 --rounds 3 ;;
    far) bench --peers 4 --publishers 2 "${both[@]}" --network 40ms --loss 1 --rate 1000 --rounds 3 ;;
    bytes)
      bench --peers 12 --publishers 10 "${both[@]}" --network 1ms --rate 0 --rounds 1
      bench --peers 102 --publishers 100 "${both[@]}" --network 1ms --rate 0 --records 200000 --rounds 1
      ;;
    narrow) bench --peers 12 --publishers 10 --systems weft-regions --network 10ms --bandwidth 20 --rate 0 --records 2000000 --rounds 3 ;;
    idle) bench --systems weft,weft-gateway --rate 1000,0 --seconds 3 ;;
    faults) bench regions ;;
    -h | --help) sed -n '2,14s/^# \{0,1\}//p' "$0" ;;
    *) echo "bench-regions: unknown scenario '$part'; see --help" >&2; exit 2 ;;
  esac
done
