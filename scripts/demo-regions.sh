#!/usr/bin/env bash
# Demonstrates gateway failover between two regions on this machine, with two gateways each.
# Kills one gateway and interrupts the link while keys are being invalidated, then checks that both
# regions applied the same invalidations.
#
#   scripts/demo-regions.sh          build weft in release mode and run the demo (about 30 s)
#   scripts/demo-regions.sh PROGRAM  use an existing weft binary
#
# All processes use free loopback ports and are stopped when the script exits.
# Also works with Bash 3.2 and the BSD tools of macOS.
# Exit codes: 0 nothing lost, 1 invalidations were lost, 4 the demo could not run.
set -euo pipefail

keys=20000
root="$(cd -- "$(dirname -- "${BASH_SOURCE[0]}")/.." && pwd)"
weft=${1-}
if [[ -z $weft ]]; then
  cargo build --release --manifest-path "$root/Cargo.toml" --bin weft
  weft="$root/target/release/weft"
fi
dir=$(mktemp -d)
end() {
  local job
  for job in $(jobs -p); do
    { kill -CONT "$job" && kill "$job"; } 2> /dev/null || true
  done
  wait
  rm -rf "$dir"
}
trap end EXIT

fail() { printf 'demo-regions: %s\n' "$*" >&2; exit 4; }

# until_done WHAT COMMAND...: retries COMMAND until it succeeds, for up to 30 seconds.
until_done() {
  local what=$1 deadline=$((SECONDS + 30))
  shift
  until "$@" > /dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out waiting for $what"
    sleep 0.1
  done
}

# logged NAME PREFIX: prints the first address that follows PREFIX in an agent's log.
logged() { sed -n "/$2[0-9]/{s/.*$2\([0-9.:]*\).*/\1/p;q;}" "$dir/$1.log" | grep .; }
http() { logged "$1" ' http="'; }
pid() { cat "$dir/$1.pid"; }

# agent NAME REGION FLAGS...: starts an agent and waits until it listens.
agent() {
  local name=$1 region=$2
  shift 2
  "$weft" agent --name "$name" --region "$region" --separate-regions --bind 127.0.0.1:0 --http 127.0.0.1:0 "$@" \
    2> "$dir/$name.log" &
  echo $! > "$dir/$name.pid"
  until_done "$name to start" http "$name"
}

mesh() { logged "$1" ' addr='; }
gateway() { logged "$1" 'listens=Some('; }
connected() { "$weft" regions --agent "$(http "$1")" | grep -q "^$2 *2 .* connected"; }

(umask 077 && "$weft" keys new > "$dir/link.key" 2> /dev/null)
carries=(--carry users --link-key-file "$dir/link.key")

echo "starting two regions of three peers, with two gateways each ..."
agent us-1 us --link eu --gateway 127.0.0.1:0 "${carries[@]}"
agent us-2 us --link eu --gateway 127.0.0.1:0 "${carries[@]}" --seed "$(mesh us-1)"
agent us-3 us --seed "$(mesh us-1)"
until_done "the gateways to start" eval 'gateway us-1 && gateway us-2'
links=(--link "us=$(gateway us-1)" --link "us=$(gateway us-2)")
agent eu-1 eu "${links[@]}" "${carries[@]}"
agent eu-2 eu "${links[@]}" "${carries[@]}" --seed "$(mesh eu-1)"
agent eu-3 eu --seed "$(mesh eu-1)"
until_done "the link to connect" eval 'connected eu-3 us && connected us-3 eu'

for name in eu-3 us-3; do
  "$weft" watch -n users --agent "$(http "$name")" > "$dir/$name.seen" 2> "$dir/$name.watch" &
  until_done "the watch to start" grep -q watching "$dir/$name.watch"
done

is_cut() { "$weft" regions --agent "$(http us-3)" | grep -q 'not connected'; }
imports() { "$weft" status --agent "$(http "$1")" | grep -q 'connected, imports'; }
importer=us-1 other=us-2
imports us-1 || { importer=us-2 other=us-1; }
echo "invalidating $keys keys in region eu ..."
for ((part = 0; part < 20; part++)); do
  case $part in
    5)
      echo "killing $importer, the gateway that imports from eu"
      kill -9 "$(pid "$importer")"
      wait "$(pid "$importer")" 2> /dev/null || true
      ;;
    12)
      echo "interrupting the link: suspending both eu gateways"
      kill -STOP "$(pid eu-1)" "$(pid eu-2)"
      until_done "the link to go down" is_cut
      ;;
    16)
      "$weft" regions --agent "$(http us-3)"
      echo "resuming the eu gateways, which will reconnect"
      kill -CONT "$(pid eu-1)" "$(pid eu-2)"
      ;;
  esac
  seq $((part * keys / 20)) $(((part + 1) * keys / 20 - 1)) \
    | "$weft" invalidate -n users --stdin --agent "$(http eu-3)" > "$dir/published"
  sleep 0.2
done
until_done "region us to apply all invalidations" "$weft" op --wait applied --agent "$(http eu-3)"

dropped() { grep -o ' key #[0-9a-f]*' "$dir/$1.seen" | sort -u; }
has_seen_all() { (($(dropped "$1" | wc -l) >= keys)); }
until_done "the watcher to report all keys" has_seen_all eu-3
for ((look = 0; look < 50; look++)); do
  if has_seen_all us-3; then break; fi
  sleep 0.1
done
missing=$(comm -23 <(dropped eu-3) <(dropped us-3) | wc -l)
"$weft" regions --agent "$(http us-3)"
echo
if ((missing > 0)); then
  echo "$missing of $keys invalidations were LOST: region us did not apply them"
  exit 1
fi
echo "nothing lost: region us applied all $keys invalidations from eu after failover to $other"
