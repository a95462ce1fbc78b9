# shellcheck shell=bash
# Functions that servers.sh and the files of the servers share.

# Servers are in directories that only root has on its PATH.
tool() { PATH=$PATH:/usr/sbin:/usr/local/sbin:/usr/libexec command -v "$1"; }

bounded() { # SECONDS COMMAND…
  local seconds=$1
  shift
  if command -v timeout >/dev/null; then timeout "$seconds" "$@"; else "$@"; fi
}

answers() { # HOST PORT
  # shellcheck disable=SC2016 # the inner bash expands them
  bounded 5 bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$1" "$2" 2>/dev/null
}

# replies GREETING: sends bytes to the server at $port, and succeeds if it returns any.
# An open port isn't enough: docker opens it before the server runs.
replies() {
  # shellcheck disable=SC2016 # the inner bash expands them
  bounded 5 bash -c 'exec 3<>"/dev/tcp/127.0.0.1/$0" && printf "$1" >&3 && [ -n "$(head -c 1 <&3 | od -An -tx1)" ]' \
    "$port" "$1" 2>/dev/null
}

free_port() {
  port=$((20000 + RANDOM % 12000))
  while answers 127.0.0.1 "$port"; do port=$((20000 + RANDOM % 12000)); done
}

# processor_times PID: prints the processor time of a process and of each of its descendants.
processor_times() {
  ps -A -o pid= -o ppid= -o time= 2>/dev/null | awk -v root="$1" '
    { parent[$1] = $2; time[$1] = $3 }
    END {
      for (pid in parent) {
        for (up = pid; up != root && up in parent && up != parent[up]; up = parent[up]);
        if (up == root) print pid, time[pid]
      }
    }' | sort
}

# ready PID CHECK [SECONDS]: waits until the check succeeds. Fails if the process ends, or makes no progress for that many seconds.
# On a busy machine, a server can need minutes. One that never stops computing is given up after a quarter of an hour.
ready() {
  local limit=${3:-60} started=$SECONDS measured=$SECONDS before after
  before=$(processor_times "$1")
  until "$2"; do
    kill -0 "$1" 2>/dev/null || return 1
    if ((SECONDS - measured >= limit)); then
      after=$(processor_times "$1")
      if [ "$after" = "$before" ] || ((SECONDS - started >= 900)); then return 1; fi
      before=$after measured=$SECONDS
    fi
    sleep 0.1
  done
}

make_temporary() {
  local parent=${TMPDIR:-/tmp}
  # Not a directory that only root can enter. mariadb-install-db can't handle spaces.
  if { [ "$(id -u)" = 0 ] && [ "$parent" != /dev/shm ]; } || [[ $parent = *[[:space:]]* ]]; then parent=/tmp; fi
  temporary=$(mktemp -d "$parent/outbox-test.XXXXXX")
  chmod 711 "$temporary"
  # A password keeps the other users of the machine out.
  password=$(od -An -N12 -tx1 /dev/urandom | tr -d ' \n')
}

# run_as NAME: makes the directory of a private server, and sets `as` to the command that the server runs with.
# Servers refuse to run as root, so they run as the user of their package, or as nobody.
run_as() {
  local user=$1
  mkdir -p -m 700 "$directory"
  as=(env "HOME=$directory" "TMPDIR=$directory")
  if [ "$(id -u)" = 0 ]; then
    if ! id "$user" >/dev/null 2>&1; then user=nobody; fi
    as=(setpriv "--reuid=$(id -u "$user")" "--regid=$(id -g "$user")" --clear-groups "${as[@]}")
    if ! "${as[@]}" true; then
      echo "error: root needs setpriv (of util-linux) to start this server as $user"
      return 1
    fi
    chown "$user" "$directory"
  fi
}

install_packages() { # PACKAGES…
  say "installing $*"
  {
    apt-get update
    # MariaDB would remove MySQL.
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends --no-remove "$@"
  } >&2 </dev/null
}

# Whether a container can use the network of this machine. On a Mac, containers run in a virtual machine.
has_host_network() { [ "$(uname)" = Linux ]; }

find_engine() {
  [ -z "$engine" ] || return 0
  for engine in docker podman; do
    if command -v "$engine" >/dev/null && bounded 20 "$engine" ps >/dev/null 2>&1; then return 0; fi
  done
  engine=
  return 1
}

# own_settings ADDRESS: the settings that a test has given to own.sh.
own_settings() { sed -e "s/{host}/$1/g" -e "s/{port}/${url_port:-}/g" <<<"${OWN_SETTINGS:-}"; }

container_options=()
# Where a container finds them. RabbitMQ reads this file by itself.
container_settings=/etc/rabbitmq/conf.d/90-own.conf

# contain PORT ARGUMENTS…: runs a container, and publishes its port as $port.
contain() {
  local inner=$1
  shift
  "$engine" run --detach --name "$container" --publish "127.0.0.1:$port:$inner" ${container_options[@]+"${container_options[@]}"} "$@"
}

python_version=$(cat "$(dirname "${BASH_SOURCE[0]}")/../../.python-version")

# One of the clients in tests/brokers/clients is compiled, so it needs the headers.
has_python() {
  python3 -c "import sys; sys.exit(sys.version_info < (${python_version/./, }))" 2>/dev/null || return
  python3 -c 'import ensurepip, os, sysconfig; os.stat(sysconfig.get_path("include") + "/Python.h")' 2>/dev/null
}
