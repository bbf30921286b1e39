# shellcheck shell=bash
# The tools that build and check the Node.js package. Source it from the repository's root.

export PATH="$PWD/target/tools/node/bin:$PWD/node/node_modules/.bin:$PATH"

# Installs the pinned packages under node/node_modules, unless the same versions are already there.
install_node_packages() (
  command -v npm > /dev/null || { echo "$0: npm is missing; install Node.js 26" >&2; exit 2; }
  cd node || exit
  ! cmp -s package-lock.json node_modules/.installed || return 0
  npm ci --ignore-scripts --no-audit --no-fund --loglevel error >&2
  cp package-lock.json node_modules/.installed
)
