#!/usr/bin/env bash
# Builds the Node.js package, and prints the path of its archive, which `npm install` takes.
#
#   scripts/npm-package.sh [DIRECTORY]   by default target/artifacts
set -euo pipefail
# shellcheck source=scripts/lib/artifacts.sh
. "$(dirname "$0")/lib/artifacts.sh"
handle_help "$@"
(($# <= 1)) || die "expected at most a directory (see --help)"
mkdir -p "${1-$repository/target/artifacts}"
out=$(cd "${1-$repository/target/artifacts}" && pwd)
cd "$repository"
source scripts/lib/node.sh

install_node_packages
cd node
archive=$(npm pack --silent --pack-destination "$out")
echo "$out/$archive"
