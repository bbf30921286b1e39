#!/usr/bin/env bash
# Measures how much keys that always fail slow an HTTP sink.
#
#   scripts/bench-sink.sh                            5 rounds of 50,000 keys for each response
#   KEYS=20000 ROUNDS=3 scripts/bench-sink.sh        shorter
#   WEFT_BINARY=/usr/bin/weft scripts/bench-sink.sh  measures that binary
#
# Requires nginx and curl, and three free loopback ports from PORT (default: 27900).
set -euo pipefail
cd "$(dirname "$0")/.."
keys=${KEYS:-50000} rounds=${ROUNDS:-5} port=${PORT:-27900}
weft=${WEFT_BINARY:-${CARGO_TARGET_DIR:-target}/release/weft}
[[ -n ${WEFT_BINARY:-} ]] || cargo build --release --locked -p weft-agent
scratch=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -r "$scratch"' EXIT
export WEFT_AGENT=http://127.0.0.1:$((port + 1))

cat >"$scratch/nginx.conf" <<EOF
daemon off; master_process off; pid pid; events {}
http {
  access_log off; $(printf '%s_temp_path tmp; ' client_body proxy fastcgi uwsgi scgi)
  server {
    listen 127.0.0.1:$port;
    location /204/ { return 204; }
    location /403/ { return 403; }
    location /503/ { return 503; }
  }
}
EOF
cat >"$scratch/weft.toml" <<EOF
bind = "127.0.0.1:$((port + 2))"
http = "127.0.0.1:$((port + 1))"
multicast = "off"
log = "error"
[[sink]]
name = "site"
namespace = "pages"
url = "http://127.0.0.1:$port/{+key}"
EOF
PATH=$PATH:/usr/sbin nginx -e stderr -c nginx.conf -p "$scratch" &

metric() {
  curl -s --noproxy '*' "$WEFT_AGENT/metrics" | awk -v name="$1" 'index($1, name) == 1 { print $2 }'
}

# Waits until a metric has reached a value.
await() {
  local deadline=$((SECONDS + 300))
  until [[ $(metric "$1") -ge $2 ]]; do
    ((SECONDS < deadline)) || { echo "$1 did not reach $2; check that nginx runs" >&2 && exit 1; }
    sleep 0.05
  done
}

# Invalidates distinct keys. Every hundredth gets the given response.
invalidate() {
  seq "$keys" |
    awk -v status="$1" '{ printf "%d/%011d\n", $1 % 100 ? 204 : status, $1 }' |
    "$weft" invalidate --namespace pages --stdin >/dev/null
}

for ((round = 0; round < rounds; round++)); do
  for status in 204 403 503; do
    "$weft" agent --config "$scratch/weft.toml" &
    agent=$!
    await weft_sink_active 1
    started=${EPOCHREALTIME/[.,]/}
    invalidate $status
    await weft_sink_delivered_total $((keys - keys / 100))
    echo $(((${EPOCHREALTIME/[.,]/} - started) / 1000)) >>"$scratch/$status"
    kill -KILL "$agent"
    wait "$agent" 2>/dev/null || true
  done
done

median() { sort -n | sed -n "$((rounds / 2 + 1))p"; }
echo "no failures: $(median <"$scratch/204") ms for 99 % of $keys keys"
for status in 403 503; do
  ratios=$(paste "$scratch"/{$status,204} | awk '{ printf "%.2f\n", $1 / $2 }' | sort -n)
  ratio="$(median <<<"$ratios"), $(head -n 1 <<<"$ratios") to $(tail -n 1 <<<"$ratios") over rounds"
  echo "1 % get $status: $(median <"$scratch/$status") ms, ratio $ratio (target: under 1.2)"
done
