# shellcheck shell=bash
# shellcheck disable=SC2154 # servers.sh sets the variables
# Apache Artemis, a broker of AMQP 1.0. It has no package in Debian; artemis.xml lists the server's jars.

. "$here/servers/java.sh"
artemis_version=2.58.0
artemis_jars=$java_cache/artemis-$artemis_version

artemis_title() { echo 'Apache Artemis'; }
artemis_usual_port() { echo 5672; }
artemis_image() { echo "${OUTBOX_TEST_ARTEMIS_IMAGE:-apache/artemis:$artemis_version}"; }
artemis_conda() { echo java "$java_version"; }
artemis_needs() { echo "Java $java_version with Maven"; }
artemis_is_installed() { has_java && { [ -d "$artemis_jars" ] || command -v mvn >/dev/null; }; }
artemis_url() { echo "amqp://outbox:$password@127.0.0.1:$port"; }
artemis_is_ready() { replies 'AMQP\x03\x01\x00\x00'; }

prepare_artemis() { download_jars artemis "$artemis_jars" "-Dartemis.version=$artemis_version"; }

# artemis_settings ADDRESS DIRECTORY
# It creates no queue by itself. The example of outbox-amqp needs `orders`, and the benchmark `bench`.
artemis_settings() {
  local right
  cat <<SETTINGS
<configuration xmlns="urn:activemq"><core xmlns="urn:activemq:core">
  <journal-type>NIO</journal-type>
  <journal-directory>$2/journal</journal-directory>
  <bindings-directory>$2/bindings</bindings-directory>
  <paging-directory>$2/paging</paging-directory>
  <large-messages-directory>$2/large</large-messages-directory>
  <jmx-management-enabled>false</jmx-management-enabled>
  <max-disk-usage>100</max-disk-usage>
  <acceptors><acceptor name="amqp">tcp://$1:$port?protocols=AMQP;securityDomain=activemq</acceptor></acceptors>
  <security-settings><security-setting match="#">
    $(for right in createAddress deleteAddress createNonDurableQueue deleteNonDurableQueue consume send manage; do
    echo "<permission type=\"$right\" roles=\"amq\"/>"
  done)
  </security-setting></security-settings>
  <address-settings><address-setting match="#">
    <auto-create-addresses>false</auto-create-addresses>
    <auto-create-queues>false</auto-create-queues>
  </address-setting></address-settings>
  <addresses>
    <address name="orders"><anycast><queue name="orders"/></anycast></address>
    <address name="bench"><anycast><queue name="bench"/></anycast></address>
  </addresses>
</core></configuration>
SETTINGS
}

serve_artemis() {
  local server=org.apache.activemq.artemis
  mkdir -p "$directory/etc"
  artemis_settings 127.0.0.1 "$directory" >"$directory/etc/broker.xml"
  echo "outbox=$password" >"$directory/users"
  echo amq=outbox >"$directory/roles"
  echo "activemq { $server.spi.core.security.jaas.PropertiesLoginModule required
    org.apache.activemq.jaas.properties.user=\"users\" org.apache.activemq.jaas.properties.role=\"roles\"; };" >"$directory/login"
  chmod -R a+rX "$directory"/{etc,users,roles,login}
  run_java "$artemis_jars" -Xmx512m "-Djava.security.auth.login.config=$directory/login" \
    -Dorg.slf4j.simpleLogger.defaultLogLevel=warn "$server.core.server.embedded.Main" "$directory"
}

# The image gives its user the role amq, and copies the files of etc-override over the settings of a new instance.
contain_artemis() { # IMAGE
  local settings
  settings=$(artemis_settings 0.0.0.0 data)
  # shellcheck disable=SC2016 # the shell in the container expands them
  SETTINGS=$settings ARTEMIS_PASSWORD=$password contain "$port" -e SETTINGS -e ARTEMIS_USER=outbox -e ARTEMIS_PASSWORD \
    --entrypoint sh "$1" -c 'mkdir -p etc-override && echo "$SETTINGS" >etc-override/broker.xml && exec /docker-run.sh run'
}
