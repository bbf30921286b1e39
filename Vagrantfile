# Two regions of two machines each. Each region is a separate mesh that uses multicast. Its first
# machine is a gateway, which forwards the namespace `default` to the other region.
#
#   eu-1 192.168.61.11 ---+                         +--- us-1 192.168.62.11
#                         | eu        link       us |
#   eu-2 192.168.61.12 ---+   eu-1 == .60.0/24 == us-1   +--- us-2 192.168.62.12
#
# Run `vagrant up`, then `vagrant ssh eu-2 -c 'weft regions'`. Weft is built from this checkout;
# after a change, run `vagrant rsync && vagrant provision`. Supports VirtualBox and libvirt.

require "fileutils"
require "securerandom"

BOX = "debian/bookworm64"
PORT = 7946
GATEWAY_PORT = 7990
GROUP = "239.192.79.46:7946"

REGIONS = {
  "eu" => { net: "192.168.61", link: "192.168.60.11", peer_net: "192.168.62", peer_link: "192.168.60.12" },
  "us" => { net: "192.168.62", link: "192.168.60.12", peer_net: "192.168.61", peer_link: "192.168.60.11" },
}
MACHINES_PER_REGION = 2

# The first machine of each region is also its router, with an interface on the link network.
ROUTES = <<~SHELL
  set -eu
  if [ "$ROUTER" = yes ]; then
    echo net.ipv4.ip_forward=1 > /etc/sysctl.d/60-weft.conf
    sysctl -q -p /etc/sysctl.d/60-weft.conf
  fi
  cat > /etc/systemd/system/weft-route.service <<UNIT
  [Unit]
  Description=Route to the other region
  After=network-online.target
  Wants=network-online.target
  Before=weft.service

  [Service]
  Type=oneshot
  RemainAfterExit=yes
  ExecStart=/sbin/ip route replace $PEER_NET.0/24 via $VIA

  [Install]
  WantedBy=multi-user.target
  UNIT
  systemctl daemon-reload
  systemctl enable weft-route
  systemctl restart weft-route
SHELL

# Debian's Rust compiler is too old for Weft, so install one with rustup.
BUILD = <<~SHELL
  set -eu
  export DEBIAN_FRONTEND=noninteractive
  if ! command -v cc > /dev/null || ! command -v curl > /dev/null; then
    apt-get update -q
    apt-get install -y -q --no-install-recommends build-essential ca-certificates curl
  fi
  export RUSTUP_HOME=/opt/rustup CARGO_HOME=/opt/cargo CARGO_TARGET_DIR=/var/cache/weft-target
  if [ ! -x /opt/cargo/bin/cargo ]; then
    curl --proto '=https' --tlsv1.2 -sSf https://sh.rustup.rs \\
      | sh -s -- -y -q --profile minimal --default-toolchain stable --no-modify-path
  fi
  cd /opt/weft
  /opt/cargo/bin/cargo build --release --locked --bin weft
  install -m 755 "$CARGO_TARGET_DIR/release/weft" /usr/local/bin/weft
SHELL

# All four machines share one key, generated on first use and stored in .vagrant/.
KEY_FILE = File.join(__dir__, ".vagrant", "weft.key")
unless File.exist?(KEY_FILE)
  FileUtils.mkdir_p(File.dirname(KEY_FILE))
  File.write(KEY_FILE, SecureRandom.hex(32), perm: 0o600)
end

Vagrant.configure("2") do |config|
  config.vm.box = BOX
  config.vm.synced_folder ".", "/vagrant", disabled: true
  config.vm.synced_folder ".", "/opt/weft", type: "rsync", rsync__exclude: [".git/", "target/", ".vagrant/"]

  config.vm.provider "virtualbox" do |machine|
    machine.cpus = 2
    machine.memory = 2048
    machine.linked_clone = true
  end
  config.vm.provider "libvirt" do |machine|
    machine.cpus = 2
    machine.memory = 2048
  end

  REGIONS.each do |region, plan|
    (1..MACHINES_PER_REGION).each do |n|
      name = "#{region}-#{n}"
      address = "#{plan[:net]}.#{10 + n}"
      router = n == 1

      config.vm.define name do |node|
        node.vm.hostname = name
        # Each region has its own switch, so multicast stays within the region.
        node.vm.network "private_network", ip: address,
          virtualbox__intnet: "weft-#{region}",
          libvirt__network_name: "weft-#{region}", libvirt__dhcp_enabled: false, libvirt__forward_mode: "none"
        if router
          node.vm.network "private_network", ip: plan[:link],
            virtualbox__intnet: "weft-link",
            libvirt__network_name: "weft-link", libvirt__dhcp_enabled: false, libvirt__forward_mode: "none"
        end

        node.vm.provision "routes", type: "shell", inline: ROUTES, env: {
          "ROUTER" => router ? "yes" : "no",
          "PEER_NET" => plan[:peer_net],
          "VIA" => router ? plan[:peer_link] : "#{plan[:net]}.11",
        }
        node.vm.provision "build", type: "shell", inline: BUILD
        node.vm.provision "service", type: "shell", inline: "/opt/weft/packaging/vagrant.sh", env: {
          "NAME" => name,
          "REGION" => region,
          "BIND" => "#{address}:#{PORT}",
          "GROUP" => GROUP,
          "SEEDS" => ["#{plan[:net]}.11:#{PORT}"].inspect,
          "GATEWAY" => router ? "#{address}:#{GATEWAY_PORT}" : "",
          "LINK" => (REGIONS.keys - [region]).map { |other| "#{other}=#{plan[:peer_net]}.11:#{GATEWAY_PORT}" }.first,
          "KEY" => File.read(KEY_FILE),
        }
      end
    end
  end
end
