# shellcheck shell=bash
# shellcheck disable=SC2154 # servers.sh sets the variables
# An emulator of Amazon SQS. elasticmq.xml lists its jars.

. "$here/servers/java.sh"
elasticmq_version=1.7.1
elasticmq_jars=$java_cache/elasticmq-$elasticmq_version

elasticmq_title() { echo ElasticMQ; }
elasticmq_usual_port() { echo 9324; }
elasticmq_image() { echo "${OUTBOX_TEST_ELASTICMQ_IMAGE:-softwaremill/elasticmq:$elasticmq_version}"; }
elasticmq_conda() { echo java "$java_version"; }
elasticmq_needs() { echo "Java $java_version with Maven"; }
elasticmq_is_installed() { has_java && { [ -d "$elasticmq_jars" ] || command -v mvn >/dev/null; }; }
elasticmq_url() { echo "http://127.0.0.1:$port"; }
elasticmq_is_ready() { replies 'GET /health HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n'; }

prepare_elasticmq() { download_jars elasticmq "$elasticmq_jars" "-Delasticmq.version=$elasticmq_version"; }
serve_elasticmq() {
  run_java "$elasticmq_jars" -Xmx512m -Drest-sqs.bind-hostname=127.0.0.1 "-Drest-sqs.bind-port=$port" \
    -Drest-sqs.sqs-limits=strict -Dnode-address.host=127.0.0.1 "-Dnode-address.port=$port" -Drest-stats.enabled=false \
    org.elasticmq.server.Main
}
contain_elasticmq() { # IMAGE
  contain 9324 "$1"
}
