#!/usr/bin/env bash
# Times the upgrade of 200,000 rows from table format 1, and a plain copy of the same rows.
#
#   benches/upgrade.sh URL CLIENT…
#
# URL names an empty database. CLIENT runs its standard input there: `psql URL`, `mariadb NAME` or `sqlite3 FILE`.
# It needs the `outbox` command, on the PATH or in the variable OUTBOX.
set -euo pipefail
url=${1:?usage: benches/upgrade.sh URL CLIENT…} client=("${@:2}")
root=$(dirname "${BASH_SOURCE[0]}")/..
kind=${url%%:*}

id='randomblob(16)' key="'order-' || (n % 1000)" time="'2026-12-01T00:00:00.000000+00:00'"
case $kind in
  postgres) id='gen_random_uuid()' time='now()' ;;
  mysql) id="UNHEX(LPAD(HEX(n), 32, '0'))" key="CONCAT('order-', n % 1000)" time='now()' ;;
esac

script=$("${OUTBOX:-outbox}" migrate sql "$kind" --from 1)
sed -E 's/\{(qualified|name):([a-z0-9_]+)\}/\2/g' "$root/tests/upgrades/releases/bcb0571/tables/$kind.sql" | "${client[@]}" >/dev/null

# Of each hundred rows, ten wait, one is a dead letter and one its replay. Ten have a failure in their history.
"${client[@]}" >/dev/null <<EOF
INSERT INTO outbox (message_id, event_type, event_version, ordering_key, lane, payload, headers, occurred_at, status,
        finished_at, error_class, resolved_at, replay_of, replayed_by)
    WITH RECURSIVE thousand (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM thousand WHERE i < 999)
    SELECT $id, 'shop.step', 1, $key, n % 1000 % 256, '"$(printf '%01000d' 0)"', '{}', $time,
           CASE WHEN n % 100 >= 90 THEN 'pending' WHEN n % 100 = 1 THEN 'dead' ELSE 'dispatched' END,
           CASE WHEN n % 100 < 90 THEN $time END, CASE WHEN n % 100 = 1 THEN 'terminal' END,
           CASE WHEN n % 100 = 1 THEN $time END, CASE WHEN n % 100 = 2 THEN n - 1 END, CASE WHEN n % 100 = 2 THEN 'ann' END
      FROM (SELECT a.i * 1000 + b.i + 1 AS n FROM thousand AS a, thousand AS b WHERE a.i < 200) AS numbers ORDER BY n;
INSERT INTO outbox_attempts (outbox_id, message_id, attempt, relay, error_class, error)
    SELECT id, message_id, 1, 'bench', 'transient', 'no answer' FROM outbox WHERE id % 10 = 1;
EOF

TIMEFORMAT='copy: %1R s'
time "${client[@]}" >/dev/null <<<'CREATE TABLE plain_copy AS SELECT * FROM outbox;'
"${client[@]}" >/dev/null <<<'DROP TABLE plain_copy;'
TIMEFORMAT='upgrade: %1R s'
time "${client[@]}" >/dev/null <<<"$script"
"${client[@]}" <<<'SELECT COUNT(*) AS all_rows, SUM(replay) AS replays FROM outbox;'
