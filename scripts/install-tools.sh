#!/usr/bin/env bash
# Installs the missing tools of scripts/test-full.sh, most of them from Debian and the others under
# target/tools. Without root, it lists the Debian packages to install.
#
#   scripts/install-tools.sh [TOOL...]   by default all
#
# Exit codes: 0 all tools are present, any other a tool is unknown or could not be installed.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=$PWD/target/tools
export PATH="$tools/node/bin:$PATH:/usr/sbin:/sbin:$tools/bin"
mkdir -p "$tools/bin"

die() { echo "scripts/install-tools.sh: $*" >&2; exit 2; }
has() { command -v "$1" > /dev/null; }

known=(
  actionlint cargo-deny cargo-nextest chromium coredns curl debian-postgres debian-python3 docker
  faketime firefox-esr fish ip iptables jq kcat kubernetes mariadbd mdbook memcached mysql-8.4
  mysql-9.6 nats-server nginx node openssl pgbouncer podman postgres postgres-18 prometheus
  prometheus-2.34 prometheus-redis-exporter python3 python3-dev python3.10 python3.14 qemu redis-8.8
  redis-server script shasum shellcheck skopeo umoci vagrant valgrind valkey-9.1 varnishd
  virtual-machine webkit weed zsh
)
(($# > 0)) || set -- "${known[@]}"

# need COMMAND PACKAGE...
missing=()
need() { has "$1" || missing+=("${@:2}"); }
for tool in "$@"; do
  case $tool in
    chromium | curl | faketime | firefox-esr | fish | iptables | jq | kcat | openssl | pgbouncer \
      | podman | shellcheck | skopeo | umoci | vagrant | valgrind | zsh) need "$tool" "$tool" ;;
    -h | --help) sed -n '1d; /^#/!q; s/^# \{0,1\}//p' scripts/install-tools.sh; echo "Tools: ${known[*]}"; exit ;;
    # The suite `containers` copies these into images, so other installations do not serve.
    debian-postgres) compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || missing+=(postgresql) ;;
    debian-python3) /usr/bin/python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv) ;;
    docker) # only its libraries, because it is unpacked below
      dpkg --status libdevmapper1.02.1 libseccomp2 > /dev/null 2>&1 || missing+=(libdevmapper1.02.1 libseccomp2)
      ;;
    ip) need ip iproute2 ;;
    mariadbd) need mariadbd mariadb-server-core; need my_print_defaults mariadb-client-core ;;
    memcached) # only its libraries, because it is extracted below
      has memcached || dpkg --status libevent-2.1-7 libsasl2-2 > /dev/null 2>&1 \
        || missing+=(libevent-2.1-7 libsasl2-2)
      ;;
    nginx)
      need nginx nginx
      [ -e /usr/lib/nginx/modules/ngx_http_cache_purge_module.so ] || missing+=(libnginx-mod-http-cache-purge)
      [ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || missing+=(libnginx-mod-stream)
      ;;
    node) need node nodejs; need npm npm ;;
    postgres) compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql ;;
    python3) python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv) ;;
    python3-dev)
      headers=$(python3 -c 'import sysconfig; print(sysconfig.get_path("include"))' || true)
      [ -e "$headers/Python.h" ] || missing+=(python3-dev)
      ;;
    qemu) need "qemu-$(uname -m)-static" qemu-user-static ;;
    redis-server) need redis-server redis-server; need redis-benchmark redis-tools ;;
    script) need script bsdutils ;;
    shasum) need shasum perl ;;
    varnishd) need varnishd varnish ;;
    virtual-machine) # QEMU's libraries, because it is unpacked below
      need mmdebstrap mmdebstrap; need mke2fs e2fsprogs
      libraries=(libaio1 libcapstone4 libfdt1 libfuse3-3 libglib2.0-0 libibverbs1 libjpeg62-turbo libnuma1
        libpixman-1-0 libpmem1 libpng16-16 librdmacm1 libsasl2-2 libslirp0 liburing2 libvdeplug2 libbpf1)
      dpkg --status "${libraries[@]}" > /dev/null 2>&1 || missing+=("${libraries[@]}")
      ;;
    webkit) need WebKitWebDriver webkit2gtk-driver; need Xvfb xvfb ;;
    *) [[ " ${known[*]} " == *" $tool "* ]] || die "unknown tool: $tool (known: ${known[*]})" ;;
  esac
