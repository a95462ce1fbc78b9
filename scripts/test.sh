#!/usr/bin/env bash
# Runs the tests. It builds what they need, and installs and starts their servers; scripts/servers.sh describes how.
# `cargo test` runs the main tests that need none.
#
#   scripts/test.sh             all tests
#   scripts/test.sh rest        for CI: all tests that `cargo test` doesn't run, except the repeats, MySQL 8.4, Debezium and two sweeps
#   scripts/test.sh repeats     tests that `rest` runs on one database, on the others; and further runs of the conformance suite
#   scripts/test.sh quick       for daily work: unit tests, 100 seeds, and the fast tests on SQLite and PostgreSQL
#   scripts/test.sh databases   saves, relays, stores and commands on all databases, with kills and failovers
#   scripts/test.sh mysql       saves, backfills, costs, connection limits and the conformance suite on MySQL 8.4; other areas use MariaDB
#   scripts/test.sh brokers     Kafka, NATS, RabbitMQ, AMQP 1.0, AWS, Debezium and webhooks
#   scripts/test.sh service-bus the scenarios for Azure Service Bus, on OUTBOX_TEST_SERVICE_BUS or on a stand-in
#   scripts/test.sh mongodb     the store on MongoDB
#   scripts/test.sh browser     the console
#   scripts/test.sh recipes     the results of the manual's recipes, on two replicas
#   scripts/test.sh macros      what the compiler says about mistakes; builds all libraries
#   scripts/test.sh upgrade     the data of each release, and the relay of the last one alongside the current one
#
# Further arguments go to `cargo nextest run`: `scripts/test.sh quick claim` runs the tests with "claim" in their names.
#
# If a server is missing, a run of all tests leaves out the areas that need it, lists them, and fails.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/programs.sh

# What `servers.sh run` calls while the servers start, and then with them.
stage=${OUTBOX_TEST_STAGE:-} arguments=("$@")
unset OUTBOX_TEST_STAGE

if [[ ${1:-} =~ ^(-h|--help)$ ]]; then exec sed -n 's/^#   //p' scripts/test.sh; fi

area=all
if [[ ${1:--} != -* ]]; then area=$1 && shift; fi
follows_cargo_test=false
if [ "$area/$#" = rest/0 ]; then area=all follows_cargo_test=true; fi
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-1}

# These modules test logic above the store, whose statements the conformance suite checks on each database. So `rest` runs them
# only on SQLite. None of their tests may be declared for servers alone.
on_sqlite='consume::(consumer|local|shared_tables)|event|handler::(steps::without_ask|sets)|testing|workers'
on_sqlite+='|operate::(archive|observe|one_customer|repairs|doctor::(delivery|handlers))'
on_sqlite+='|operate::cli::(actions|catch_up_repeats|deliveries|handlers|history|inspect|replay|skip_hints|uncertain)'
on_sqlite+='|relay::(deploy|idle|independent|rates|tenants)'
# `rest` runs these modules on each database. In the other modules, a test that can run on PostgreSQL runs only there.
on_each='costs|save|simulation|store'
# Each runs the whole conformance suite once more.
suite_again='each_role_may_do_its_work::mysql|no_statement_scans_a_table_with_outdated_statistics::mysql'
suite_again+='|no_executed_plan_scans_a_table_with_other_statistics|the_conformance_suite_and_the_saves_pass_through_two_routers'

# `rest` also leaves these to `scripts/checks.sh debezium` and `interruptions`. The conversion is still interrupted on SQLite.
long='test(/^debezium::/) | binary(upgrade) & test(/^interrupted::(mysql_continues|a_conversion_.*::(postgres|mysql)$)/)'

