#!/usr/bin/env bash
# Finds or starts the databases and message brokers that the tests need.
#
#   scripts/servers.sh run -- command args…          run a command with all servers
#   scripts/servers.sh run build… -- command args…   the same; the first command runs while they are installed and start
#   scripts/servers.sh try [build…] -- command args… the same with those that are available; fails at the end if one isn't
#   scripts/servers.sh urls                          print what `run` would use, start nothing
#
# `run` sets a variable with the URL of each server, stops the servers that it started when the command ends, and exits
# with the command's exit code. `run -- bash` opens a shell in which `cargo test --test it -- --include-ignored`
# can be run many times. `try` tells the command in OUTBOX_TEST_MISSING which servers it lacks.
#
# For each server, it takes the first of these that exists:
#
#   1. the URL in the server's variable;
#   2. the version that you ask for, as an image or as a directory;
#   3. an installed server, started in a temporary directory on a free port. micromamba, mamba or conda installs MongoDB;
#   4. a container, with docker or podman;
#   5. as root on Debian and its relatives: packages, then as in 3. Not for Kafka, Artemis and ElasticMQ, which need Java 25;
#   6. conda-forge, with micromamba, mamba or conda, then as in 3. It has MySQL instead of MariaDB, and no PgBouncer or Chromium.
#
# A server that can't be found or started is an error. A server that already runs on this machine is used only if its variable
# names it.
#
# Environment:
#
#   OUTBOX_TEST_SERVERS          the servers to use, such as "postgres mysql"; all if it isn't set
#   OUTBOX_TEST_POSTGRES_URL     postgres://user:password@host:port/database
#   OUTBOX_TEST_PGBOUNCER_URL    the same server, through a pooler in transaction mode
#   OUTBOX_TEST_MYSQL_URL        mysql://user:password@host:port/database
#   OUTBOX_TEST_NATS_URL         nats://host:port, with JetStream
#   OUTBOX_TEST_RABBITMQ_URL     amqp://user:password@host:port
#   OUTBOX_TEST_KAFKA_URL        host:port
#   OUTBOX_TEST_ARTEMIS_URL      amqp://user:password@host:port, of a server that creates no queue by itself
#   OUTBOX_TEST_ELASTICMQ_URL    http://127.0.0.1:port of this emulator of SQS
#   OUTBOX_TEST_MOTO_URL         the same for the emulator of SNS and EventBridge
#   OUTBOX_TEST_MONGODB_URL      mongodb://host:port, of a replica set
#   OUTBOX_TEST_CHROMIUM_URL     http://host:port of chromedriver; append ?browser=/path to choose its browser
#   OUTBOX_TEST_…_IMAGE          run this image, for example OUTBOX_TEST_MYSQL_IMAGE=mysql:8.4
#   OUTBOX_TEST_POSTGRES_HOME    run the PostgreSQL that was unpacked here, for example /opt/postgresql-18
#   OUTBOX_TEST_MYSQL_HOME       the same for MySQL or MariaDB
#   OUTBOX_TEST_RABBITMQ_HOME    the same for RabbitMQ with its Erlang, and OUTBOX_TEST_NATS_HOME for NATS
#   OUTBOX_TEST_MONGODB_HOME     the same for MongoDB
#   OUTBOX_TEST_POSTGRES_SETTINGS  further settings of a PostgreSQL that is started here, as "name=value name=value"
#   OUTBOX_TEST_DURABLE          1: commits of PostgreSQL and MySQL wait for the disk, as the benchmarks need it
#
# Each test creates its own databases, topics, queues and streams, so the logins must be allowed to do that.

set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
known=(postgres pgbouncer mysql nats rabbitmq kafka artemis elasticmq moto mongodb chromium)
read -ra servers <<<"${OUTBOX_TEST_SERVERS:-${known[*]}}"

temporary=    # the directory of the private servers
password=     # of the servers started here
groups=()     # process groups of the private servers, as name=id
engine=       # docker or podman
container=    # the name of the container that is being started. Podman sets this variable inside its own
running=      # what `kill` needs to reach the running command: its id, or that of its group with a minus
missing=()    # the servers that can't be found or started
remedies=()   # what to do about each
may_lack=     # whether the command runs without them

say() { printf 'servers: %s\n' "$*" >&2; }

