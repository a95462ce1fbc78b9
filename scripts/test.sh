#!/usr/bin/env bash
# Runs all tests with all databases and message brokers. scripts/servers.sh describes where those come from.
# Arguments go to cargo: `scripts/test.sh -p outbox-seaorm`, `scripts/test.sh -- claim`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# A shell that was open before rustup was installed does not have cargo on its PATH.
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

# Without --workspace, which would make cargo ignore -p. All packages except those with Loco or apalis are the default here.
test=(cargo test --locked)
build=("${test[@]}" --no-run)
for argument in "$@"; do
  [ "$argument" != -- ] || break
  build+=("$argument")
done

[ $# = 0 ] || exec scripts/servers.sh run "${build[@]}" -- "${test[@]}" "$@"

# Otherwise the first test of upgrades builds them, and slows down the tests beside it.
scripts/release.sh build
exec scripts/servers.sh run "${build[@]}" -- bash -c "${test[*]} && ${test[*]} -p outbox-loco -p loco-app -p job-queue"
