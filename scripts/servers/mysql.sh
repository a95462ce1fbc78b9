# shellcheck shell=bash

# See postgres.sh.
mysql_settings=(
  --max-connections=600 --innodb-flush-log-at-trx-commit=0 --skip-log-bin
  --character-set-server=utf8mb4
)
if [ -n "${OUTBOX_TEST_DURABLE:-}" ]; then mysql_settings+=(--innodb-flush-log-at-trx-commit=1); fi
# Not UTC, because the server shows some times in the time zone of its machine.
mysql_zone=TZ=EST5
mysql_home=${OUTBOX_TEST_MYSQL_HOME:-}

mysql_title() { echo MySQL/MariaDB; }
mysql_usual_port() { echo 3306; }
mysql_image() { echo "${OUTBOX_TEST_MYSQL_IMAGE:-mariadb:11.4}"; }
mysql_packages() { echo mariadb-server; }
mysql_needs() { echo MariaDB; }
mysql_conda() { echo mysql 8.4; }
# An installed MySQL is left out, because Ubuntu lets it write only to its own directory.
mysql_is_installed() { mysql_tool mariadbd || { [ -n "$mysql_home" ] && mysql_tool mysqld; }; } >/dev/null
mysql_tool() { # a program of the server
  if [ -z "$mysql_home" ]; then
    tool "$1"
  else
    PATH=$mysql_home/bin:$mysql_home/sbin:$mysql_home/scripts command -v "$1"
  fi
}
mysql_url() { echo "mysql://${container:+root}${directory:+outbox}:$password@127.0.0.1:$port/mysql"; }

prepare_mysql() {
  local install
  cat >"$directory/init.sql" <<SQL
CREATE USER IF NOT EXISTS 'outbox'@'127.0.0.1' IDENTIFIED BY '$password';
GRANT ALL PRIVILEGES ON *.* TO 'outbox'@'127.0.0.1' WITH GRANT OPTION;
ALTER USER 'root'@'localhost' IDENTIFIED BY '$password';
SQL
  chmod 644 "$directory/init.sql"
  if install=$(mysql_tool mariadb-install-db); then
    set -- "$install" --no-defaults --skip-test-db --skip-name-resolve
  else
    set -- "$(mysql_tool mysqld)" --no-defaults --initialize-insecure
  fi
  (cd / && "${as[@]}" "$@" ${mysql_home:+"--basedir=$mysql_home"} --datadir="$directory/data" --tmpdir="$directory")
}

serve_mysql() {
  # The socket is relative to the data directory, because the path of a socket must be short.
  exec "${as[@]}" "$mysql_zone" "$(mysql_tool mariadbd || mysql_tool mysqld)" --no-defaults \
    ${mysql_home:+"--basedir=$mysql_home"} --datadir="$directory/data" --tmpdir="$directory" \
    --bind-address=127.0.0.1 --port="$port" --socket=socket --pid-file="$directory/data/pid" \
    --skip-name-resolve --init-file="$directory/init.sql" "${mysql_settings[@]}"
}

mysql_is_ready() {
  if [ -n "${container:-}" ]; then
    # shellcheck disable=SC2016 # the shell in the container expands them
    "$engine" exec "$container" sh -c 'MYSQL_PWD=$MYSQL_ROOT_PASSWORD exec "$(command -v mariadb || command -v mysql)" \
      --protocol=tcp --host=127.0.0.1 --user=root --execute="SELECT 1"'
  else
    replies '' # It greets its clients.
  fi
}

contain_mysql() { # IMAGE
  MYSQL_ROOT_PASSWORD=$password contain 3306 -e MYSQL_ROOT_PASSWORD -e "$mysql_zone" "$1" "${mysql_settings[@]}"
}
