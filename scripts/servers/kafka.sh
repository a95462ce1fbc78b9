# shellcheck shell=bash

# Apache Kafka has no package in Debian. kafka.xml lists the server's jars.
. "$here/servers/java.sh"
kafka_jars=$java_cache/kafka-$kafka_version

kafka_title() { echo 'Apache Kafka'; }
kafka_usual_port() { echo 9092; }
kafka_image() { echo "${OUTBOX_TEST_KAFKA_IMAGE:-apache/kafka:$kafka_version}"; }
kafka_conda() { echo java "$java_version"; }
kafka_needs() { echo "Java $java_version with Maven"; }
kafka_is_installed() { has_java && { [ -d "$kafka_jars" ] || command -v mvn >/dev/null; }; }
kafka_url() { echo "127.0.0.1:$port"; }
# A request for the versions of the API.
kafka_is_ready() { replies '\x00\x00\x00\x0e\x00\x12\x00\x00\x00\x00\x00\x01\x00\x04test'; }

# kafka_properties ADDRESS DIRECTORY PORT CONTROLLER_PORT
kafka_properties() {
  cat <<PROPERTIES
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:$4
listeners=CLIENTS://$1:$3,CONTROLLER://127.0.0.1:$4
advertised.listeners=CLIENTS://127.0.0.1:$3
controller.listener.names=CONTROLLER
inter.broker.listener.name=CLIENTS
listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs=$2
auto.create.topics.enable=false
group.initial.rebalance.delay.ms=0
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
$(own_settings "$1")
PROPERTIES
}

prepare_kafka() { download_jars kafka "$kafka_jars"; }

# OWN_SCRAM adds a login: SCRAM-SHA-512=[name=…,password=…].
serve_kafka() {
  local clients=$port
  free_port
  kafka_properties 127.0.0.1 "$directory/data" "$clients" "$port" >"$directory/properties"
  chmod 644 "$directory/properties"
  run_java "$kafka_jars" kafka.tools.StorageTool format --ignore-formatted -t outbox-tests -c "$directory/properties" \
    ${OWN_SCRAM:+--add-scram "$OWN_SCRAM"} &&
    run_java "$kafka_jars" kafka.Kafka "$directory/properties"
}

contain_kafka() { # IMAGE
  local properties
  properties=$(kafka_properties 0.0.0.0 /tmp/data "$port" 9093)
  # shellcheck disable=SC2016 # the shell in the container expands them
  PROPERTIES=$properties contain "$port" -e PROPERTIES -e OWN_SCRAM -e KAFKA_HEAP_OPTS=-Xmx256m "$1" sh -c '
    echo "$PROPERTIES" >/tmp/properties && cd /opt/kafka/bin &&
      ./kafka-storage.sh format -t outbox-tests -c /tmp/properties ${OWN_SCRAM:+--add-scram "$OWN_SCRAM"} &&
      exec ./kafka-server-start.sh /tmp/properties'
}
