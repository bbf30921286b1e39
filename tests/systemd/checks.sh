#!/usr/bin/env bash
# The life of the Debian package, from installation to purge, over two boots. scripts/test-systemd.sh
# runs this as root in a virtual machine. Never run it on a real host.
# shellcheck disable=SC2317 # `check` calls the functions
[ "$PWD" = /checks ] || { echo "$0: run scripts/test-systemd.sh instead" >&2; exit 2; }
# shellcheck source=tests/systemd/guest.sh
source guest.sh

config=/etc/weft/weft.toml
overrides=/etc/weft/weft.env
drop_ins=/etc/systemd/system/weft.service.d

previous_package_runs_as_the_manual_describes() {
  dpkg --install old.deb
  mkdir -p /etc/weft "$drop_ins"
  (umask 077; weft keys new > /etc/weft/key; weft keys new > /etc/weft/token)
  { from_manual 'bind = ":7946"'; from_manual 'resp = '; } > "$config"
  printf '%s\n' 'min-members = 2' 'replicated-dir = "/var/lib/weft"' 'voters = ["a"]' \
    'strong-dir = "/var/lib/weft/strong"' 'resp-strong-databases = [1]' >> "$config"
  from_manual groupadd | bash -e
  from_manual '=token:' > "$drop_ins/token.conf"
  from_manual '=users:' > "$drop_ins/users.conf"
  from_manual 'systemctl enable' | bash -e
  eventually status_says 'not ready'
  start_b
  eventually has ActiveState=active
  replies OK SET kept replicated
  eventually replies OK -n 1 SET kept strong
  cp "$config" weft.toml
  sha256sum /etc/weft/* > configuration.sha256
}

upgrade_keeps_the_process_configuration_and_data() {
  local pid
  pid=$(property MainPID)
  dpkg --install new.deb
  has "MainPID=$pid" ActiveState=active UnitFileState=enabled NeedDaemonReload=no
  sha256sum --check configuration.sha256
  systemctl restart weft
  eventually has_data
}

sandbox_confines_the_agent() {
  local pid expected path
  pid=$(property MainPID)
  for expected in 'Uid:\s6\d{4}\s' 'CapBnd:\s0+$' 'NoNewPrivs:\s1' 'Seccomp:\s2'; do
    grep -P "^$expected" "/proc/$pid/status"
  done
  # Even root cannot write there in the agent's view of the file system.
  for path in /etc /usr/bin /var/lib /home /proc/sys/kernel/hostname; do
    test -w "$path"
    nsenter --target "$pid" --mount test ! -w "$path"
  done
  touch /tmp/outside
  nsenter --target "$pid" --mount test ! -e /tmp/outside -a ! -e /dev/nvme0n1
  setpriv --reuid "$(property UID)" --regid "$(property GID)" --clear-groups \
    test ! -r /etc/weft/key -a ! -w /etc/weft -a ! -w "$config" -a -r "$config"
}

sandbox_admits_commands_and_clients() {
  weft invalidate -n users 42
  weft lock job -- true
  replies replicated EVAL 'return redis.call("GET", KEYS[1])' 1 kept
  setpriv --reuid www-data --regid www-data --clear-groups redis-cli -s /run/weft/redis.sock PING 2>&1 \
    | grep 'Permission denied'
  redis-cli -p 6380 GET kept | grep NOAUTH
}

reload_reports_at_each_priority() {
  local pid
  pid=$(property MainPID)
  printf '%s\n' 'log = "info,weft=info"' 'zone = "z"' >> "$config"
  systemctl reload weft
  eventually logged info 'configuration reloaded.*"log"'
  eventually logged warning 'restart the agent.*zone'
  sed -i '$s/.*/zone = 1/' "$config"
  systemctl reload weft
  eventually logged err 'configuration not reloaded.*zone must be a string'
  eventually status_says 'configuration not reloaded'
  has "MainPID=$pid" ActiveState=active
}

configuration_error_is_logged_and_not_retried() {
  fails systemctl restart weft
  eventually has ActiveState=failed ExecMainStatus=78 NRestarts=0
  eventually logged err '^weft: .*zone must be a string'
  sed -i '/^log = /,$d' "$config"
}

missing_key_reaches_the_start_limit() {
  mv /etc/weft/key key
  systemctl start --no-block weft
  eventually logged warning 'Start request repeated too quickly'
  has ActiveState=failed
  logged err credentials
  mv key /etc/weft/key
  systemctl reset-failed weft
}

