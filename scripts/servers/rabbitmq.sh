# shellcheck shell=bash

rabbitmq_title() { echo RabbitMQ; }
rabbitmq_usual_port() { echo 5672; }
rabbitmq_image() { echo "${OUTBOX_TEST_RABBITMQ_IMAGE:-rabbitmq:4}"; }
rabbitmq_packages() { echo rabbitmq-server; }
rabbitmq_conda() { echo rabbitmq 4; }
rabbitmq_is_installed() { rabbitmq_server >/dev/null; }
rabbitmq_url() { echo "amqp://outbox:$password@127.0.0.1:$port"; }
rabbitmq_is_ready() { replies 'AMQP\x00\x00\x09\x01'; }

# Debian's command on the PATH changes the user and the directory, so use the script behind it.
rabbitmq_server() {
  if [ -n "${OUTBOX_TEST_RABBITMQ_HOME:-}" ]; then
    tool "$OUTBOX_TEST_RABBITMQ_HOME/lib/rabbitmq/sbin/rabbitmq-server" || tool "$OUTBOX_TEST_RABBITMQ_HOME/sbin/rabbitmq-server"
  elif [ -x /usr/lib/rabbitmq/bin/rabbitmq-server ]; then
    echo /usr/lib/rabbitmq/bin/rabbitmq-server
  else
    tool rabbitmq-server
  fi
}

prepare_rabbitmq() { :; }

# Erlang's port mapper would stay behind as a daemon, so it runs here, on its own port. The nodes of a cluster share
# OWN_MAPPER_PORT, and each has its name in OWN_NODE.
serve_rabbitmq() {
  local mapper
  # The size is the default since RabbitMQ 4. Older versions accept more.
  printf '%s\n' "listeners.tcp.1 = 127.0.0.1:$port" 'default_user = outbox' "default_pass = $password" \
    'max_message_size = 16777216' "$(own_settings 127.0.0.1)" >"$directory/rabbitmq.conf"
  chmod 644 "$directory/rabbitmq.conf"
  free_port
  mapper=${OWN_MAPPER_PORT:-$port}
  free_port
  as+=("ERL_EPMD_PORT=$mapper" ERL_EPMD_ADDRESS=127.0.0.1)
  if [ -n "${OUTBOX_TEST_RABBITMQ_HOME:-}" ]; then as+=("PATH=$OUTBOX_TEST_RABBITMQ_HOME/bin:$PATH"); fi
  "${as[@]}" epmd &
  exec "${as[@]}" RABBITMQ_NODENAME="${OWN_NODE:-outbox}@localhost" RABBITMQ_DIST_PORT="$port" \
    RABBITMQ_CONFIG_FILE="$directory/rabbitmq.conf" RABBITMQ_LOGS=- \
    RABBITMQ_MNESIA_BASE="$directory/data" RABBITMQ_LOG_BASE="$directory/log" \
    RABBITMQ_ENABLED_PLUGINS_FILE="$directory/plugins" "$(rabbitmq_server)"
}

contain_rabbitmq() { # IMAGE
  RABBITMQ_DEFAULT_PASS=$password contain 5672 -e RABBITMQ_DEFAULT_USER=outbox -e RABBITMQ_DEFAULT_PASS "$1"
}
