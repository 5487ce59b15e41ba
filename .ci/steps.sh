# shellcheck shell=bash
# What .ci/run and .ci/nightly share: `step` runs a command, and `finish` prints the times and the result.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit 1
export RUST_BACKTRACE=0 CARGO_TERM_COLOR=never
# Cargo would split a path with spaces, so it finds .ci/timed by its name.
runner_variable=CARGO_TARGET_$(rustc --print host-tuple | tr a-z- A-Z_)_RUNNER
export "$runner_variable=timed" PATH="$PATH:$PWD/.ci"
logs=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -r "$logs"' EXIT

# step SECONDS COMMAND...: runs the command with this time limit.
# Its output goes to a file, because a process that a test has left behind would keep a pipe open.
# With KV_CI_LIST=1, it only prints the command: see unrun_tests.py.
step() {
  if [ -n "${KV_CI_LIST:-}" ]; then
    shift
    echo "${*@Q}"
    return
  fi
  local limit=$1 started=$SECONDS output status=ok cpu TIMEFORMAT='%0U + %0S'
  shift
  output=$(mktemp -p "$logs" step.XXXXXX) || exit 1
  echo "==> $*"
  cpu=$({ time timeout --kill-after=10 "$limit" "$@" >"$output" 2>&1; } 2>&1) || status=FAILED
  cat "$output"
  printf '%-6s %4d s, %4d s of CPU  %s\n' "$status" $((SECONDS - started)) $((${cpu##*$'\n'})) "$*" | tee -a "$logs/steps"
}

# in_background COMMAND...: starts the command. `await_background` waits for it, and prints its output.
in_background() {
  "$@" >"$logs/background" &
}

await_background() {
  wait
  cat "$logs/background"
}

# Keeps the time of each step and test in target/times, and prints the slowest tests.
record_times() {
  mkdir -p target/times
  cp "$logs/steps" target/times/steps.txt
  sed -nE 's/^test (.*) \.\.\. .*<([0-9.]+)s>$/\2 s  \1/p' "$logs"/step.* | LC_ALL=C sort -rn >target/times/tests.txt
  echo "==> the slowest tests, of all in target/times/tests.txt"
  head -20 target/times/tests.txt
}

# Prints the first message of each failed test again, so that the end of a long log tells what went wrong.
repeat_failures() {
  awk '/^---- .* stdout ----$/ { print "==> " $2 " has failed"; is_due = 1; left = 0; next }
       is_due && / panicked at / { is_due = 0; left = 12 }
       left > 0 { print substr($0, 1, 300); left-- }' "$logs"/step.*
}

# The last line is 'N passed, N failed', of steps and tests together. The exit status is 1 if anything failed.
finish() {
  [ -z "${KV_CI_LIST:-}" ] || exit 0
  # What may be missing: a file system of its own needs root and a loop device.
  if grep -ah '^skipped: ' "$logs"/step.* | grep -av '^skipped: power loss on '; then
    echo "FAILED         CI does not allow the skipped tests above" >>"$logs/steps"
  fi
  record_times
  echo "==> all steps, in $SECONDS s"
  cat "$logs/steps"
  repeat_failures
  # Test programs without libtest end with a line like the one that is printed here.
  awk '/^test result: / { passed += $4; failed += $6 }
       /^[0-9]+ passed, [0-9]+ failed$/ { passed += $1; failed += $3 }
       FILENAME ~ /steps$/ { if ($1 == "ok") passed++; else failed++ }
       END { printf "%d passed, %d failed\n", passed, failed; exit (failed > 0) }' "$logs"/step.* "$logs/steps"
  exit
}

# shellcheck disable=SC2034 # The scripts that source this file use it.
# The release that a rolling upgrade to this one starts from.
previous_release=81646353