done
if ((${#missing[@]} > 0)); then
  if [ "$(id -u)" != 0 ] || ! has apt-get; then
    die "missing tools; install these Debian packages: ${missing[*]}"
  fi
  # The tests start their own servers. This policy stops the packages from starting them as services.
  policy=/usr/sbin/policy-rc.d
  if [ ! -e "$policy" ]; then
    trap 'rm -f "$policy"' EXIT
    printf '#!/bin/sh\nexit 101\n' > "$policy"
    chmod +x "$policy"
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" > /dev/null
fi

# extract PACKAGE PROGRAM...: takes programs from a package, whose installation would start a server.
extract() {
  local package=$1 program
  shift
  for program in "$@"; do
    has "$program" && continue
    has apt-get || die "$program is missing; install $package"
    if [ ! -d "$tools/$package" ]; then
      apt-cache show "$package" > /dev/null 2>&1 || apt-get update -qq
      (cd "$tools" && apt-get download -qq "$package" && dpkg-deb -x "$package"_*.deb "$package")
    fi
    mv "$tools/$package"/usr/*bin/"$program" "$tools/bin"
  done
  rm -rf "${tools:?}/$package" "$tools/$package"_*.deb
}

# unpack DIRECTORY PACKAGE...: takes whole packages, whose installation would replace the host's own.
unpack() {
  local directory=$tools/$1 package
  [ ! -d "$directory" ] || return 0
  has apt-get || die "$2 is missing, and needs Debian's apt-get"
  apt-cache show "${@:2}" > /dev/null 2>&1 || apt-get update -qq
  for package in "${@:2}"; do
    (cd "$tools" && apt-get download -qq "$package" && dpkg-deb -x "$package"_*.deb "$directory.new")
    rm "$tools/$package"_*.deb
  done
  mv "$directory.new" "$directory"
}

# conda DIRECTORY PACKAGE=VERSION...: installs packages that Debian lacks from conda-forge.
conda() {
  has micromamba || die "$2 is missing; install it, or micromamba to fetch it"
  micromamba create --yes --quiet --prefix "$tools/$1" --channel conda-forge "${@:2}"
}

# from_conda COMMAND PACKAGE=VERSION [PROGRAM]: PROGRAM is the command's name in the package.
from_conda() {
  has "$1" && return
  conda "$1" "$2"
  ln -sf "../$1/bin/${3-$1}" "$tools/bin/$1"
}

for tool in "$@"; do
  case $tool in
    actionlint) from_conda actionlint actionlint=1.7 ;;
    cargo-deny)
      # conda-forge's build saves several minutes of compiling.
      ! has micromamba || from_conda cargo-deny cargo-deny=0.19.0
      has cargo-deny || cargo install --locked --root "$tools" cargo-deny@0.19.0
      ;;
    cargo-nextest) has cargo-nextest || cargo install --locked --root "$tools" cargo-nextest@0.9.143 ;;
    # The suite `containers` runs these in a sandbox that has its own PATH.
    coredns) [ -x "$tools/coredns/bin/coredns" ] || conda coredns coredns=1.8 ;;
    docker)
      unpack docker docker.io containerd runc containernetworking-plugins
      [ -x "$tools/compose/bin/docker-compose" ] || conda compose docker-compose=5.5
      ;;
    kubernetes)
      [ -x "$tools/kubernetes/bin/kubelet" ] || conda kubernetes kubernetes-{client,node,server}=1.34 etcd=3.4
      ;;
    mdbook)
      from_conda lychee lychee=0.23.0
      from_conda mdbook mdbook=0.5.2
      from_conda mdbook-mermaid mdbook-mermaid=0.17.0
      ;;
    memcached | nats-server | prometheus-redis-exporter) extract "$tool" "$tool" ;;
    mysql-*) from_conda "$tool" "mysql-server=${tool#mysql-}" mysqld ;;
    postgres-18)
      [ ! -x "$tools/$tool/bin/initdb" ] || continue
      # Root runs the server as `nobody`, which cannot enter a checkout in root's home, for example.
      if [ "$(id -u)" = 0 ] && ! setpriv --reuid=65534 --regid=65534 --clear-groups test -x "$tools"; then
        (umask 022 && tools=/opt/weft-tools conda "$tool" postgresql=18)
        ln -sfn "/opt/weft-tools/$tool" "$tools/$tool"
      else
        conda "$tool" postgresql=18
      fi
      ;;
    prometheus) extract prometheus prometheus promtool ;;
    prometheus-2.34) from_conda "$tool" prometheus=2.34 prometheus ;; # Debian's cannot discover pods
    # The PATH is ignored, because pyenv puts commands there for versions that it will not run.
    python3.*) [ -x "$tools/$tool/bin/python3" ] || conda "$tool" "python=${tool#python}" ;;
    redis-8.8) from_conda "$tool" redis-server=8.8.0 redis-server ;;
    valkey-9.1) from_conda "$tool" valkey-server=9.1.0 valkey-server ;;
    virtual-machine) unpack qemu qemu-system-{x86,common,data} seabios ;;
    weed) from_conda weed seaweedfs=4.18 ;; # the S3 server of the tests
    # The pinned Redis clients and test tools need newer interpreters than some distributions have.
    node)
      printf 'v26\n%s\n' "$(node --version)" | sort --version-sort --check=quiet || conda node nodejs=26
      ;;
    python3)
      python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "install Python 3.11 or newer"
      ;;
  esac
done