json_log_has_priorities_that_text_cannot_forge() {
  local file=$'/etc/weft/odd\n<0>forged'
  cp "$config" "$file"
  printf '%s\n' '[Service]' ExecStart= 'ExecStart=weft agent --config "/etc/weft/odd\n<0>forged"' \
    > "$drop_ins/odd.conf"
  systemctl daemon-reload
  echo WEFT_LOG_FORMAT=json > "$overrides"
  systemctl start weft
  echo 'zone = "z"' >> "$file"
  systemctl reload weft
  eventually logged warning '^{.*"level":"WARN".*restart the agent.*}$'
  sed -i '$s/.*/zone = 1/' "$file"
  fails systemctl restart weft
  eventually logged err '^<0>forged'
  [ -z "$(journal --priority crit)" ]
  rm "$file" "$drop_ins/odd.conf" "$overrides"
  systemctl daemon-reload
}

crash_and_stall_cause_restarts() {
  systemctl start weft
  kill -KILL "$(property MainPID)"
  eventually has NRestarts=1 ActiveState=active
  kill -STOP "$(property MainPID)"
  eventually has NRestarts=2 ActiveState=active
  logged err 'Watchdog timeout'
  eventually has_data
}

leave_is_not_undone() {
  weft leave
  eventually has ActiveState=inactive Result=success
}

listeners_wait_for_their_addresses() {
  local address
  printf '%s\n' 'http = "10.0.0.11:7980"' 'resp = ["10.0.0.12:6380"]' 'bind = "10.0.0.13:7946"' \
    'gateway = "10.0.0.14:7990"' 'link = ["us"]' 'carry = ["users"]' 'region = "eu"' \
    'separate-regions = true' > "$config"
  systemctl start --no-block weft
  # The start limit would have ended a loop by now.
  eventually past_the_start_limit
  for address in 10.0.0.{11..14}; do
    eventually logged err "^weft: .*$address"
    ip address add "$address/24" dev eth0
  done
  eventually logged info 'gateway started'
  eventually has ActiveState=active
  systemctl stop weft
}

past_the_start_limit() { exceeds NRestarts "$(($(property StartLimitBurst) + 1))"; }

broker_without_dns_is_awaited() {
  printf '%s\n' 'resp = ["127.0.0.1:6380"]' 'broker = "redis://cache.invalid:6379"' > "$config"
  systemctl start --no-block weft
  eventually logged warning 'cannot reach the broker; retrying'
  eventually status_says 'not ready'
  has ActiveState=activating NRestarts=0
  systemctl stop weft
}

# Only the shutdown can save the last write, because periodic snapshots are a minute apart.
prepare_reboot() {
  cp weft.toml "$config"
  systemctl start weft
  replies OK SET last write
  sed -i '/ b$/d' /etc/hosts
  touch rebooted
}

boot_does_not_wait_for_a_lone_agent() {
  eventually systemctl is-active multi-user.target
  eventually status_says 'not ready'
  has ActiveState=activating
}

# Host b has no seed, so the agents meet only once its name resolves.
agent_outwaits_the_start_timeout_and_dns() {
  start_b
  eventually past_the_start_timeout
  has ActiveState=activating NRestarts=0 'TimeoutStartUSec=1min 30s'
  echo '10.0.0.2 b' >> /etc/hosts
  eventually has ActiveState=active NRestarts=0
}

past_the_start_timeout() {
  local uptime
  IFS=. read -r uptime _ < /proc/uptime
  ((uptime - $(property InactiveExitTimestampMonotonic) / 1000000 > 95))
}

reboot_keeps_the_data() {
  eventually has_data
  replies write GET last
}

purge_stops_the_agent_and_keeps_its_files() {
  dpkg --purge weft
  has ActiveState=inactive LoadState=not-found
  [ ! -e /usr/bin/weft ]
  [ ! -L /etc/systemd/system/multi-user.target.wants/weft.service ]
  sha256sum --check configuration.sha256
}

installation_is_disabled_and_finds_the_data() {
  dpkg --install new.deb
  has ActiveState=inactive UnitFileState=disabled
  systemd-analyze verify --man=no weft.service 2>&1 | fails grep .
  systemctl start weft
  eventually has_data
}

systemctl --version | head -n 1
check connect_hosts
if [ ! -e rebooted ]; then
  check previous_package_runs_as_the_manual_describes
  check upgrade_keeps_the_process_configuration_and_data
  check sandbox_confines_the_agent
  check sandbox_admits_commands_and_clients
  check reload_reports_at_each_priority
  check configuration_error_is_logged_and_not_retried
  check missing_key_reaches_the_start_limit
  check json_log_has_priorities_that_text_cannot_forge
  check crash_and_stall_cause_restarts
  check leave_is_not_undone
  check listeners_wait_for_their_addresses
  check broker_without_dns_is_awaited
  check prepare_reboot
  systemctl reboot
else
  check boot_does_not_wait_for_a_lone_agent
  check agent_outwaits_the_start_timeout_and_dns
  check reboot_keeps_the_data
  check purge_stops_the_agent_and_keeps_its_files
  check installation_is_disabled_and_finds_the_data
  echo 'all checks passed'
  systemctl poweroff
fi
