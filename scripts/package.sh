#!/usr/bin/env bash
# Packages a built `weft` as an archive and, on Linux, as a .deb and an OCI image. Compiles nothing.
#
#   scripts/package.sh TARGET BINARY DIRECTORY
#
# Also updates DIRECTORY/SHA256SUMS. scripts/release.sh calls this for each Rust target.
# WEFT_GZIP_LEVEL sets the compression of the archive and the .deb, from 1 to 9 (the default).
set -euo pipefail
# shellcheck source=scripts/lib/artifacts.sh
. "$(dirname "$0")/lib/artifacts.sh"
handle_help "$@"

(($# == 3)) || die "expected TARGET BINARY DIRECTORY (see --help)"
target=$1
select_target "$target"
need cargo Rust
[ -f "$2" ] || die "$2 is not a file; pass a built weft"
level=${WEFT_GZIP_LEVEL:-9}
umask 022
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
# The files that are installed under a prefix such as /usr.
prefix=$scratch/prefix
# The image's file system.
root=$scratch/root
mkdir -p "$3" "$prefix/bin"
install -m 755 "$2" "$prefix/bin/weft"
out=$(cd "$3" && pwd)
cd "$repository"

# Fills the image with Debian's C library and root certificates. Apt gets its own state, so that it
# can fetch another architecture's packages without root.
stage_image_base() {
  local state=$PWD/target/tools/apt/$arch package
  local apt=(apt-get -qq -o "Dir::State=$state" -o "Dir::Cache=$state"
    -o Dir::State::status=/dev/null -o "APT::Architecture=$arch" -o "APT::Architectures=$arch")
  mkdir -p "$state/lists/partial" "$root"/{dev,proc,tmp,etc/ssl/certs,usr/{bin,lib,lib64}} \
    "$root"/var/lib/{dpkg/status.d,weft}
  ln -s usr/lib usr/lib64 "$root"
  "${apt[@]}" update --error-on=any
  for package in libc6 libgcc-s1 ca-certificates; do
    (cd "$scratch" && "${apt[@]}" download "$package")
    dpkg-deb --fsys-tarfile "$scratch/$package"_*.deb \
      | tar -x -C "$root" --keep-directory-symlink --exclude={gconv,lintian,man,sbin,examples}
    # Vulnerability scanners read this directory.
    dpkg-deb --field "$scratch/$package"_*.deb > "$root/var/lib/dpkg/status.d/$package"
  done
  awk 1 "$root"/usr/share/ca-certificates/mozilla/*.crt > "$root/etc/ssl/certs/ca-certificates.crt"
  echo 'weft:x:65532:65532::/var/lib/weft:/sbin/nologin' > "$root/etc/passwd"
  echo 'weft:x:65532:' > "$root/etc/group"
  echo 'hosts: files dns' > "$root/etc/nsswitch.conf"
  cat /etc/os-release > "$root/etc/os-release"
  # A new volume copies the mode of its mount point, and must be writable with any --user.
  chmod 1777 "$root/tmp" "$root/var/lib/weft"
}

# Runs the binary, which may be for another architecture. macOS emulates x86-64 by itself.
weft() {
  local libraries=$root/usr/lib/$cpu-linux-gnu
  if [ "$os" = macos ] || [ "$cpu" = "$host_cpu" ]; then
    "$prefix/bin/weft" "$@"
  else
    "qemu-$cpu-static" "$libraries"/ld-linux-* --library-path "$libraries" "$prefix/bin/weft" "$@"
  fi
}

# Most licences of the linked crates require their notice to accompany a binary.
third_party_notices() {
  local crate license manifest
  cargo tree --quiet --locked --package weft-agent --target "$target" \
    --edges normal,no-proc-macro --prefix none | cut -d ' ' -f 1,2 > "$scratch/crates"
  cargo metadata --quiet --locked --format-version 1 --filter-platform "$target" \
    | jq -r --rawfile linked "$scratch/crates" '.packages[] | select(.source)
        | ["\(.name) v\(.version)", .license // "see below", .manifest_path]
        | select(.[0] | IN($linked | split("\n")[])) | @tsv' \
    | while IFS=$'\t' read -r crate license manifest; do
      printf '\n==== %s (%s) ====\n\n' "$crate" "$license"
      find "${manifest%/*}" -type f \
        \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' \) -exec cat {} +
    done
}

stage_documentation() {
  local share=$prefix/share
  mkdir -p "$share"/{doc/weft,bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
  weft man --dir "$share/man/man1" > /dev/null
  weft completions bash > "$share/bash-completion/completions/weft"
  weft completions zsh > "$share/zsh/site-functions/_weft"
  weft completions fish > "$share/fish/vendor_completions.d/weft.fish"
  install -m 644 README.md CHANGELOG.md LICENSE-* "$share/doc/weft"
  third_party_notices > "$share/doc/weft/THIRD-PARTY"
  gzip -9n "$share"/man/man1/* "$share/doc/weft/THIRD-PARTY"
}

stage_unit() {
  install -D -m 644 packaging/weft.service "$prefix/lib/systemd/system/weft.service"
}

make_archive() {
  local owner=(--owner=0 --group=0)
  [ "$os" = linux ] || owner=(--uid 0 --gid 0 --no-mac-metadata --no-xattrs)
  cp -R "$prefix" "$scratch/$name"
  tar -cf - --numeric-owner "${owner[@]}" -C "$scratch" "$name" | gzip "-$level" > "$out/$name.tar.gz"
}

make_deb() {
  local deb=$scratch/deb
  mkdir -p "$deb/DEBIAN"
  cp -R "$prefix" "$deb/usr"
  mv "$deb"/usr/share/zsh/{site-functions,vendor-completions}
  cat LICENSE-* > "$deb/usr/share/doc/weft/copyright"
  rm "$deb"/usr/share/doc/weft/LICENSE-*
  install -m 755 packaging/debian/{postinst,prerm,postrm} "$deb/DEBIAN"
  # Debian sorts a pre-release before its release only if it has a tilde.
  sed -e "s/@VERSION@/$version/; /^Version/s/-/~/; s/@ARCH@/$arch/" \
    -e "s/@GLIBC@/$(glibc_needed "$prefix/bin/weft")/; s/@SIZE@/$(du -sk "$deb/usr" | cut -f 1)/" \
    packaging/debian/control > "$deb/DEBIAN/control"
  (cd "$deb" && find usr -type f -exec md5sum {} +) > "$deb/DEBIAN/md5sums"
  dpkg-deb --root-owner-group -Zgzip "-z$level" --build "$deb" "$out/weft_${version}_$arch.deb" > /dev/null
}

make_image() {
  local layout=$scratch/oci image=$scratch/oci:$version manifest
  cp "$prefix/bin/weft" "$root/usr/bin"
  cp -R "$prefix/share/doc/weft" "$root/usr/share/doc"
  tar -cf "$scratch/layer.tar" --numeric-owner --owner=0 --group=0 -C "$root" .
  umoci init --layout "$layout"
  umoci new --image "$image"
  umoci raw add-layer --image "$image" "$scratch/layer.tar"
  umoci config --image "$image" --os linux --architecture "$arch" --config.user 65532:65532 \
    --config.env PATH=/usr/bin --config.entrypoint weft \
    --config.label "org.opencontainers.image.version=$version" \
    --config.label "org.opencontainers.image.revision=${commit//[()]/}"
  umoci gc --layout "$layout"

  # OCI has no field for an image's name. As in the output of `docker save`, containerd and Podman
  # read an annotation, and Docker reads manifest.json.
  jq --arg name "docker.io/library/weft:$version" \
    '.manifests[0].annotations["io.containerd.image.name"] = $name' "$layout/index.json" > "$scratch/index.json"
  mv "$scratch/index.json" "$layout"
  manifest=$(jq -r '.manifests[0].digest' "$layout/index.json" | tr : /)
  jq --arg name "weft:$version" 'def file: "blobs/" + (.digest | sub(":"; "/"));
    [{Config: (.config | file), RepoTags: [$name], Layers: [.layers[] | file]}]' \
    "$layout/blobs/$manifest" > "$layout/manifest.json"
  tar -cf "$out/$name.oci.tar" --numeric-owner --owner=0 --group=0 --mode=a+rX -C "$layout" \
    oci-layout index.json manifest.json blobs
}

[ "$os" != linux ] || stage_image_base
read -r program version commit <<< "$(weft version)"
[ "$program" = weft ] || die "$2 does not run as weft for $target; check the binary and the target"
name=weft-$version-$os-$arch
stage_documentation
if [ "$os" = linux ]; then
  stage_unit
  make_deb
  make_image
fi
make_archive
(cd "$out" && shasum -a 256 weft[-_]* > SHA256SUMS)
