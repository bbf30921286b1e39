# shellcheck shell=bash
# Runs named checks, some of them in the background, and reports their results and durations.
# Also works with Bash 3.2, which macOS has.

scratch=$(mktemp -d)
touch "$scratch/steps" "$scratch/failed"

# end_children PID: ends the descendants of a process.
end_children() {
  local child
  for child in $(pgrep -P "$1" 2> /dev/null); do
    # Stopped, it cannot replace the children that end.
    kill -STOP "$child" 2> /dev/null || continue
    end_children "$child"
    { kill "$child" && kill -CONT "$child"; } 2> /dev/null || true
  done
}

cleanup() {
  local file
  # A signal to this process alone leaves the current step running.
  [ -z "${current_step-}" ] || end_children $$
  for file in "$scratch"/*.pid; do
    [ ! -f "$file" ] || kill -- "-$(cat "$file")" 2> /dev/null || true
  done
  rm -rf "$scratch"
}
trap cleanup EXIT
# Bash would go on to the next step if the current one handles Ctrl-C itself, as pytest does.
trap 'exit 130' INT

die() { echo "$0: $*" >&2; exit 2; }

need_tools() {
  local tool
  for tool in "$@"; do
    command -v "$tool" > /dev/null || die "$tool is missing; run scripts/install-tools.sh"
  done
}

# Prints the comment at the top of the script, and exits.
usage() { sed -n '1d; /^#/!q; s/^# \{0,1\}//p' "scripts/${0##*/}"; exit 0; }

has_failed=no

# step NAME COMMAND...: runs a check and records its result. A failure does not end the script, but
# sets `has_failed`.
step() {
  local name=$1 result=ok status times real user system TIMEFORMAT='%0R %0U %0S'
  shift
  printf '\n== %s\n' "$name"
  times=$(mktemp "$scratch/times.XXXXXX")
  # Bash ignores `set -e` inside a condition, so the status is read afterwards.
  set +e
  current_step=$name
  (time { (set -e; "$@") > >(tee "$times.log") 2>&1; }) 2> "$times"
  status=$?
  current_step=
  set -e
  ((status == 0)) || { result=FAILED has_failed=yes; echo "${times##*/}.log $name" >> "$scratch/failed"; }
  read -r real user system <<< "$(tail -n 1 "$times")"
  printf '%5d s  %5d s of CPU  %-6s  %s\n' "$real" $((user + system)) "$result" "$name" \
    | tee -a "$scratch/steps"
}

# start FUNCTION: runs a function's steps in the background, at the lowest priority. Tests with real
# processes mostly wait for timers, and this fills the waits without delaying those timers.
start() {
  # Job control gives it a process group that `cleanup` can end.
  set -m
  (
    set +m
    sh -c 'if command -v chrt; then chrt --idle --pid 0 $PPID; else renice 19 -p $PPID; fi' > /dev/null || true
    "$1"
  ) > "$scratch/$1.log" 2>&1 < /dev/null &
  echo $! > "$scratch/$1.pid"
  set +m
}

# finish FUNCTION: waits for the steps that `start` began, and prints their output.
finish() {
  printf '\nwaiting for %s; its output is in %s\n' "$1" "$scratch/$1.log"
  wait "$(cat "$scratch/$1.pid")" || echo "FAILED  $1" >> "$scratch/steps"
  rm "$scratch/$1.pid"
  cat "$scratch/$1.log"
}

# Prints the result of every step, and exits with 1 if one has failed.
summary() {
  local log name
  # A log viewer may keep only the end of the output.
  while read -r log name; do
    printf '\n== last lines of: %s\n' "$name"
    tail -n 60 "$scratch/$log"
  done < "$scratch/failed"
  printf '\n== summary\n'
  cat "$scratch/steps"
  printf '%5d s in total; some steps overlap\n' "$SECONDS"
  ! grep -q FAILED "$scratch/steps" || exit 1
}

stop_if_failed() {
  [ "$has_failed" = no ] || summary
}
