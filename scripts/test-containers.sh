#!/usr/bin/env bash
# Runs examples/containers and packaging/kubernetes on real platforms under load, and fails if a read
# is over a second stale or a write is lost.
# Needs root, to start a sandbox that has no privileges and no route out. It pulls no image.
#
#   scripts/test-containers.sh [OPTION...] [STEP...]   by default all steps
#
#   build        builds the example's agent, Rust service, wheel and npm package, without optimisation
#   kubernetes   its manifests, on a cluster of three nodes
#   compose      its Compose file, on Docker
#   ipv6         plain processes, on hosts that have only IPv6 and a seed with only AAAA records
#   multicast    plain processes, on hosts that have a multicast group and no seed
#
#   image        builds only the agent, without optimisation, and packages its image
#   docker       that image, on Docker
#   podman       that image, on rootless Podman
#   daemonset    daemonset.yaml on three nodes: upgrade, update, drain, taint, full, one, access, metrics
#   sidecar      sidecar.yaml: upgrade, update, taint, drain, spread, one, zero, metrics
#   voters       voters.yaml: upgrade, update, drain, taint, one, access, metrics
#
# A step such as `sidecar:drain,one` runs only those scenarios of a manifest.
#
#   --cold-starts=N   starts the example N times in each of its steps, instead of 10
#
# Each step leaves its logs in target/containers/STEP/logs, where requests.log lists the stale, slow
# and unanswered requests. `scripts/test-full.sh containers` installs the tools.
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/python.sh
source scripts/lib/node.sh

artifacts=target/containers/artifacts
packaged=target/containers/packaged
# The commit of 0.1.3, whose manifests are upgraded.
release=b2a88430
# The interpreter that the sandbox and the images have.
python=/usr/bin/python3
cold_starts=10

build() {
  local program
  # `--examples` makes Cargo apply the features of test builds.
  cargo build --locked -p weft-features -p weft-agent -p weft-example-shop --bins --examples
  # With the settings of scripts/test-python.sh, so that they share the build.
  (unset RUSTC_WORKSPACE_WRAPPER && install_wheel dev)
  umask 022
  rm -rf "$artifacts"
  mkdir -p "$artifacts/wheels"
  for program in weft shop; do strip -o "$artifacts/$program" "target/debug/$program"; done
  cp "$python_dir"/wheels/*.whl "$artifacts/wheels"
  pip --python "$python" download --quiet --only-binary :all: --dest "$artifacts/wheels" \
    --constraint python/tests/requirements.txt --requirement examples/containers/python/requirements.txt pip
  pip --python "$python" install --quiet --no-index --find-links "$artifacts/wheels" --root-user-action ignore \
    --target "$artifacts/packages" --requirement examples/containers/python/requirements.txt weft-mesh
  cp "$(command -v node)" "$artifacts"
  cp -R examples/containers/node "$artifacts/app"
  npm install --prefix "$artifacts/app" --no-audit --no-fund --loglevel error "$(scripts/npm-package.sh "$artifacts")"
}

image() {
  git cat-file -e "$release" || die "commit $release is missing; run git fetch --unshallow"
  cargo build --locked -p weft-features -p weft-agent --bin weft --examples
  strip -o "$scratch/weft" target/debug/weft
  WEFT_GZIP_LEVEL=1 scripts/package.sh "$(rustc --print host-tuple)" "$scratch/weft" "$scratch/packages"
  rm -rf "$packaged"
  install -D -m 644 "$scratch"/packages/*.oci.tar "$packaged/weft.tar"
  install "$scratch/weft" "$packaged"
  git archive "$release:packaging/kubernetes" | tar -x --one-top-level="$packaged/released"
  chmod -R a+rX "$packaged"
}

stage() { "$python" -u tests/containers/main.py "$1" --cold-starts "$cold_starts"; }

# on_platform NAME
on_platform() {
  [[ $1 != @(kubernetes|compose) ]] || stage images
  stage "$1"
}

steps=()
for arg in "$@"; do
  case $arg in
    build | kubernetes | compose | ipv6 | multicast) steps+=("$arg") ;;
    image | docker | podman | daemonset | sidecar | voters | daemonset:* | sidecar:* | voters:*) steps+=("$arg") ;;
    --cold-starts=[1-9] | --cold-starts=[1-9][0-9]) cold_starts=${arg#*=} ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
((${#steps[@]} > 0)) || steps=(build kubernetes compose ipv6 multicast image docker podman daemonset sidecar voters)

if [[ ${steps[*]} != @(build|image|build image) ]]; then
  [ "$(id -u)" = 0 ] || die "the sandbox needs root, to map its user IDs"
  need_tools "$python" ip iptables openssl podman target/tools/{compose/bin/docker-compose,coredns/bin/coredns} \
    target/tools/{docker/usr/sbin/dockerd,kubernetes/bin/kubelet,prometheus-2.34/bin/prometheus}
fi
for name in "${steps[@]}"; do
  case $name in
    build | image)
      step "$name" "$name"
      stop_if_failed
      ;;
    kubernetes | compose | ipv6 | multicast)
      [ -d "$artifacts/packages" ] || die "$artifacts is missing; run scripts/test-containers.sh build"
      step "$name" on_platform "$name"
      ;;
    *)
      [ -d "$packaged/released" ] || die "$packaged is missing; run scripts/test-containers.sh image"
      step "$name" stage "$name"
      ;;
  esac
done
summary
