#!/usr/bin/env bash
# The benchmarks on MongoDB. They install the server like the tests, and start their own members on loopback.
#
#   benches/mongodb/run.sh rates [ROUNDS] [EVENTS]   compares saves and drains with the driver alone and a sharded cluster, and measures memory
#   benches/mongodb/run.sh failover [EVENTS]         three members, whose primary steps down and is killed
#   benches/mongodb/run.sh failover sharded [EVENTS] the same as one of two shards; chunks migrate, and routers are killed
#   benches/mongodb/run.sh operate COMMAND [ROUNDS] [ROWS]   the part `operate`, with the path of an `outbox` that has the feature `mongodb`
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/programs.sh
say() { printf '%s\n' "$*" >&2; }
# shellcheck disable=SC1091 # older than the check, which leaves it out
. scripts/servers/tools.sh
. scripts/servers/mongodb.sh

install_mongodb
MONGOD=$(mongodb_tool mongod)
export MONGOD
ulimit -n "$(ulimit -Hn)" || :
exec cargo run --release --quiet --locked --package outbox-mongodb-benches -- "$@"
