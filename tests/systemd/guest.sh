# shellcheck shell=bash
# Runs checks in the guest, and observes the unit. The guest is host `a` of the deployment guide, and
# host `b` is a network namespace in it.

# In the guest's time. The longest wait, for a dozen retries, takes about a quarter of this.
wait_seconds_max=300

# check FUNCTION: runs a function until its first failing command. A failure ends the run, because
# each check starts from the state that the previous one left.
check() {
  local status started=$EPOCHREALTIME
  (set -ex; "$1") > /run/check.log 2>&1
  status=$?
  if ((status == 0)); then
    echo "ok      $1 (after $SECONDS s)"
    return
  fi
  echo "FAILED  $1"
  tail -n 25 /run/check.log
  journal | tail -n 30
  exit 1
}

# eventually COMMAND...
eventually() {
  local deadline=$((SECONDS + wait_seconds_max))
  until "$@"; do
    ((SECONDS < deadline)) || return 1
    sleep 2
  done
}

# Unlike `!`, this ends a check.
fails() { ! "$@"; }

property() { systemctl show weft --value --property "$1"; }

# has PROPERTY=VALUE...
has() {
  local properties expected
  properties=$(IFS=,; systemctl show weft --property "${*%%=*}")
  for expected in "$@"; do [[ $'\n'$properties$'\n' == *$'\n'$expected$'\n'* ]] || return 1; done
}

# exceeds PROPERTY NUMBER
exceeds() { (($(property "$1") > $2)); }

status_says() { [[ $(property StatusText) == *"$1"* ]]; }

# journal [OPTION...]: prints the unit's entries since the start of the check.
journal() { journalctl --unit weft --since "@$started" --output cat "$@"; }

# logged PRIORITY PATTERN: whether an entry of exactly that priority matches.
logged() { journal --priority "$1..$1" | grep -- "$2"; }

# from_manual TEXT: prints the deployment guide's code block that contains the text.
from_manual() {
  awk -v text="$1" '/^```/ { if (inside && index(block, text)) { printf "%s", block; found = 1; exit }
                             inside = !inside; block = ""; next }
                    { block = block $0 "\n" }
                    END { exit !found }' deployment.md
}

connect_hosts() {
  insmod veth.ko
  ip netns add b
  ip link add eth0 type veth peer name eth0 netns b
  ip address add 10.0.0.1/24 dev eth0
  ip link set eth0 up
  printf '%s\n' 'address add 10.0.0.2/24 dev eth0' 'link set eth0 up' 'link set lo up' | ip -netns b -batch -
}

# Starts an agent that stores nothing, so saved data can only come from the unit's directory.
start_b() {
  systemd-run --quiet --collect --unit b --property NetworkNamespacePath=/run/netns/b \
    weft agent --name b --cluster shop --region eu --bind :7946 --key-file /etc/weft/key
}

# replies TEXT ARGUMENT...: whether redis-cli prints the text for an application in the socket's group.
replies() {
  [ "$(REDISCLI_AUTH=$(grep -oP '>\K\S+' /etc/weft/users) setpriv --reuid www-data --regid www-data \
    --init-groups redis-cli -s /run/weft/redis.sock --user app "${@:2}")" = "$1" ]
}

# Database 0 is saved in snapshots, and database 1 by the voter.
has_data() { replies replicated GET kept && replies strong -n 1 GET kept; }
