#!/usr/bin/env bash
# Runs seeds of the simulation in an optimised build, with one process for each core; see tests/simulation/README.md.
# Usage: scripts/simulate.sh [COUNT] [FIRST] [all|twice|show]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# A shell that was open before rustup was installed does not have cargo on its PATH.
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

count=${1:-10000}
first=${2:-0}
if ! [[ $count =~ ^[1-9][0-9]*$ && $first =~ ^(0|[1-9][0-9]*)$ ]]; then
  echo "usage: scripts/simulate.sh [COUNT] [FIRST] [all|twice|show]" >&2
  exit 2
fi

simulate=(cargo run --locked --release --quiet -p outbox-simulation --)
cargo build --locked --release -p outbox-simulation

# Processes instead of threads, because a commit wakes all relays of its process.
cores=$(getconf _NPROCESSORS_ONLN)
share=$(((count + cores - 1) / cores))
processes=()
trap 'kill "${processes[@]}" 2>/dev/null' INT TERM
for ((begun = 0; begun < count; begun += share)); do
  "${simulate[@]}" $((count - begun < share ? count - begun : share)) $((first + begun)) "${@:3}" &
  processes+=($!)
done

status=0
for process in "${processes[@]}"; do
  wait "$process" || status=1
done
exit $status
