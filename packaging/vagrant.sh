#!/bin/sh
# Provisions a Vagrant machine: installs weft.service, writes its configuration and key, and starts
# the agent.
#
# Required variables: NAME, REGION, BIND, GROUP (multicast), SEEDS (a TOML array) and KEY.
# A gateway also needs GATEWAY (its listen address) and LINK (REGION=HOST:PORT of a remote gateway).
# If DESTDIR is set, all files are written under that directory.
set -eu
tree=$(cd "$(dirname "$0")/.." && pwd)
etc=${DESTDIR:-}/etc

install -d "$etc/weft" "$etc/systemd/system"
install -m 644 "$tree/packaging/weft.service" "$etc/systemd/system/weft.service"
cat > "$etc/weft/weft.toml" << TOML
cluster = "vagrant"
name = "$NAME"
region = "$REGION"
zone = "a"
bind = "$BIND"
multicast = "$GROUP"
seed = $SEEDS
separate-regions = true
TOML
if [ -n "${GATEWAY:-}" ]; then
  cat >> "$etc/weft/weft.toml" << TOML
gateway = "$GATEWAY"
link = ["$LINK"]
carry = ["default"]
TOML
fi
install -m 600 /dev/null "$etc/weft/key"
echo "$KEY" > "$etc/weft/key"

systemctl daemon-reload
systemctl enable weft
systemctl restart weft
