# shellcheck shell=bash
# shellcheck disable=SC2154 # servers.sh sets the variables
# A member of a replica set, in the oldest version that is supported. Debian has no package, so it comes from conda-forge.
# That has no shell, so the tests initiate the set.
#
# For own.sh: OWN_SETTINGS has further arguments, in which {key} stands for a key file. With OWN_STANDALONE=1 the server has no
# replica set, and with OWN_SERVER=host:port it is the router of a sharded cluster with that config server. OWN_SET names the
# replica set, and OWN_CLOCK=+45 sets the clock of a router ahead by so many seconds.

# shellcheck source=scripts/servers/conda.sh
. "$(dirname "${BASH_SOURCE[0]}")/conda.sh"
mongodb_version=7.0.34
mongodb_cache=${XDG_CACHE_HOME:-$HOME/.cache}/outbox-tests/mongodb-$mongodb_version

mongodb_title() { echo MongoDB; }
mongodb_usual_port() { echo 27017; }
mongodb_image() { echo "${OUTBOX_TEST_MONGODB_IMAGE:-mongo:7}"; }
mongodb_needs() { echo 'MongoDB or micromamba'; }
mongodb_is_installed() { mongodb_tool mongod || { [ -z "${OUTBOX_TEST_MONGODB_HOME:-}" ] && conda_client; }; } >/dev/null
mongodb_url() { echo "mongodb://127.0.0.1:$port/?directConnection=true"; }
# An OP_MSG with the command `ping`. MongoDB 8.3 doesn't answer a request in HTTP.
mongodb_is_ready() {
  local header='\x33\0\0\0\x01\0\0\0\0\0\0\0\xdd\x07\0\0\0\0\0\0\0'
  replies "$header"'\x1e\0\0\0\x10ping\0\x01\0\0\0\x02\x24db\0\x06\0\0\0admin\0\0'
}

mongodb_tool() { # NAME
  if [ -n "${OUTBOX_TEST_MONGODB_HOME:-}" ]; then
    tool "$OUTBOX_TEST_MONGODB_HOME/bin/$1"
  else
    tool "$1" || { [ -e "$mongodb_cache/installed" ] && tool "$mongodb_cache/bin/$1"; }
  fi
}

install_mongodb() { mongodb_tool mongod >/dev/null || conda_install "$mongodb_cache" "mongodb=$mongodb_version"; }

# Puts mongodump and mongorestore on the path, for the test of the manual's backup.
use_mongodb_backup_tools() {
  local version=100.13.0
  local prefix=${mongodb_cache%/*}/mongo-tools-$version
  if command -v mongodump >/dev/null; then return 0; fi
  if ! conda_install "$prefix" "mongo-tools=$version"; then
    echo 'mongodump is missing; install the MongoDB Database Tools, or micromamba' >&2
    return 1
  fi
  PATH=$PATH:$prefix/bin
}

# Debian's library, or that of conda-forge.
faketime_library() {
  local prefix=${mongodb_cache%/*}/libfaketime
  compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' ||
    { conda_install "$prefix" libfaketime && find "$prefix/lib" -name libfaketimeMT.so.1; }
}

prepare_mongodb() {
  if [ -n "${OWN_CLOCK:-}" ] && ! faketime_library; then
    echo 'libfaketime is missing; install it, or micromamba' >&2
    return 1
  fi
  install_mongodb && mkdir -p "$directory/data" && (umask 077 && echo "$password" >"$directory/key")
}

mongodb_settings() {
  [ -n "${OWN_STANDALONE:-}" ] || echo --replSet "${OWN_SET:-outbox}"
  # Dropped collections keep their files for as long as old snapshots are kept.
  echo --wiredTigerCacheSizeGB 0.25 --oplogSize 100 --setParameter minSnapshotHistoryWindowInSeconds=5 \
    --setParameter diagnosticDataCollectionEnabled=false --quiet
  own_settings 127.0.0.1 | sed "s|{key}|${directory:-}/key|"
}

# As the caller, because its programs can be in the caller's cache.
serve_mongodb() {
  local address=(--bind_ip 127.0.0.1 --port "$port" --nounixsocket) clock=(env)
  # Each index is a file.
  ulimit -n "$(ulimit -Hn)" || :
  if [ -n "${OWN_CLOCK:-}" ]; then clock+=("LD_PRELOAD=$(faketime_library)" "FAKETIME=$OWN_CLOCK" DONT_FAKE_MONOTONIC=1); fi
  if [ -n "${OWN_SERVER:-}" ]; then exec "${clock[@]}" "$(mongodb_tool mongos)" "${address[@]}" --configdb "outbox/$OWN_SERVER"; fi
  # shellcheck disable=SC2046 # one word for each argument
  exec "$(mongodb_tool mongod)" "${address[@]}" --dbpath "$directory/data" $(mongodb_settings)
}

contain_mongodb() { # IMAGE
  # shellcheck disable=SC2046 # one word for each argument
  contain 27017 "$1" $(mongodb_settings)
}