. "$here/servers/tools.sh"
. "$here/servers/conda.sh"
for name in "${known[@]}"; do
  . "$here/servers/$name.sh"
done
for name in "${servers[@]}"; do
  if [[ " ${known[*]} " != *" $name "* ]]; then
    say "OUTBOX_TEST_SERVERS names the unknown server $name; choose from: ${known[*]}"
    exit 2
  fi
done

variable() { # NAME
  printf 'OUTBOX_TEST_%s_URL' "$(tr '[:lower:]' '[:upper:]' <<<"$1")"
}

# ------------------------------------------------------------------------------ finding

# lack NAME [REMEDY]: records that a server isn't available, and forgets the way to it.
lack() {
  local needs=it
  if declare -F "$1_needs" >/dev/null; then needs=$("$1_needs"); fi
  if "$1_image" >/dev/null; then needs+=', or Docker'; fi
  if declare -F "$1_conda" >/dev/null && ! conda_client >/dev/null; then needs+=', or micromamba'; fi
  missing+=("$1") remedies+=("no $("$1_title") for the tests: ${2:-install $needs, or set $(variable "$1")}")
  printf -v "way_$1" missing
}

report_missing() {
  local remedy
  for remedy in ${remedies[@]+"${remedies[@]}"}; do say "$remedy"; done
}

