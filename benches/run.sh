#!/usr/bin/env bash
# Measures the figures of RESULTS.md, and prints them as tables. It installs and starts the servers like the tests, but their
# commits wait for the disk. Keep the machine idle meanwhile. A variable such as OUTBOX_TEST_POSTGRES_URL makes it use that
# server instead, with that server's settings. It empties the outbox of such a database, which you allow with MAY_EMPTY=1.
#
#   benches/run.sh [PART…]   all of these parts, or the named ones:
#
#   sustained   the highest rate of saving and handling, and its latency, compared with other libraries
#   light       requests and latency at 0, 1 and 10 events a second, compared with other libraries; one round
#   usual       the usual workload on PostgreSQL, compared with other libraries
#   databases   the same on MariaDB and SQLite
#   others      saves, order, latency and crashes, compared with other libraries
#   order       ordered and unordered events
#   growth      ten times the work, and large backlogs
#   operate     the commands, the console, the monitor and an idle relay on a week's table, on each store
#   ageing      a service with the README's set-up, on new and aged tables
#   brokers     publishing and receiving
#   webhooks    webhooks, and the requests to SQS
#   backfill    a backfill, compared with a transaction for each row and with Debezium, which needs wal_level = logical
#   mongodb     the store on MongoDB
#   upgrade     the upgrade from table format 1
#
# ROUNDS is 3. PERCENT is 100, and scales the work of most parts.
# PEERS selects the other libraries; the default is gears,hexeract,river.
# SUBJECTS selects rows of a comparison by the ends of their names, such as 'on a pool|independent'.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/programs.sh

parts=(sustained light usual databases others order growth operate ageing brokers webhooks backfill mongodb upgrade)
programs=${CARGO_TARGET_DIR:-target}/release

# measure PART DATABASE_URL [ARGUMENT]
measure() {
  "$programs/measure" "$1" "${ROUNDS:-3}" "${PERCENT:-100}" "${@:2}"
  echo
}

# with SERVERS FUNCTION [ARGUMENT…]: only the servers that a measurement needs run beside it.
with() {
  OUTBOX_TEST_SERVERS=$1 OUTBOX_TEST_DURABLE=1 TMPDIR=/tmp \
    scripts/servers.sh run -- benches/run.sh --with-servers "${@:2}"
}

# on_postgres PART [ARGUMENT]
on_postgres() { measure "$1" "$OUTBOX_TEST_POSTGRES_URL" "${@:2}"; }

sustained() { with postgres on_postgres compare sustained; }
usual() { with postgres on_postgres compare usual@1,one@2; }
others() { with postgres on_postgres compare save,insert@1,order,latency,latency@10,failing,crash; }
order() { with postgres on_postgres order; }
ageing() { benches/ageing.sh; }
mongodb() { benches/mongodb/run.sh rates "${ROUNDS:-3}" $((200 * ${PERCENT:-100})); }

light() {
  ROUNDS=1 with postgres on_postgres compare light@0
  echo MariaDB
  ROUNDS=1 with mysql light_on_mariadb
}

light_on_mariadb() { measure compare "$OUTBOX_TEST_MYSQL_URL" light@0; }

databases() {
  with mysql usual_on_mariadb
  echo SQLite
  PERCENT=$((${PERCENT:-100} / 2)) measure compare "sqlite://$scratch/bench?mode=rwc" usual
}

usual_on_mariadb() { PERCENT=$((${PERCENT:-100} / 2)) measure compare "$OUTBOX_TEST_MYSQL_URL" usual@1; }

growth() {
  local part
  for part in scale backlog; do with postgres on_postgres "$part"; done
}

operate() {
  local release services=${CARGO_TARGET_DIR:-target}/services
  release=$(tail -n 1 tests/upgrades/releases/list)
  # The release waits for round trips, so it needn't be optimised.
  scripts/release.sh build "$release" outbox
  with postgres operate_on OUTBOX_TEST_POSTGRES_URL "$services/$release/outbox"
  echo MariaDB
  with mysql operate_on OUTBOX_TEST_MYSQL_URL "$services/$release/outbox"
  echo SQLite
  measure operate "sqlite://$scratch/operate?mode=rwc"
  echo MongoDB
  cargo build --quiet --release --locked --package outbox-cli --features mongodb
  benches/mongodb/run.sh operate "$programs/outbox" "${ROUNDS:-3}" $((5000 * ${PERCENT:-100}))
}

