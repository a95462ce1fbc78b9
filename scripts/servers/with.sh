#!/usr/bin/env bash
# Runs a command whose tests use a given version of a server, and the clients of that version.
#
#   scripts/servers/with.sh postgres|mysql|mongodb|rabbitmq VERSION COMMAND…
#
# The server comes from conda-forge. If that fails, it is the official image, with the clients on the PATH.
set -euo pipefail

usage() {
  sed -n 's/^#   /usage: /p' "${BASH_SOURCE[0]}" >&2
  exit 2
}

[ $# -ge 3 ] || usage
name=$1 version=$2
shift 2
[[ $name =~ ^(postgres|mysql|mongodb|rabbitmq)$ ]] || usage
prefix=OUTBOX_TEST_$(tr '[:lower:]' '[:upper:]' <<<"$name")

# Each of these would select another server. A running PgBouncer is in front of another PostgreSQL.
unset "${prefix}_URL" "${prefix}_IMAGE" "${prefix}_HOME"
if [ "$name" = postgres ]; then unset OUTBOX_TEST_PGBOUNCER_URL; fi

here=$(dirname "${BASH_SOURCE[0]}")
# shellcheck source=scripts/servers/conda.sh
. "$here/conda.sh"
# shellcheck source=scripts/servers/tools.sh
. "$here/tools.sh"
engine=
if ! use_conda "$name" "$version"; then
  if ! find_engine; then
    echo "servers: no $name $version for the tests: install micromamba, or Docker" >&2
    exit 1
  fi
  export "${prefix}_IMAGE=${name/mongodb/mongo}:$version"
fi
exec "$@"
