#!/usr/bin/env bash
# Checks the Linux packages of a release, and runs the demo from each .deb and image.
#
#   scripts/check-release.sh [DIRECTORY]     the files in DIRECTORY, by default target/artifacts
#   scripts/check-release.sh --binary FILE   packages a local build first, allowing the local glibc
#
# Everything runs in temporary directories and user namespaces. Another architecture runs under
# qemu-user, which needs Linux 6.7 for a binfmt_misc table that is private to the namespace.
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
# shellcheck source=scripts/lib/artifacts.sh
. "$(dirname "$0")/lib/artifacts.sh"
handle_help "$@"

export PATH="$PATH:/usr/sbin:/sbin"
need ip iproute2
need skopeo skopeo
unshare --map-root-user --mount true || die "cannot create a user namespace; run as root"
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT

fail() { echo "$0: $*" >&2; exit 1; }

# enter ROOT CPU USER:GROUP ENVIRONMENT COMMAND...: the part of `run_in` inside the new namespaces.
enter() {
  local root=$1 cpu=$2 user=$3 environment=$4
  shift 4
  ip link set lo up
  mount --rbind /dev "$root/dev"
  mount -t proc proc "$root/proc"
  if [ "$cpu" != "$(uname -m)" ]; then
    # The demo executes itself, so the kernel has to start the emulator.
    mount -t binfmt_misc none "$root/proc/sys/fs/binfmt_misc"
    cat "/usr/lib/binfmt.d/qemu-$cpu.conf" > "$root/proc/sys/fs/binfmt_misc/register"
  fi
  exec env -i "$environment" "$(command -v unshare)" --root "$root" \
    --map-user "${user%:*}" --map-group "${user#*:}" "$@"
}

# run_in ROOT ARGUMENT...: runs the image's entry point in ROOT, with only a loopback network.
run_in() {
  unshare --map-root-user --mount --net --pid --kill-child \
    bash -ec "$(declare -f enter); enter \"\$@\"" - \
    "$1" "$cpu" "$(config .config.User)" "$(config '.config.Env[]')" \
    "$(config '.config.Entrypoint[]')" "${@:2}"
}

config() { jq -r "$1" "$work/config.json"; }

# check_demo NAME ROOT
check_demo() {
  cmp "$binary" "$2/usr/bin/weft" || fail "the $1 and the archive have different binaries"
  # An emulator cannot sustain the default rate on two cores.
  if ! run_in "$2" demo --seconds 5 --rate 200 --output json > "$work/demo.json" 2> "$work/demo.log" \
    || ! jq -se '.[0] | .ok and .published > 0 and .lost == 0' "$work/demo.json" > /dev/null; then
    cat "$work/demo.log" "$work/demo.json" >&2
    fail "the demo failed in the $1 for $arch"
  fi
  run_in "$2" source sql --config weft.toml --drop > /dev/null || fail "the $1 lacks the feature postgres"
  echo "$arch $1: $(run_in "$2" version), $(jq -r '"\(.published) published, \(.lost) lost"' "$work/demo.json")"
}

# check_files PREFIX
check_files() {
  local file
  for file in "$1"/share/{man/man1/weft{,-agent}.1.gz,bash-completion/completions/weft} \
    "$1"/share/{zsh/*/_weft,fish/*/weft.fish} "$1/lib/systemd/system/weft.service"; do
    [ -s "$file" ] || fail "${file#"$work/"} is missing or empty"
  done
  zgrep -q '^==== postgres-protocol ' "$1/share/doc/weft/THIRD-PARTY.gz" || fail "licence notices are missing"
}

check_archive() {
  local glibc
  tar -xzf "$artifacts/$name.tar.gz" -C "$work"
  check_files "$work/$name"
  [[ $(readelf --sections "$binary") != *.symtab* ]] || fail "the $arch binary is not stripped"
  glibc=$(glibc_needed "$binary")
  dpkg --compare-versions "$glibc" le "$glibc_floor" \
    || fail "the $arch binary needs glibc $glibc, but must run on $glibc_floor"
  echo "$arch archive: needs glibc $glibc"
}