# operate_on URL_VARIABLE COMMAND_OF_A_RELEASE
operate_on() {
  measure operate "${!1}"
  measure operate "${!1}" "$2"
}

brokers() {
  local name
  for name in kafka nats rabbitmq artemis; do with "postgres $name" on_broker "$name"; done
}

on_broker() {
  local url
  case $1 in
    kafka) url=kafka://$OUTBOX_TEST_KAFKA_URL ;;
    nats) url=$OUTBOX_TEST_NATS_URL ;;
    rabbitmq) url=$OUTBOX_TEST_RABBITMQ_URL ;;
    artemis) url=artemis://${OUTBOX_TEST_ARTEMIS_URL#amqp://} ;;
  esac
  on_postgres publish "$url"
  # Each round of the consumer needs a new queue, and this server creates none.
  if [ "$1" != artemis ]; then on_postgres consume "$url"; fi
}

webhooks() {
  with postgres on_postgres webhooks
  with 'postgres elasticmq' on_sqs
}

on_sqs() { on_postgres sqs "$OUTBOX_TEST_ELASTICMQ_URL"; }

backfill() {
  with postgres on_postgres backfill handlers
  echo MariaDB
  with mysql backfill_on_mariadb
  with postgres on_postgres backfill growth
  OUTBOX_TEST_POSTGRES_SETTINGS="wal_level=logical ${OUTBOX_TEST_POSTGRES_SETTINGS:-}" with 'postgres kafka' backfill_into_kafka
}

backfill_on_mariadb() { PERCENT=$((${PERCENT:-100} / 2)) measure backfill "$OUTBOX_TEST_MYSQL_URL" handlers; }

backfill_into_kafka() { on_postgres backfill "kafka://$OUTBOX_TEST_KAFKA_URL"; }

upgrade() {
  # The command only prints the SQL, so it needn't be optimised.
  cargo build --quiet --locked --profile test --workspace --exclude outbox-benches --bin outbox
  export OUTBOX=${CARGO_TARGET_DIR:-target}/debug/outbox
  with postgres upgrade_postgres
  with mysql upgrade_mariadb
  echo SQLite
  benches/upgrade.sh "sqlite://$scratch/upgrade?mode=rwc" sqlite3 "$scratch/upgrade"
}

upgrade_postgres() { benches/upgrade.sh "$OUTBOX_TEST_POSTGRES_URL" psql --quiet "$OUTBOX_TEST_POSTGRES_URL"; }

upgrade_mariadb() {
  [[ $OUTBOX_TEST_MYSQL_URL =~ ^mysql://([^:]+):([^@]*)@([^:]+):([0-9]+)/ ]]
  local client=(mariadb --user="${BASH_REMATCH[1]}" --host="${BASH_REMATCH[3]}" --port="${BASH_REMATCH[4]}")
  export MYSQL_PWD=${BASH_REMATCH[2]}
  "${client[@]}" --execute='CREATE DATABASE outbox_upgrade'
  benches/upgrade.sh "${OUTBOX_TEST_MYSQL_URL%/*}/outbox_upgrade" "${client[@]}" outbox_upgrade
}

if [ "${1:-}" = --with-servers ]; then
  "${@:2}"
  exit
fi
for part in "$@"; do
  if [[ " ${parts[*]} " != *" $part "* ]]; then
    printf 'benches: there is no part "%s"\n' "$part" >&2
    sed -n 's/^#   //p' benches/run.sh >&2
    exit 2
  fi
done
[ $# != 0 ] || set -- "${parts[@]}"
for given in OUTBOX_TEST_POSTGRES_URL OUTBOX_TEST_MYSQL_URL; do
  if [ -n "${!given:-}" ] && [ "${MAY_EMPTY:-}" != 1 ]; then
    echo "benches: this would empty the outbox in the database of $given; unset that to get a private server, or set MAY_EMPTY=1" >&2
    exit 2
  fi
done

cargo build --release --locked --package outbox-benches --bin measure
scratch=$(mktemp -d /tmp/outbox-bench.XXXXXX)
trap 'rm -rf "$scratch"' EXIT
echo "commit $(git describe --always --dirty), $(nproc) cores:$(grep -m 1 'model name' /proc/cpuinfo | cut -d: -f2)"
for part in "$@"; do
  printf '\n## %s, after %d s\n\n' "$part" "$SECONDS"
  "$part"
done
