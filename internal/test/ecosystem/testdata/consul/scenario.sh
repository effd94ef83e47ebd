# The start of each script that runScenario runs.
set -uo pipefail
fail() { echo "failed: $*"; tail -n 15 ./*.log | cut -c -300; exit 1; }
# await COMMAND [SECONDS] repeats the command until it succeeds.
await() {
  local end=$((SECONDS + ${2:-60})) out
  until out=$(eval "$1" 2>&1); do ((SECONDS < end)) || fail "$1: $out"; sleep 0.1; done
}
must() { local out; out=$(eval "$1" 2>&1) || fail "$1: $out"; }
ip link set lo up
