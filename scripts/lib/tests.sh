# shellcheck shell=bash disable=SC2154 # build.sh and steps.sh are sourced first
# Builds Rust tests, and runs each in its own process without needing nextest.
# Also works with Bash 3.2, which macOS has.

cores=$(getconf _NPROCESSORS_ONLN)
# shellcheck disable=SC2034 # read by the scripts that source this file
! command -v nproc > /dev/null || cores=$(nproc) # respects CPU affinity

# Some tests open over a thousand sockets, and macOS allows 256 files by default.
open_files_min=4096
if [ "$(ulimit -Sn)" != unlimited ] && (($(ulimit -Sn) < open_files_min)); then
  ulimit -Sn $open_files_min 2> /dev/null || ulimit -Sn "$(ulimit -Hn)"
fi

# Usually the same limit as in .config/nextest.toml. A sweep's time grows with its seeds.
test_seconds_max=240
[ -z "${TEST_SEEDS-}" ] || test_seconds_max=86400
export scratch test_seconds_max
touch "$scratch/results"

# build_programs SELECTION...: builds tests, and prints the directory and path of each program.
build_programs() {
  run_tests "$@" --no-run --message-format json-render-diagnostics \
    | sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"test":true},"features".*"executable":"\([^"]*\)".*|\1"\2|p'
}

# build_library_programs [SELECTION...]: like `build_programs`, for all libraries of the basic tier.
build_library_programs() {
  # Only this build has injected bugs and their checkers, so the agent is tested as it ships. It
  # comes first because it uses one core, and the agents on loopback can use the other.
  build_programs -p weft-mesh --lib --features weft-mesh/planted
  build_programs "${libraries[@]}" "$@" --tests
  build_programs -p weft-mesh --test '*'
}

# list_tests [ARGUMENT...]: reads programs, and prints the tests that libtest's arguments select.
list_tests() {
  local directory program name ignored=
  [[ " $* " != *" --ignored "* ]] || ignored=--ignored
  while IFS='"' read -r directory program; do
    "$program" --list --format terse "$@" | while read -r name _; do
      printf '%s\0' "$directory" "$program" "${name%:}" "${ignored:---test}"
    done || return 1
  done
}

# run_one DIRECTORY PROGRAM TEST MODE: runs a test, and prints its output only if it fails.
run_one() {
  local log=$scratch/$$.out command=("$2" --exact "$3" "$4") status=0 result times TIMEFORMAT='%1U %1S'
  # macOS has no `timeout`.
  ! command -v timeout > /dev/null || command=(timeout --foreground "$test_seconds_max" "${command[@]}")
  cd "$1" || return 1
  { time "${command[@]}" > "$log" 2>&1 < /dev/null; } 2> "$log.times" || status=$?
  while read -r; do times=$REPLY; done < "$log.times"
  case "$status $(< "$log")" in
    '0 '*'test result: ok. 1 passed'*) result=passed ;;
    '0 '*'test result: ok. 0 passed; 0 failed; 1 ignored'*) result=skipped ;;
    '124 '*) result=failed; echo "timed out at the limit of $test_seconds_max s" >> "$log" ;;
    *) result=failed ;;
  esac
  echo "$result $times ${2##*/} $3" >> "$scratch/results"
  if [ $result = failed ]; then
    printf '\nFAILED after %d s: %s --exact %s\n%s\n' "$SECONDS" "$2" "$3" "$(cat "$log")"
    return 1
  fi
  if [ "${RUST_TEST_NOCAPTURE:-0}" = 0 ]; then printf .; else cat "$log"; fi
}
export -f run_one

# run_listed CONCURRENCY: runs the tests that `list_tests` printed.
run_listed() {
  local tests status=0
  tests=$(mktemp "$scratch/tests.XXXXXX")
  cat > "$tests"
  [ -s "$tests" ] || die "found no test to run"
  xargs -0 -n 4 -P "$1" bash -c 'run_one "$@"' bash < "$tests" || status=1
  echo
  return $status
}

# Prints the tests that took the most CPU time, and the totals.
report_tests() {
  echo
  awk '$2 + $3 >= 2 { sub(/-[0-9a-f]*$/, "", $4); printf "%5d s of CPU  %s %s\n", $2 + $3, $4, $5 }' \
    "$scratch/results" | sort -rn | sed -n 1,10p
  awk '{ count[$1]++ }
    END { printf "%d passed, %d failed, %d skipped\n", count["passed"], count["failed"], count["skipped"] }' \
    "$scratch/results"
}
