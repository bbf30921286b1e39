#!/usr/bin/env bash
# Runs examples/containers on real platforms under load, and fails if a read is over a second stale.
# Needs root, to start a sandbox that has no privileges and no route out. It pulls no image.
#
#   scripts/test-containers.sh [OPTION...] [STEP...]   by default all steps
#
#   build        builds the agent, the Rust service and the wheel, without optimisation
#   kubernetes   the manifests, on a cluster of three nodes
#   compose      the Compose file, on Docker
#   ipv6         plain processes, on hosts that have only IPv6 and a seed with only AAAA records
#   multicast    plain processes, on hosts that have a multicast group and no seed
#
#   --cold-starts=N   starts everything N times in each step, instead of 10
#
# Each step leaves its logs in target/containers/STEP/logs, where requests.log lists the writes, and
# the stale, slow and unanswered requests. `scripts/test-full.sh containers` installs the tools.
#
# Exit codes: 0 all passed, 1 a check failed, 2 a wrong argument or a missing tool.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/build.sh
source scripts/lib/steps.sh
source scripts/lib/python.sh

artifacts=target/containers/artifacts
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
    --cold-starts=[1-9] | --cold-starts=[1-9][0-9]) cold_starts=${arg#*=} ;;
    -h | --help) usage ;;
    *) die "unknown argument: $arg (see --help)" ;;
  esac
done
((${#steps[@]} > 0)) || steps=(build kubernetes compose ipv6 multicast)

if [ "${steps[*]}" != build ]; then
  [ "$(id -u)" = 0 ] || die "the sandbox needs root, to map its user IDs"
  need_tools "$python" ip iptables openssl target/tools/{compose/bin/docker-compose,coredns/bin/coredns} \
    target/tools/{docker/usr/sbin/dockerd,kubernetes/bin/kubelet}
fi
for name in "${steps[@]}"; do
  if [ "$name" = build ]; then
    step "build" build
    stop_if_failed
  else
    [ -d "$artifacts/packages" ] || die "$artifacts is missing; run scripts/test-containers.sh build"
    step "$name" on_platform "$name"
  fi
done
summary
