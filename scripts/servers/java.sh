# shellcheck shell=bash
# Functions for servers in Java. Maven downloads their jars once, and they are kept for the next run.

# Debian 12 has only Java 17, so these servers name no packages, and a missing Java comes from conda-forge.
java_version=25
kafka_version=4.4.0
debezium_version=3.8.0
if [ "$(id -u)" = 0 ]; then java_cache=/var/cache/outbox-tests; else java_cache=${XDG_CACHE_HOME:-$HOME/.cache}/outbox-tests; fi

has_java() {
  local version
  version=$(java -version 2>&1 | sed -n 's/.*version "\([0-9]*\).*/\1/p')
  [ "${version:-0}" -ge "$java_version" ]
}

# download_jars NAME DIRECTORY [PROPERTY…]: the dependencies that NAME.xml lists.
download_jars() {
  [ ! -d "$2" ] || return 0
  say "downloading $("$1_title") into $2"
  mvn --batch-mode --quiet --strict-checksums --file "$here/servers/$1.xml" dependency:copy-dependencies \
    -Dkafka.version="$kafka_version" -Ddebezium.version="$debezium_version" -DincludeScope=runtime \
    -DoutputDirectory="$2.$$" "${@:3}" &&
    chmod -R a+rX "$2.$$" && mv "$2.$$" "$2"
}

run_java() { # JARS CLASS ARGUMENTS…
  local jars=$1
  shift
  # Each server lives for a short time, so its start counts most. Growing the memory would cost several full collections.
  "${as[@]}" java -Xms128m -Xmx256m -XX:MetaspaceSize=128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 \
    -Djava.io.tmpdir="$directory" -cp "$jars/*" "$@"
}
