#!/usr/bin/env bash
# Measures regions: every figure of docs/regions.md, beside NATS joined by its own gateways where that can do the same.
#
#   scripts/bench-regions.sh               all parts, in some twenty minutes
#   scripts/bench-regions.sh near faults   these parts
#
#   near    from region to region without delay, and within one
#   far     80 ms there and back, and 1 % of the packets lost
#   bytes   on the link for each record, from ten writers and from a hundred
#   narrow  a link of 20 Mbit/s
#   idle    what a gateway costs that has nothing to carry
#   faults  catching up, killed gateways and hubs, the horizon
#
# far, bytes and narrow make network namespaces, and need root. Exit codes are those of bench-local.sh.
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
    *) echo "bench-regions: there is no part $part; see --help" >&2; exit 2 ;;
  esac
done
