# shellcheck shell=bash
# Installs programs from conda-forge, which needs no root.

conda_client() { command -v micromamba || command -v mamba || command -v conda; }

# conda_install DIRECTORY PACKAGE…: does nothing if it has succeeded before. Fails if there is no client for conda-forge.
conda_install() {
  local home=$1 conda output
  shift
  [ ! -e "$home/installed" ] || return 0
  conda=$(conda_client) || return 1
  echo "installing $* from conda-forge into $home" >&2
  rm -rf "$home"
  # With --quiet, micromamba doesn't say why it fails.
  if ! output=$(umask 022 && "$conda" create --yes --prefix "$home" --override-channels --channel conda-forge "$@" 2>&1 </dev/null); then
    tail -n 8 <<<"$output" | sed 's/^/    /' >&2
    return 1
  fi
  touch "$home/installed"
}

# use_conda NAME VERSION: installs a server or a tool, and exports what makes the scripts and the tests use it.
use_conda() {
  local home=${XDG_CACHE_HOME:-$HOME/.cache} packages=("$1=$2") clients=() variable='' program
  # For root, servers run as another user, who can't enter root's home.
  if [ "$(id -u)" = 0 ]; then home=/var/cache; fi
  home+=/outbox-tests/$1-$2
  case $1 in
    postgres) packages=("postgresql=$2") clients=(pg_dump pg_restore psql) variable=OUTBOX_TEST_POSTGRES_HOME ;;
    mysql) packages=("mysql-server=$2" "mysql-client=$2") clients=(mysql mysqldump) variable=OUTBOX_TEST_MYSQL_HOME ;;
    mongodb) variable=OUTBOX_TEST_MONGODB_HOME ;;
    rabbitmq) packages=("rabbitmq-server=$2") variable=OUTBOX_TEST_RABBITMQ_HOME ;;
    nats) packages=("nats-server=$2") variable=OUTBOX_TEST_NATS_HOME ;;
    java) packages=("openjdk=$2" maven) clients=(java mvn) ;;
    python) clients=(python3) ;;
    sqlite) clients=(sqlite3) ;;
    *) clients=("$1") ;;
  esac
  conda_install "$home" "${packages[@]}" || return 1
  # Only these go on the PATH: the other programs would replace tools of the build.
  mkdir -p "$home/clients"
  for program in ${clients[@]+"${clients[@]}"}; do ln -sf "../bin/$program" "$home/clients/"; done
  export PATH=$home/clients:$PATH
  if [ -n "$variable" ]; then export "$variable=$home"; fi
  if [ "$1" = java ]; then export JAVA_HOME=$home/lib/jvm; fi
}
