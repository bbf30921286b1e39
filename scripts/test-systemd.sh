#!/usr/bin/env bash
# Installs the Debian package on a virtual machine with systemd as PID 1, and runs the checks of
# tests/systemd there. Needs root on x86-64 Debian 12, but no KVM. The guest has no network card.
#
#   scripts/test-systemd.sh [STEP...]   by default all steps
#
#   system    builds the guest's root file system, unless target/systemd has it
#   package   packages target/debug/weft, which must be built
#   boot      boots the guest and runs the checks
#
# The guest's output stays in target/systemd/console.log. `scripts/test-full.sh systemd` installs
# the tools and builds the agent.
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh

work=$PWD/target/systemd
qemu=$PWD/target/tools/qemu/usr
# The guest has the host's release, whose C library the agent is linked against.
release=bookworm
packages=systemd-sysv,iproute2,kmod,redis-tools
# The commit of 0.1.3, from whose unit and maintainer scripts the guest upgrades.
previous=b2a88430
# Ends a guest that hangs. A run takes a fraction of this, even on a busy machine.
boot_seconds_max=3600
umask 022

system() {
  [ "$(cat "$work/system" 2> /dev/null)" != "$release $packages" ] || return 0
  rm -rf "$work"/{system,root,kernel}
  mkdir -p "$work/kernel"
  # Its mounts stay in a namespace of their own.
  unshare --mount mmdebstrap --quiet --variant=essential --include="$packages" \
    --dpkgopt='path-exclude=/usr/share/'{doc,locale}'/*' "$release" "$work/root"
  rm "$work/root/etc/dpkg/dpkg.cfg.d/99mmdebstrap"
  # This kernel has NVMe and ext4 built in, and so needs no initial RAM disk.
  cd "$work/kernel"
  apt-cache show linux-image-cloud-amd64 > /dev/null 2>&1 || apt-get update -qq
  apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | awk '/Depends/ { print $2 }')"
  dpkg-deb --fsys-tarfile linux-image-*.deb | tar -x --wildcards --transform 's|.*/||' '*/vmlinuz-*' '*/veth.ko'
  rm linux-image-*.deb
  echo "$release $packages" > "$work/system"
}

package() {
  local file old=$scratch/old
  mkdir -p "$work"
  strip -o "$scratch/weft" target/debug/weft
  WEFT_GZIP_LEVEL=1 scripts/package.sh x86_64-unknown-linux-gnu "$scratch/weft" "$scratch/packages"
  cp "$scratch"/packages/weft_*.deb "$work/new.deb"
  # The binary stays the same, because the suite `compat` covers the data of older binaries.
  dpkg-deb --raw-extract "$work/new.deb" "$old"
  git show "$previous:packaging/weft.service" > "$old/usr/lib/systemd/system/weft.service"
  for file in postinst prerm postrm; do git show "$previous:packaging/debian/$file" > "$old/DEBIAN/$file"; done
  sed -i '/^Version/s/$/~previous/' "$old/DEBIAN/control"
  dpkg-deb -Znone --build "$old" "$work/old.deb" > /dev/null
}

boot() {
  local root=$work/root
  rm -rf "$root/checks"
  mkdir "$root/checks"
  cp tests/systemd/*.sh docs/operations/deployment.md "$work"/{old.deb,new.deb,kernel/veth.ko} "$root/checks"
  cp tests/systemd/checks.service "$root/etc/systemd/system"
  echo a > "$root/etc/hostname"
  printf '%s\n' '127.0.0.1 localhost' '10.0.0.1 a' '10.0.0.2 b' > "$root/etc/hosts"
  : > "$root/etc/resolv.conf"
  mke2fs -q -t ext4 -d "$root" "$scratch/disk" 2G > /dev/null
  # With -icount, the guest's clock follows its instructions, so a busy host causes no timeouts there.
  QEMU_MODULE_DIR=$qemu/lib/x86_64-linux-gnu/qemu timeout --foreground "$boot_seconds_max" \
    "$qemu/bin/qemu-system-x86_64" -L "$qemu/share/qemu" -L "$qemu/share/seabios" -accel tcg -icount shift=0 \
    -m 1G -nodefaults -display none -serial stdio -kernel "$work"/kernel/vmlinuz-* \
    -drive "file=$scratch/disk,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk \
    -append "root=/dev/nvme0n1 rw rootwait console=ttyS0 quiet mitigations=off cryptomgr.notests
      systemd.wants=checks.service systemd.mask=getty.target systemd.show_status=no" \
    < /dev/null | tee "$work/console.log"
  grep -q '^all checks passed' "$work/console.log"
}

for arg in "$@"; do
  case $arg in
    system | package | boot) ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
(($# > 0)) || set -- system package boot

[ "$(id -u)" = 0 ] || die "building the guest's root file system needs root"
[ "$(uname -m)" = x86_64 ] || die "the guest runs this machine's build of the agent, which must be for x86-64"
need_tools mke2fs mmdebstrap "$qemu/bin/qemu-system-x86_64"
for name in "$@"; do
  step "$name" "$name"
  stop_if_failed
done
summary
