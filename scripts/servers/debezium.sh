# shellcheck shell=bash
# Kafka Connect with one connector of Debezium. Only own.sh starts it, for tests/brokers/debezium.rs, which sets:
#
#   CONNECTOR               the properties of the connector
#   OUTBOX_TEST_KAFKA_URL   the Kafka that it publishes to

. "$here/servers/java.sh"
debezium_jars=$java_cache/debezium-$debezium_version-kafka-$kafka_version

debezium_title() { echo Debezium; }
debezium_image() { has_host_network && echo "${OUTBOX_TEST_DEBEZIUM_IMAGE:-quay.io/debezium/connect:$debezium_version.Final}"; }
debezium_needs() { echo "Java $java_version with Maven"; }
debezium_is_installed() { has_java && { [ -d "$debezium_jars" ] || command -v mvn >/dev/null; }; }
debezium_url() { echo "http://127.0.0.1:$port"; }
debezium_is_ready() { replies 'GET /connectors HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n'; }

# worker_properties DIRECTORY
worker_properties() {
  cat <<PROPERTIES
bootstrap.servers=$OUTBOX_TEST_KAFKA_URL
listeners=http://127.0.0.1:$port
key.converter=org.apache.kafka.connect.json.JsonConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
offset.storage.file.filename=$1/offsets
offset.flush.interval.ms=500
PROPERTIES
}

prepare_debezium() { download_jars debezium "$debezium_jars"; }

serve_debezium() {
  # Looks for plugins only where the jars list them, which is faster.
  { worker_properties "$directory" && echo plugin.discovery=service_load; } >"$directory/worker.properties"
  printf '%s\n' "$CONNECTOR" >"$directory/connector.properties"
  chmod 644 "$directory"/*.properties
  run_java "$debezium_jars" org.apache.kafka.connect.cli.ConnectStandalone "$directory"/{worker,connector}.properties
}

contain_debezium() { # IMAGE
  # In the network of this machine, where Kafka and PostgreSQL listen.
  # shellcheck disable=SC2016 # the shell in the container expands them
  WORKER=$(worker_properties /tmp) "$engine" run --detach --name "$container" --network host \
    -e WORKER -e CONNECTOR -e KAFKA_HEAP_OPTS=-Xmx256m "$1" sh -c '
      printf "%s\nplugin.path=/kafka/connect\n" "$WORKER" >/tmp/worker.properties &&
        printf "%s\n" "$CONNECTOR" >/tmp/connector.properties &&
        exec /kafka/bin/connect-standalone.sh /tmp/worker.properties /tmp/connector.properties'
}
