#!/usr/bin/env bash
# Runs a server of its own for a test that stops and restarts it, or needs it alone.
#
#   scripts/servers/own.sh NAME PORT DIRECTORY          run it
#   scripts/servers/own.sh NAME PORT DIRECTORY remove   delete its data, after it has ended
#
# Prints its URL when it accepts clients. SIGTERM ends it. It keeps its data, so it can be run again.
# With TLS=1, an installed database also accepts encrypted connections. MariaDB's container always does.
# With OWN_PRIMARY=URL, an installed PostgreSQL is a standby of that server, and has its logins.
# With OWN_SERVER=URL, PgBouncer stands in front of that server, with OWN_POOL_SIZE sessions.
# With OWN_CLUSTER_PORT, MariaDB is the first node of a Galera cluster, and MySQL is set up for several primaries.
#
# For message brokers:
#
#   OWN_SETTINGS   more lines for its configuration file. {host} stands for the address to listen on, {port} for PORT.
#                  {tls} stands for DIRECTORY/tls, which has authority.pem, and a
#                  certificate.pem for 127.0.0.1 with its key.pem; both.pem has these two
#   OWN_PORT       another port that these settings open
#   OWN_SIGNAL     the signal that ends it

set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
if [ $# -lt 3 ]; then
  echo 'usage: scripts/servers/own.sh NAME PORT DIRECTORY [remove]' >&2
  exit 2
fi
name=$1 port=$2 home=$3
url_port=$port engine='' container=''
own_container=outbox-own-$name-$port

say() { printf 'servers: %s\n' "$*" >&2; }

. "$here/servers/tools.sh"
. "$here/servers/$name.sh"

if [ "${4:-}" = remove ]; then
  rm -rf "$home"
  if ! "${name}_is_installed" && find_engine; then "$engine" rm -f -v "$own_container" >/dev/null; fi
  exit
fi

mkdir -p "$home"
chmod 711 "$home"
if [ ! -e "$home/password" ]; then od -An -N12 -tx1 /dev/urandom | tr -d ' \n' >"$home/password"; fi
password=$(cat "$home/password")

# shellcheck disable=SC2034 # the file of PgBouncer reads it
url_postgres=${OWN_SERVER:-}
if [ -n "${OWN_CLUSTER_PORT:-}" ]; then
  # Each server ignores the options of the other.
  mysql_settings+=(
    --loose-wsrep-on --loose-wsrep-provider=/usr/lib/galera/libgalera_smm.so --loose-wsrep-cluster-address=gcomm://
    --loose-wsrep-node-address=127.0.0.1 --binlog-format=ROW --innodb-autoinc-lock-mode=2
    "--loose-wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:$OWN_CLUSTER_PORT;gcache.size=8M"
    --plugin-load-add=group_replication.so --loose-group-replication-single-primary-mode=OFF
    --loose-group-replication-start-on-boot=OFF
  )
fi

make_certificates() (
  mkdir "$home/tls" && cd "$home/tls"
  new=(openssl req -newkey rsa:2048 -nodes)
  "${new[@]}" -x509 -subj /CN=authority -keyout authority.key -out authority.pem
  "${new[@]}" -subj /CN=outbox -keyout key.pem | openssl x509 -req -CA authority.pem -CAkey authority.key -set_serial 1 \
    -extfile <(printf '%s\n' subjectAltName=IP:127.0.0.1 extendedKeyUsage=serverAuth,clientAuth) -out certificate.pem
  cat key.pem certificate.pem >both.pem
  rm authority.key
  chmod -R a+rX .
)

if [[ ${OWN_SETTINGS:-} = *'{tls}'* ]]; then
  [ -d "$home/tls" ] || make_certificates >>"$home/log" 2>&1
  OWN_SETTINGS=${OWN_SETTINGS//'{tls}'/$home/tls}
  container_options+=(--volume "$home/tls:$home/tls:ro")
fi
if [ -n "${OWN_PORT:-}" ]; then container_options+=(--publish "127.0.0.1:$OWN_PORT:$OWN_PORT"); fi

if "${name}_is_installed"; then
  directory=$home/data
  run_as "$name"
  if [ ! -e "$home/prepared" ]; then
    "prepare_$name" >>"$home/log"
    touch "$home/prepared"
  fi
  if [ -n "${TLS:-}" ]; then
    key=$directory/key.pem certificate=$directory/certificate.pem
    "${as[@]}" openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=127.0.0.1 -keyout "$key" -out "$certificate" 2>>"$home/log"
    postgres_settings+=(-c ssl=on -c "ssl_key_file=$key" -c "ssl_cert_file=$certificate")
    mysql_settings+=("--ssl-key=$key" "--ssl-cert=$certificate")
  fi
  case $name in
    # As in a crash.
    nats | artemis | debezium | mongodb) signal=KILL ;;
    # Doesn't wait for its clients.
    postgres) signal=QUIT ;;
    # After a crash, Kafka waits until its own session expires, and RabbitMQ can lose a queue that is only seconds old.
    *) signal=TERM ;;
  esac
  end() {
    kill -"${OWN_SIGNAL:-$signal}" -- "-$server"
    while kill -0 -- "-$server" 2>/dev/null; do sleep 0.05; done
  }
  set -m
  (cd / && "serve_$name") >>"$home/log" 2>&1 </dev/null &
  set +m
  server=$!
elif "${name}_image" >/dev/null && find_engine; then
  container=$own_container
  # A file, so that the settings can change between starts.
  own_settings 0.0.0.0 >"$home/settings"
  chmod 644 "$home/settings"
  container_options+=(--volume "$home/settings:$container_settings:ro")
  end() { "$engine" kill "$container" >>"$home/log"; }
  "$engine" start "$container" >>"$home/log" 2>&1 || "contain_$name" "$("${name}_image")" >>"$home/log"
  "$engine" wait "$container" >>"$home/log" &
  server=$!
else
  needs=$({ "${name}_needs" || "${name}_packages"; } 2>/dev/null || echo it)
  say "no $("${name}_title") for a test that needs its own: install $needs$("${name}_image" >/dev/null && echo ', or Docker')"
  exit 1
fi

trap 'end 2>/dev/null; exit' TERM
port=$url_port
if ! ready "$server" "${name}_is_ready" 180; then
  tail -n 20 "$home/log" >&2
  end
  exit 1
fi
"${name}_url"
wait "$server"
