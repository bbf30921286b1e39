# shellcheck shell=bash
# Counts the instructions of one function under valgrind's callgrind.
#
# Limits are for test builds, which have assertions and overflow checks. They lie 1 to 2 % above
# the count, because the C library selects different routines on other processors.
#
# The program runs without background threads. The housekeeper wakes by the clock and changes how a
# writer frees memory, so with it a slow machine would count over 1 % more.

repetitions=10000

# count_instructions OPTION LABEL LIMIT FUNCTION COMMAND...: prints the instructions of FUNCTION
# for each repetition, and fails above LIMIT. OPTION is the script's argument: none, or --profile.
count_instructions() {
  local option=$1 label=$2 limit=$3 function=$4 each
  [[ -z $option || $option == --profile ]] || { sed -n '2,6s/^# \{0,1\}//p' "$0" >&2; exit 2; }
  command -v valgrind > /dev/null || { echo "valgrind is not installed (apt-get install valgrind)" >&2; exit 2; }

  out=$(mktemp -d)
  trap 'rm -rf "$out"' EXIT
  # No thread can get a stack of this size.
  RUST_MIN_STACK=$((1 << 60)) valgrind --tool=callgrind --callgrind-out-file="$out/profile" \
    --separate-threads=yes --toggle-collect="$function*" "${@:5}" "$repetitions" 2> "$out/said" \
    || { cat "$out/said" >&2; exit 2; }
  if [ -e "$out/profile-02" ]; then
    echo "$5 started a thread, so its count depends on timing; give it the default stack size" >&2
    exit 2
  fi
  each=$(($(sed -n 's/.*Collected : *//p' "$out/said") / repetitions))
  [ -z "$option" ] || callgrind_annotate --inclusive=yes "$out/profile-01"
  echo "$label: $each (at most $limit)"
  # A count of zero means that callgrind did not find the function.
  [ "$each" -gt 0 ] && [ "$each" -le "$limit" ]
}
