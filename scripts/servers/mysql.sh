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
# An installed MySQL is left out, because Ubuntu lets it write only to its own directory.
mysql_is_installed() { [ -n "$mysql_home" ] || tool mariadbd >/dev/null; }
mysql_tool() { # a program of the server
  if [ -z "$mysql_home" ]; then
    tool "$1"
  else
    PATH=$mysql_home/bin:$mysql_home/sbin:$mysql_home/scripts command -v "$1"
  fi
}
mysql_client() { tool mariadb || tool mysql; }
mysql_url() { echo "mysql://${container:+root}${directory:+outbox}:$password@127.0.0.1:$port/mysql"; }

find_running_mysql() {
  answers 127.0.0.1 3306 || return 1
  local login
  local why='no usual login may create databases there, or it is older than MariaDB 10.6 and MySQL 8.0'
  if mysql_client >/dev/null; then
    for login in root root:root "$(id -un)"; do
      url=mysql://$login@127.0.0.1:3306/mysql
      from="the server running at 127.0.0.1:3306, as ${login%%:*}"
      if mysql_is_usable "$login"; then return 0; fi
    done
  else
    why='there is no mariadb or mysql client to try a login with'
  fi
  url=
  say "not using the server at 127.0.0.1:3306: $why (set OUTBOX_TEST_MYSQL_URL to use it)"
  return 1
}

# A server without SKIP LOCKED is too old for a relay.
mysql_is_usable() { # USER[:PASSWORD]
  local name=outbox_probe_$$ works=1
  run_mysql "$1" "CREATE DATABASE $name" || return 1
  run_mysql "$1" "CREATE TABLE $name.t (id INT PRIMARY KEY); SELECT id FROM $name.t FOR UPDATE SKIP LOCKED" || works=
  run_mysql "$1" "DROP DATABASE $name" && [ -n "$works" ]
}

run_mysql() { # USER[:PASSWORD] SQL
  local secret=
  case $1 in *:*) secret=${1#*:} ;; esac
  MYSQL_PWD=$secret "$(mysql_client)" --no-defaults --protocol=tcp \
    --host=127.0.0.1 --port=3306 --user="${1%%:*}" --connect-timeout=5 \
    --loose-skip-ssl-verify-server-cert --execute="$2" >/dev/null 2>&1 </dev/null
}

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
