#!/usr/bin/env bash
# Runs the application in tests/projects/tls_providers against servers with TLS. `scripts/checks.sh providers` calls it in a copy of the
# repository. Needs openssl, NATS and RabbitMQ, which scripts/test.sh installs, or Docker.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# The versions of the workspace, as far as it has these packages.
cp Cargo.lock tests/projects/tls_providers/
cargo build --quiet --manifest-path tests/projects/tls_providers/Cargo.toml

. scripts/servers/tools.sh
servers=() # as "PID SERVER PORT NAME"
cleanup() {
  local entry pid server port name
  for entry in ${servers[@]+"${servers[@]}"}; do
    read -r pid server port name <<<"$entry"
    if kill "$pid"; then wait "$pid" || :; fi
    scripts/servers/own.sh "$server" "$port" "$temporary/$name" remove || :
  done
  rm -rf "$temporary"
}
make_temporary
trap cleanup EXIT

start() { # SERVER NAME: sets `url`
  free_port
  mkfifo "$temporary/$2.url"
  scripts/servers/own.sh "$1" "$port" "$temporary/$2" >"$temporary/$2.url" &
  servers+=("$! $1 $port $2")
  read -r url <"$temporary/$2.url"
}

start nats plain
export PLAIN_NATS_URL=$url

OWN_SETTINGS='tls { cert_file: "{tls}/certificate.pem", key_file: "{tls}/key.pem", timeout: 30 }' start nats nats
export NATS_URL=$url

free_port
tls_port=$port
OWN_PORT=$tls_port OWN_SETTINGS="listeners.ssl.1 = {host}:$tls_port
ssl_options.cacertfile = {tls}/authority.pem
ssl_options.certfile = {tls}/certificate.pem
ssl_options.keyfile = {tls}/key.pem
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true" start rabbitmq rabbitmq
url=${url%:*}
export RABBITMQ_URL=amqps:${url#amqp:}:$tls_port RABBITMQ_TLS=$temporary/rabbitmq/tls
has_tls() { answers 127.0.0.1 "$tls_port"; }
ready $! has_tls

SSL_CERT_FILE=$temporary/nats/tls/authority.pem NO_PROXY=127.0.0.1 "${CARGO_TARGET_DIR:?}/debug/outbox-provider-check"
