#!/usr/bin/env bash
# Runs a web service with the README's set-up while its tables age; see benches/src/bin/ageing. It starts private servers whose
# commits wait for the disk, and takes about a quarter of an hour for each. Keep the machine idle meanwhile.
#
#   benches/ageing.sh [postgres|mysql]…
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/programs.sh

[ $# != 0 ] || set -- postgres mysql
program=$(benches/build.sh current ageing benches/src/bin/ageing/main.rs)

unset OUTBOX_TEST_POSTGRES_URL OUTBOX_TEST_MYSQL_URL
export OUTBOX_TEST_DURABLE=1 TMPDIR=/tmp
export OUTBOX_TEST_POSTGRES_SETTINGS='autovacuum_naptime=1s'
for server in "$@"; do
  # shellcheck disable=SC2016 # the inner bash expands them
  OUTBOX_TEST_SERVERS=$server scripts/servers.sh run -- bash -c '"$0" "${OUTBOX_TEST_POSTGRES_URL:-$OUTBOX_TEST_MYSQL_URL}"' "$program"
done
