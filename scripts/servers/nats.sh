# shellcheck shell=bash

nats_title() { echo NATS; }
nats_usual_port() { echo 4222; }
nats_image() { echo "${OUTBOX_TEST_NATS_IMAGE:-nats:2}"; }
nats_packages() { echo nats-server; }
nats_conda() { echo nats 2; }
nats_is_installed() { nats_server >/dev/null; }
nats_url() { echo "nats://127.0.0.1:$port"; }
nats_is_ready() { replies ''; }

nats_server() { tool "${OUTBOX_TEST_NATS_HOME:+$OUTBOX_TEST_NATS_HOME/bin/}nats-server"; }

prepare_nats() { :; }
serve_nats() {
  { echo "port: $port" && own_settings 127.0.0.1; } >"$directory/nats.conf"
  chmod 644 "$directory/nats.conf"
  exec "${as[@]}" "$(nats_server)" --config "$directory/nats.conf" --addr 127.0.0.1 --jetstream --store_dir "$directory"
}
contain_nats() { # IMAGE
  contain 4222 "$1" --jetstream ${OWN_SETTINGS:+--config "$container_settings"}
}