# All areas give the dependencies the features of the whole workspace, so that each is built once.
packages=(--workspace --exclude outbox-benches) targets=() only=() with=() profile=default
case $area in
  all) servers='' targets=(--tests) ;;
  quick)
    servers=postgres profile=quick targets=(--lib --test it --test system --test log)
    # The last two have no library, so nothing of them is built. They only add the features.
    packages=(--package=outbox-{seaorm-core,seaorm,derive,contracts,web,cli,simulation,tests,system-tests,broker-tests,mongodb-tests})
    ;;
  databases) servers='postgres pgbouncer mysql' targets=(--test it --test system --test log) ;;
  repeats) servers='postgres pgbouncer mysql mongodb' targets=(--test it --test system --test catalogue --test mongodb) ;;
  mysql)
    servers=mysql profile=mysql targets=(--test it --test system) with=(scripts/servers/with.sh mysql 8.4)
    ;;
  brokers) servers='postgres mysql nats rabbitmq kafka artemis elasticmq moto' targets=(--test brokers) ;;
  # They share the queues of a namespace, so they run one after the other.
  service-bus) servers=none targets=(--test brokers) only=(--test-threads=1 service_bus::scenarios) ;;
  mongodb) servers=mongodb targets=(--test mongodb) ;;
  browser) servers='postgres mysql mongodb chromium' targets=(--test browser) ;;
  recipes) servers='postgres mysql chromium' targets=(--test catalogue) ;;
  macros) servers=none targets=(--test ui) ;;
  upgrade) servers='postgres mysql' targets=(--test upgrade) ;;
  rest)
    echo 'test: the area "rest" takes no further arguments' >&2
    exit 2
    ;;
  *)
    printf 'test: there is no area "%s"; to choose tests by name, put an area or -- before it\n' "$area" >&2
    sed -n 's/^#   //p' scripts/test.sh >&2
    exit 2
    ;;
esac

left_out=() # what doesn't run, and why
unwanted='none()' ignored=all

# leave_out WHAT REASON FILTER
leave_out() {
  left_out+=("$1: $2") unwanted+=" | $3"
}

# The client of Kafka is built from source, with TLS.
can_build_kafka() { command -v make && command -v c++ && pkg-config --exists openssl; } >/dev/null 2>&1

# The first stage can still install them.
if [[ -n $stage && $area != quick ]] && ! can_build_kafka; then
  remedy='install make, a C++ compiler, pkg-config and the headers of OpenSSL'
  if [[ $area =~ brokers|service-bus ]]; then
    echo "test: the client of Kafka can't be built; $remedy" >&2
    exit 1
  fi
  packages+=(--exclude=outbox-{seaorm-kafka,broker-tests})
  if [ "$area" = all ]; then leave_out 'brokers' "$remedy" 'none()'; fi
fi
selection=(--locked "${packages[@]}" ${targets[@]+"${targets[@]}"})

leave_out_what_lacks_a_server() {
  local server
  for server in ${OUTBOX_TEST_MISSING:-}; do
    case $server in
      postgres | mysql)
        ignored=default
        leave_out 'brokers, browser, and all tests that cargo test ignores' "no $server" 'binary(/^(brokers|browser)$/)'
        ;;
      pgbouncer) leave_out 'the tests behind a pooler' "no $server" 'test(/pooler/)' ;;
      mongodb) leave_out mongodb "no $server" 'binary(mongodb) | binary(browser) & test(/on_mongodb/)' ;;
      chromium) leave_out browser "no $server" 'binary(browser) | package(axum-service) & test(outage::) | package(catalogue) & test(/^page::/)' ;;
      *) leave_out brokers "no $server" 'binary(/^brokers$/)' ;;
    esac
  done
}

build() {
  timed Build cargo nextest run --no-run "${selection[@]}"
  if [[ $area =~ all|brokers ]]; then cargo build --profile test --locked "${packages[@]}" --example two_services; fi
  # Apart from the tests, which would otherwise differ from the build of `cargo test`. The example adds their features.
  if [[ $area =~ all|mongodb ]]; then
    cargo build --profile test --locked "${packages[@]}" --features outbox-cli/mongodb --bin outbox --example quickstart
  fi
}

# nextest PROFILE IGNORED_TESTS [ARGUMENT…]
nextest() { cargo nextest run --profile "$1" --run-ignored "$2" "${selection[@]}" "${@:3}"; }

test_docs() {
  local tested=()
  # The default members that have such examples.
  if $follows_cargo_test; then tested=(--exclude=outbox-{seaorm-core,contracts}); fi
  cargo test --doc --no-fail-fast --quiet --locked "${packages[@]}" ${tested[@]+"${tested[@]}"}
}

# Prints the names of the tests for SQLite or MySQL that have no variant for PostgreSQL, as a regular expression.
without_postgres() {
  cargo nextest list --run-ignored all --color never "${selection[@]}" |
    awk '{ name = $NF } sub(/::postgres$/, "", name) { on_postgres[name] } sub(/::(mysql|sqlite)$/, "", name) { elsewhere[name] }
      END { for (name in elsewhere) if (!(name in on_postgres)) { printf "%s%s", separator, name; separator = "|" } }'
}