check_image() {
  local root=$work/image/rootfs image=$artifacts/$name.oci.tar
  skopeo inspect --config "docker-archive:$image:weft:$version" > "$work/config.json"
  [ "$(config .architecture)" = "$arch" ] || fail "the image is not marked as $arch"
  [[ $(config .config.User) == [1-9]* ]] || fail "the image's user must be a number other than 0"
  skopeo copy --quiet "oci-archive:$image" "oci:$work/oci:weft"
  umoci unpack --rootless --image "$work/oci:weft" "$work/image"
  grep -q 'BEGIN CERTIFICATE' "$root/etc/ssl/certs/ca-certificates.crt" \
    || fail "the image has no root certificates"
  # In the namespace the image's user owns every file, so the demo would not notice a wrong mode.
  [ -z "$(find "$root" ! -perm -o=r -o -perm -u=x ! -perm -o=x; find "$root/tmp" ! -perm 1777)" ] \
    || fail "the image has files that its user cannot use"
  check_demo image "$root"
}

# Installs the package in what remains of the image without Weft: a system with only a C library.
check_deb() {
  local root=$work/image/rootfs program
  local dpkg=(unshare --map-root-user dpkg --root "$root" --log /dev/null --path-include '*'
    --force-script-chrootless --force-architecture)
  rm -r "$root"/usr/{bin/weft,share/doc/weft}
  sed '1a Status: install ok installed' "$root/var/lib/dpkg/status.d/libc6" > "$root/var/lib/dpkg/status"
  mkdir "$root/var/lib/dpkg/info"
  find "$root/usr" -printf '/usr/%P\n' > "$root/var/lib/dpkg/info/libc6.list"
  "${dpkg[@]}" --install "$artifacts/weft_${version}_$arch.deb" > /dev/null
  check_files "$root/usr"
  program=$(sed -n 's/^ExecStart=\([^ ]*\).*/\1/p' "$root/usr/lib/systemd/system/weft.service")
  [ "${program#/usr/bin/}" = weft ] || fail "the unit runs $program, which the .deb does not install"
  [ ! -e "$root/etc/systemd" ] || fail "the .deb enabled its unit"
  check_demo .deb "$root"
  "${dpkg[@]}" --purge weft > /dev/null
  [ -z "$(find "$root/usr" -name '*weft*')" ] || fail "removing the .deb left files behind"
}

if [ "${1:-}" = --binary ] && (($# == 2)); then
  artifacts=$scratch/artifacts
  glibc_floor=$(getconf GNU_LIBC_VERSION | cut -d ' ' -f 2)
  strip -o "$scratch/weft" "$2" || die "pass a built weft to --binary"
  WEFT_GZIP_LEVEL=1 "$repository/scripts/package.sh" "$host_cpu-$host_system" "$scratch/weft" "$artifacts"
elif (($# <= 1)) && [[ ${1:-} != -* ]]; then
  artifacts=${1:-$repository/target/artifacts}
else
  die "unexpected arguments: $* (see --help)"
fi

archives=("$artifacts"/weft-*-linux-*.tar.gz)
[ -f "${archives[0]}" ] || die "$artifacts has no Linux archive; run scripts/release.sh first"
(cd "$artifacts" && diff <(sha256sum weft[-_]* | sort) <(sort SHA256SUMS)) \
  || fail "SHA256SUMS does not match the files in $artifacts"
for archive in "${archives[@]}"; do
  name=$(basename "$archive" .tar.gz)
  version=${name#weft-}
  version=${version%-linux-*}
  select_target "$(sed 's/.*-amd64/x86_64/; s/.*-arm64/aarch64/' <<< "$name")-$host_system"
  work=$(mktemp -d -p "$scratch")
  binary=$work/$name/bin/weft
  check_archive
  check_image
  check_deb
done
