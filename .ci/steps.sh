# shellcheck shell=bash
# What .ci/run and .ci/nightly share: `step` runs a command, and `finish` prints the times and the result.
set -uo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.." || exit 1
# Everything is built once here: what helps with a second build only costs time.
export RUST_BACKTRACE=0 CARGO_TERM_COLOR=never CARGO_INCREMENTAL=0
logs=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -r "$logs"' EXIT

# step SECONDS COMMAND...: runs the command with this time limit.
# Its output goes to a file, because a process that a test has left behind would keep a pipe open.
step() {
  local limit=$1 started=$SECONDS output status=ok
  shift
  output=$(mktemp -p "$logs" step.XXXXXX) || exit 1
  echo "==> $*"
  timeout --kill-after=10 "$limit" "$@" >"$output" 2>&1 || status=FAILED
  cat "$output"
  printf '%-6s %4d s  %s\n' "$status" $((SECONDS - started)) "$*" | tee -a "$logs/steps"
}

# The last line is 'N passed, N failed', of steps and tests together. The exit status is 1 if anything failed.
finish() {
  # What may be missing: a file system of its own needs root and a loop device.
  if grep -ah '^skipped: ' "$logs"/step.* | grep -av '^skipped: power loss on '; then
    echo "FAILED         CI does not allow the skipped tests above" >>"$logs/steps"
  fi
  echo "==> all steps, in $SECONDS s"
  cat "$logs/steps"
  # Test programs without libtest end with a line like the one that is printed here.
  awk '/^test result: / { passed += $4; failed += $6 }
       /^[0-9]+ passed, [0-9]+ failed$/ { passed += $1; failed += $3 }
       FILENAME ~ /steps$/ { if ($1 == "ok") passed++; else failed++ }
       END { printf "%d passed, %d failed\n", passed, failed; exit (failed > 0) }' "$logs"/step.* "$logs/steps"
  exit
}

# shellcheck disable=SC2034 # The scripts that source this file use it.
# The release that a rolling upgrade to this one starts from.
previous_release=afaa303f