exit_if_missing() {
  [ ${#missing[@]} = 0 ] || { report_missing && exit 1; }
}

# find_server NAME: sets `way` to the way to get this server, `url` if it runs, and `from` to its description.
find_server() {
  local given image home
  given=$(variable "$1") url='' from=''
  image=${given%URL}IMAGE home=${given%URL}HOME
  if [ -n "${!given:-}" ]; then
    way=given url=${!given} from="the server of $given"
    check_given "$given" "$("$1_usual_port")"
  elif [ -n "${!image:-}" ] && ! find_engine; then
    lack "$1" "$image needs Docker or Podman; start one, or unset the variable"
    return 1
  elif [ -n "${!image:-}" ]; then
    way=container from="a container of ${!image}, with $engine"
  elif [ -n "${!home:-}" ] && ! "$1_is_installed"; then
    lack "$1" "$home is ${!home}, which doesn't contain it; name the directory above its bin or sbin, or unset the variable"
    return 1
  elif [ -n "${!home:-}" ]; then
    way=private from="a private server from ${!home}"
  elif "$1_is_installed"; then
    way=private from="a private server"
  elif "$1_image" >/dev/null && find_engine; then
    way=container from="a container of $("$1_image"), with $engine"
  elif [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null && declare -F "$1_packages" >/dev/null; then
    way=packages from="a private server, after apt-get has installed $("$1_packages")"
  elif declare -F "$1_conda" >/dev/null && conda_client >/dev/null; then
    way=conda from="a private server, with $("$1_conda") from conda-forge"
  else
    lack "$1"
    return 1
  fi
}

check_given() { # VARIABLE USUAL_PORT
  # Lists of hosts, sockets and the like are left to the client.
  local host=${url#*://} port=$2
  host=${host%%[/?]*}
  host=${host##*@}
  if [[ $host =~ ^([A-Za-z0-9._-]+)(:([0-9]+))?$ ]]; then
    host=${BASH_REMATCH[1]}
    port=${BASH_REMATCH[3]:-$port}
    if ! answers "$host" "$port"; then
      say "no server answers at $host:$port, the address in $1: start it, or unset the variable"
      exit 1
    fi
  fi
}

# Finds all servers, so that one run reports all that are missing.
find_servers() {
  local name
  for name in "${servers[@]}"; do
    if find_server "$name"; then
      printf -v "way_$name" %s "$way"
      printf -v "url_$name" %s "$url"
      printf -v "from_$name" %s "$from"
    fi
  done
  [ -n "$may_lack" ] || exit_if_missing
}

# ----------------------------------------------------------------------------- starting

# For the TLS of Kafka's client, for the clients in tests/brokers/clients, for servers/npm.sh, for `ready`, and for the test of a backup.
install_tools() {
  local packages=()
  # That of Debian is too old.
  has_python || use_conda python "$python_version" || :
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    install_tools_from_conda
    return
  fi
  { pkg-config --exists openssl && command -v openssl; } >/dev/null 2>&1 || packages+=(libssl-dev openssl pkg-config)
  command -v curl >/dev/null || packages+=(ca-certificates curl)
  command -v sqlite3 >/dev/null || packages+=(sqlite3)
  command -v ps >/dev/null || packages+=(procps)
  command -v pg_dump >/dev/null || packages+=(postgresql-client)
  command -v mysqldump >/dev/null || packages+=(default-mysql-client)
  if [ ${#packages[@]} != 0 ]; then install_packages "${packages[@]}"; fi
}

# If one stays missing, the few tests that need it fail and name it.
install_tools_from_conda() {
  command -v openssl >/dev/null || use_conda openssl 3 || :
  command -v curl >/dev/null || use_conda curl 8 || :
  command -v sqlite3 >/dev/null || use_conda sqlite 3 || :
}

install_servers() {
  local name way packages=()
  for name in "${servers[@]}"; do
    way=way_$name
    # shellcheck disable=SC2207 # package names have no spaces
    if [ "${!way}" = packages ]; then packages+=($("${name}_packages")); fi
    if [ "${!way}" = conda ]; then
      # shellcheck disable=SC2046 # a name and a version
      use_conda $("${name}_conda") || lack "$name"
      # It reads the variables that were just set.
      . "$here/servers/$name.sh"
    fi
  done
  if [ ${#packages[@]} != 0 ]; then install_packages "${packages[@]}"; fi
  if [[ ${way_postgres:-} = missing && ! ${way_pgbouncer:-given} =~ given|missing ]]; then
    lack pgbouncer 'it needs PostgreSQL'
  fi
  [ -n "$may_lack" ] || exit_if_missing
}

# Starts all servers that don't run yet, side by side.
start_servers() {
  local name way
  make_temporary
  for name in "${servers[@]}"; do
    way=way_$name
    case ${!way} in
      given | missing) continue ;;
      container) way=start_container ;;
      *) way=start_private ;;
    esac
    # In its own process group, so that Ctrl-C at the terminal doesn't stop the server before the tests.
    set -m
    "$way" "$name" >"$temporary/$name.log" 2>&1 </dev/null &
    groups+=("$name=$!")
    set +m
    disown "$!"
  done
}

# Waits until all servers accept clients, and exports their URLs.
await_servers() {
  local entry name way url from
  for entry in ${groups[@]+"${groups[@]}"}; do
    name=${entry%%=*}
    while [ ! -e "$temporary/$name.url" ] && kill -0 "${entry#*=}" 2>/dev/null; do sleep 0.05; done
    if [ -e "$temporary/$name.url" ]; then
      printf -v "url_$name" %s "$(cat "$temporary/$name.url")"
    else
      lack "$name" "it didn't start, and the end of its log is above"
      from=from_$name
      say "cannot start $("${name}_title") (${!from}); the end of its log:"
      { grep -iE 'error|fatal|denied' "$temporary/$name.log" || cat "$temporary/$name.log"; } |
        tail -n 8 | sed 's/^/    /' >&2
    fi
  done
  [ -n "$may_lack" ] || exit_if_missing
  export OUTBOX_TEST_MISSING=${missing[*]:-}
  for name in "${servers[@]}"; do
    way=way_$name url=url_$name from=from_$name
    [ "${!way}" != missing ] || continue
    export "$(variable "$name")=${!url}"
    say "$("${name}_title"): ${!from}"
  done
}

# start_private NAME: starts an installed server, writes its URL to a file, and lives as long as the server.
start_private() {
  local attempt pid
  directory=$temporary/$1
  run_as "$1" || return 1
  "prepare_$1" || return 1
  # These three use a twentieth of a core while they are idle, so they start after the build.
  while [[ $1 =~ kafka|artemis|mongodb && ! -e $temporary/built ]]; do sleep 2; done
  for attempt in 1 2 3; do # Another process may take the port first.
    free_port
    echo "attempt $attempt, port $port"
    (cd / && "serve_$1") &
    pid=$!
    if ready "$pid" "$1_is_ready"; then
      publish_url "$1"
      wait "$pid"
      return 1
    fi
    if kill -0 "$pid" 2>/dev/null; then return 1; fi
  done
  return 1
}

# start_container NAME: the same, in a container.
start_container() {
  local image
  image=$("$1_image")
  container=outbox-test-$1-$$
  free_port
  "contain_$1" "$image" || return 1
  "$engine" logs --follow "$container" &
  # Some install their packages first.
  if ready "$!" "$1_is_ready" 600; then
    publish_url "$1"
    wait
  fi
  return 1
}

publish_url() { # NAME
  "$1_url" >"$temporary/$1.part" && mv "$temporary/$1.part" "$temporary/$1.url"
}

# ----------------------------------------------------------------------------- stopping

cleanup() {
  set +e
  trap '' INT TERM HUP
  local entry name tries
  # A build can still run when an installation fails.
  if [ -n "$running" ]; then kill -- "$running" 2>/dev/null; fi
  for entry in ${groups[@]+"${groups[@]}"}; do
    name=${entry%%=*}
    case $name in
      # These two clean up shared memory, and don't wait for their clients.
      postgres | mysql) kill -QUIT -- "-${entry#*=}" ;;
      *) kill -KILL -- "-${entry#*=}" ;;
    esac 2>/dev/null
    if [ -n "$engine" ]; then "$engine" rm -f -v "outbox-test-$name-$$" >/dev/null 2>&1; fi
  done
  for entry in ${groups[@]+"${groups[@]}"}; do
    for ((tries = 0; tries < 150; tries++)); do
      kill -0 -- "-${entry#*=}" 2>/dev/null || continue 2
      sleep 0.1
    done
    kill -KILL -- "-${entry#*=}" 2>/dev/null
  done
  if [ -n "$temporary" ]; then rm -rf "$temporary"; fi
}

# interrupted NAME NUMBER: passes the signal on, waits for the command, and exits.
interrupted() {
  if [ -n "$running" ]; then kill -"$1" -- "$running" 2>/dev/null || :; fi
  # `wait` can hang inside a trap that interrupted another wait.
  while [ -n "$running" ] && kill -0 "${running#-}" 2>/dev/null; do sleep 0.05; done
  running=
  exit $((128 + $2))
}

# begin COMMAND…: in the background, because bash handles no signal while a foreground command runs.
# At a terminal the command stays in its process group and gets Ctrl-C from it. Elsewhere it gets its own group, through
# which a signal reaches its children too.
begin() {
  local group=
  if [ ! -t 0 ]; then group=- && set -m; fi
  (trap - INT TERM HUP && exec "$@") <&0 &
  running=$group$!
  set +m
}

# Waits for the command, and exits if it has failed.
finish() {
  local code=0
  [ -z "$running" ] || wait "${running#-}" || code=$?
  running=
  [ "$code" = 0 ] || { report_missing && exit "$code"; }
}

# --------------------------------------------------------------------------------- main

usage() {
  say "usage: scripts/servers.sh run|try [build…] -- command args… | scripts/servers.sh urls"
  exit 2
}

print_urls() {
  local name way url from
  for name in "${servers[@]}"; do
    way=way_$name url=url_$name from=from_$name
    if [ "${!way}" = missing ]; then
      continue
    elif [ -n "${!url}" ]; then
      printf "%s='%s' # %s\n" "$(variable "$name")" "${!url}" "${!from}"
    else
      printf '# %s: would start %s\n' "$(variable "$name")" "${!from}"
    fi
  done
}

trap cleanup EXIT
trap 'interrupted INT 2' INT
trap 'interrupted TERM 15' TERM
trap 'interrupted HUP 1' HUP

case ${1:-} in
  urls)
    [ $# = 1 ] || usage
    may_lack=1
    find_servers
    print_urls
    exit_if_missing
    ;;
  run | try)
    if [ "$1" = try ]; then may_lack=1; fi
    shift
    build=()
    while [ $# != 0 ] && [ "$1" != -- ]; do
      build+=("$1")
      shift
    done
    [ $# -ge 2 ] || usage
    shift
    find_servers
    report_missing
    install_tools
    if [ ${#build[@]} != 0 ]; then begin "${build[@]}"; fi
    install_servers
    start_servers
    finish
    touch "$temporary/built"
    await_servers
    begin "$@"
    finish
    exit_if_missing
    ;;
  *) usage ;;
esac
