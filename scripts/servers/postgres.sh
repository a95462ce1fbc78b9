# shellcheck shell=bash

# The server lives as long as one test run, so commits needn't wait for the disk. Transactions, locks and isolation are
# the same. Tests that crash a process crash a client, never the server. Parallel tests need many connections. Debezium
# needs the logical level, and a test of the doctor a prepared transaction.
postgres_settings=(
  -c max_connections=600 -c fsync=off -c synchronous_commit=off -c full_page_writes=off -c wal_level=logical
  -c max_prepared_transactions=1
)
if [ -n "${OUTBOX_TEST_DURABLE:-}" ]; then postgres_settings=(-c fsync=on); fi
for setting in ${OUTBOX_TEST_POSTGRES_SETTINGS:-}; do postgres_settings+=(-c "$setting"); done

postgres_title() { echo PostgreSQL; }
postgres_usual_port() { echo 5432; }
postgres_image() { echo "${OUTBOX_TEST_POSTGRES_IMAGE:-postgres:17}"; }
postgres_packages() { echo postgresql; }
postgres_conda() { echo postgres 17; }
postgres_is_installed() { [ -x "$(postgres_bin)/initdb" ]; }
postgres_url() { echo "postgres://postgres:$password@127.0.0.1:$port/postgres"; }

postgres_bin() { # the newest, unless the caller asks for another one
  local bin
  if [ -n "${OUTBOX_TEST_POSTGRES_HOME:-}" ]; then
    printf '%s\n' "$OUTBOX_TEST_POSTGRES_HOME/bin"
    return 0
  fi
  for bin in "$(dirname "$(command -v initdb)")" $(
    printf '%s\n' /usr/lib/postgresql/*/bin /usr/pgsql-*/bin \
      /opt/homebrew/opt/postgresql*/bin /usr/local/opt/postgresql*/bin | sort -rV
  ); do
    if [ -x "$bin/initdb" ] && [ -x "$bin/postgres" ]; then
      printf '%s\n' "$bin"
      return 0
    fi
  done
  return 1
}

prepare_postgres() {
  if [ -n "${OWN_PRIMARY:-}" ]; then
    # Some directories have links to only a few of the programs.
    (cd / && "${as[@]}" "$(dirname "$(readlink -f "$(postgres_bin)/initdb")")/pg_basebackup" --pgdata="$directory/data" --dbname="$OWN_PRIMARY" \
      --write-recovery-conf --checkpoint=fast --no-sync)
    return
  fi
  printf '%s\n' "$password" >"$directory/password"
  chmod 644 "$directory/password"
  # Not SCRAM, which takes a tenth of a second for each connection of a debug build. With "password", the server would
  # still compute SCRAM's hash.
  (cd / && "${as[@]}" "$(postgres_bin)/initdb" --pgdata="$directory/data" --username=postgres \
    --auth=md5 --pwfile="$directory/password" --encoding=UTF8 --locale=C --no-sync)
}

serve_postgres() {
  exec "${as[@]}" "$(postgres_bin)/postgres" -D "$directory/data" -c port="$port" -c listen_addresses=127.0.0.1 \
    -c unix_socket_directories= "${postgres_settings[@]}"
}

postgres_is_ready() {
  if [ -n "${container:-}" ]; then
    # Over TCP: the server that prepares the data directory listens only on its socket.
    "$engine" exec "$container" pg_isready -q -h 127.0.0.1 -U postgres
  else
    grep -q '^ready' "$directory/data/postmaster.pid" 2>/dev/null
  fi
}

contain_postgres() { # IMAGE
  if [ -n "${OWN_PRIMARY:-}" ]; then
    say 'a standby needs an installed PostgreSQL: install it, or set OUTBOX_TEST_POSTGRES_HOME'
    return 1
  fi
  POSTGRES_PASSWORD=$password contain 5432 -e POSTGRES_PASSWORD "$1" "${postgres_settings[@]}"
}