# Prints the filter of the tests that `rest` leaves to the area `repeats`.
repeats() {
  local kept others
  kept=$(without_postgres) || return
  # `cargo test` runs `it` on SQLite.
  others='binary(/^(it|system|catalogue)$/) & test(/::mysql$/) | binary(/^(system|catalogue)$/) & test(/::sqlite$/)'
  echo "test(/^($on_sqlite)::.*::(postgres|mysql)\$/) | test(/::($suite_again)/) | (($others) - test(/^($on_sqlite|$on_each|$kept)::/))"
}

# No filter of nextest selects ignored tests, so it takes two runs.
run_rest() {
  local code=0 default_members repeats
  repeats=$(repeats) || return
  local unwanted="$unwanted | $repeats | $long"
  default_members="$(cargo tree --locked --depth 0 --prefix none | awk 'NF { printf "package(=%s) | ", $1 }')none()"
  if [ "$ignored" = all ]; then
    timed 'Ignored by cargo test' nextest ignored only -E "($default_members) - ($unwanted)" || code=$?
  fi
  timed 'Other packages' nextest default "$ignored" -E "not ($default_members | $unwanted)" || code=$?
  return "$code"
}

# Prints the time of each module, from the reports that are newer than the file $1.
print_module_times() {
  local report reports=()
  for report in target/nextest/*/junit.xml; do
    if [ "$report" -nt "$1" ]; then reports+=("$report"); fi
  done
  if [ ${#reports[@]} != 0 ]; then scripts/module_times.py "${reports[@]}"; fi
}

run() {
  local code=0 started
  started=$(mktemp)
  export OUTBOX_TEST_PACKAGES=${packages[*]}
  leave_out_what_lacks_a_server
  if [[ $area =~ all|upgrade ]] && ! timed 'Build of the last release' scripts/release.sh build; then
    leave_out upgrade "the previous release wasn't built, which needs a full clone" 'binary(upgrade)'
  fi
  # nextest doesn't run them.
  if [ "$area/$#" = all/0 ]; then beside timed 'Examples in the docs' test_docs; fi
  if $follows_cargo_test; then
    run_rest || code=$?
  else
    if [ "$area" = repeats ]; then only=(-E "$(repeats)"); fi
    if [ ${#left_out[@]} != 0 ] && ! has_filter "$@"; then only+=(-E "not ($unwanted)"); fi
    timed 'Test run' nextest "$profile" "$ignored" ${only[@]+"${only[@]}"} "$@" || code=$?
  fi
  join_beside || code=$?
  if [ "$area/$#/$ignored/$follows_cargo_test" = all/0/all/false ]; then
    timed 'Tests on MySQL' env -u OUTBOX_TIMES scripts/test.sh mysql || code=$?
  fi
  if [ "$area/$#" = all/0 ]; then print_module_times "$started" || code=$?; fi
  rm "$started"
  if [ ${#left_out[@]} != 0 ]; then
    printf "test: didn't run %s\n" "${left_out[@]}" >&2
    return 1
  fi
  return "$code"
}

# nextest runs what any of its filters selects, so ours would widen the caller's.
has_filter() { [[ " $*" =~ \ (-E|--filterset|--filter-expr) ]]; }

# Thousands of databases are created and dropped, which is much cheaper in memory. Java loads libraries from there.
memory_suits() {
  [ -w /dev/shm ] && [ "$(df -Pk /dev/shm | awk 'NR == 2 { print $4 }')" -gt 4000000 ] && ! grep -q ' /dev/shm .*noexec' /proc/mounts
}

case $stage in
  build) build ;;
  run) run "$@" ;;
  *)
    need cargo-nextest
    if [ -z "${TMPDIR:-}" ] && memory_suits; then export TMPDIR=/dev/shm; fi
    if [ "$servers" = none ]; then OUTBOX_TEST_MISSING='' OUTBOX_TEST_STAGE=run exec scripts/test.sh "${arguments[@]}"; fi
    verb=run
    if [ "$area" = all ] && ! has_filter "$@"; then verb=try; fi
    OUTBOX_TEST_SERVERS=$servers exec ${with[@]+"${with[@]}"} scripts/servers.sh "$verb" env OUTBOX_TEST_STAGE=build scripts/test.sh "$area" \
      -- env OUTBOX_TEST_STAGE=run scripts/test.sh ${arguments[@]+"${arguments[@]}"}
    ;;
esac
