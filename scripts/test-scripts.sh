#!/usr/bin/env bash
# Checks that the test scripts report each kind of failure, using stand-ins for Cargo and its tests.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/lib/steps.sh

mkdir "$scratch/bin"
cat > "$scratch/bin/cargo" << 'CARGO'
#!/usr/bin/env bash
for program in $PROGRAMS; do
  [ "$program" != uncompilable ] || exit 101
  ln -sf program "${0%/*}/$program"
  printf '{"manifest_path":"%s/Cargo.toml","profile":{"test":true},"features":[],"executable":"%s"}\n' \
    "$PWD" "${0%/*}/$program"
done
CARGO
cat > "$scratch/bin/program" << 'PROGRAM'
#!/usr/bin/env bash
case "${0##*/} $1" in
  'crashing '*) exit 134 ;;
  'empty --list' | 'exiting --exact') ;;
  *--list) echo 'case: test' ;;
  'passing '* | process-*) echo 'test result: ok. 1 passed; 0 failed; 0 ignored' ;;
  'ignored '*) echo 'test result: ok. 0 passed; 0 failed; 1 ignored' ;;
  'failing '*) exit 101 ;;
esac
PROGRAM
chmod +x "$scratch"/bin/*

# expect STATUS TEXT PROGRAMS COMMAND...
expect() {
  local status=0
  PATH=$scratch/bin:$PATH PROGRAMS=$3 "${@:4}" > "$scratch/output" 2>&1 || status=$?
  if [ $status != "$1" ] || ! grep -qF -- "$2" "$scratch/output"; then
    cat "$scratch/output"
    echo "${*:4} with \"$3\" exited with $status; expected $1 and \"$2\""
    exit 1
  fi
}

for selection in --no-root quick mesh; do
  expect 0 'passed, 0 failed' 'passing ignored' scripts/test.sh $selection
  for program in failing crashing exiting uncompilable; do
    expect 1 FAILED "$program passing" scripts/test.sh $selection
  done
  expect 1 'found no test' empty scripts/test.sh $selection
done
# Each of the four builds lists both programs, and only the first build's agents on loopback run.
expect 0 '5 passed' 'passing process-0f' scripts/test.sh
expect 1 'add --ignored' ignored scripts/test.sh mesh
expect 2 'unknown package' passing scripts/test.sh mush
TEST_SEEDS=5..5 expect 2 'invalid TEST_SEEDS' passing scripts/test.sh mesh
expect 2 'unknown suite' passing scripts/test-full.sh clippi
expect 0 'ok      clippy' passing scripts/test-full.sh clippy
expect 1 'FAILED  clippy' uncompilable scripts/test-full.sh clippy
expect 1 'its tests did not run' uncompilable scripts/test-full.sh old-releases
for suite in $(scripts/test-full.sh --list); do
  grep -qF "| \`$suite\` |" CONTRIBUTING.md || { echo "add the suite $suite to CONTRIBUTING.md"; exit 1; }
done
