#!/usr/bin/env bash
# The checks before a release, which take too long for `.ci/run` or need the network. Each installs its tools.
#
#   scripts/checks.sh full [CHECK…]           all of these, or the named ones, with a table of their times and results
#   scripts/checks.sh readme                  the README's two commands, without the features that `.ci/run` adds to dependencies
#   scripts/checks.sh repeats                 the tests that `.ci/run` runs on one database, on the others; and further runs of the conformance suite
#   scripts/checks.sh seeds                   further seeds of the simulation, in memory and on each database, and of backfills
#   scripts/checks.sh handlers                2,000 random handlers with `Tx` on each database
#   scripts/checks.sh saves                   2,000 random programs of saves and 1,000 random tables for bulk writes on each database, and each form of save cancelled at each wait
#   scripts/checks.sh models                  600 random histories of each SQL store, and 3,000 random pairs of schemas
#   scripts/checks.sh interleavings           every interleaving of ordered claims, in the larger models
#   scripts/checks.sh interruptions           the conversion of table format 1, interrupted at each point on each database
#   scripts/checks.sh debezium                Debezium publishes the outbox with the manual's configuration
#   scripts/checks.sh mysql [ARGUMENT…]       the tests of the area `databases` on MySQL 8.4 and 9; arguments go to nextest
#   scripts/checks.sh postgres [ARGUMENT…]    those on PostgreSQL 13 and 18, the oldest and the newest supported version
#   scripts/checks.sh mongodb [ARGUMENT…]     the tests of the area `mongodb` on MongoDB 8
#   scripts/checks.sh rabbitmq [ARGUMENT…]    the tests of `outbox-rabbitmq`, and the conformance suites of `outbox-amqp`, on RabbitMQ 4
#   scripts/checks.sh manual [ARGUMENT…]      the guides and examples of the last release compile after their upgrade steps
#   scripts/checks.sh apalis                  the example with the job engine apalis
#   scripts/checks.sh generated               entities that sea-orm-cli generates again keep their events, or don't compile
#   scripts/checks.sh features [DIRECTORY…]   every feature of the published crates compiles alone
#   scripts/checks.sh licences                the licences and sources of dependencies
#   scripts/checks.sh advisories              their known vulnerabilities
#   scripts/checks.sh msrv                    the published crates compile with the minimum Rust version
#   scripts/checks.sh oldest                  a project with the oldest allowed dependencies can use the crates
#   scripts/checks.sh newest                  the published crates compile with the newest allowed dependencies
#   scripts/checks.sh outside                 the README's program runs from packages, a path and a git URL, on each database
#   scripts/checks.sh providers               TLS works in an application that links both ring and aws-lc
#   scripts/checks.sh drivers                 the manual's code for Diesel, tokio-postgres and SeaORM 1.1 stores events; needs libpq
#   scripts/checks.sh parallel                16 tests as the manual teaches them pass on 16 threads with `#[sqlx::test]`
#   scripts/checks.sh packages [ARGUMENT…]    each published crate builds from its package; arguments go to `cargo package`
#   scripts/checks.sh docsrs                  the API documentation as docs.rs builds it, with the nightly toolchain
#   scripts/checks.sh spelling                of all texts
#   scripts/checks.sh links                   links to other sites. The tests check all other links
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/programs.sh

checks=(readme repeats seeds handlers saves models interleavings interruptions debezium mysql postgres mongodb rabbitmq manual apalis generated features licences advisories msrv oldest newest outside providers drivers parallel packages docsrs spelling links)

# For builds with other features or versions than the tests. Nothing in them runs, or runs for long, so C libraries aren't
# optimised. That flag would make cargo build the dependencies of the tests again, if both had the same directory.
build_apart() {
  export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}/checks CFLAGS='-O0 -g0' CARGO_INCREMENTAL=0
}

# enter_copy NAME: for a check that changes files.
enter_copy() {
  rm -rf "${CARGO_TARGET_DIR:?}/$1"
  mkdir -p "$CARGO_TARGET_DIR/$1"
  git ls-files -z | tar --null --files-from - -cf - | tar -xf - -C "$CARGO_TARGET_DIR/$1"
  cd "$CARGO_TARGET_DIR/$1"
}

# Sets `published` to the arguments that make cargo select the published crates.
select_published() {
  local manifest
  published=(--workspace)
  for manifest in $(git ls-files '*Cargo.toml' ':!benches/peers' ':!tests/projects' | xargs grep -l '^publish = false'); do
    published+=(--exclude "$(sed -n 's/^name = "\(.*\)"/\1/p' "$manifest" | head -n 1)")
  done
}

full() {
  local check
  [ $# != 0 ] || set -- "${checks[@]}"
  begin_steps
  for check in "$@"; do step "$check" scripts/checks.sh "$check"; done
  end_steps
}

readme() {
  cargo run --locked --example quickstart -p outbox-examples
  cargo test --locked
}

repeats() {
  scripts/test.sh repeats
}

seeds() {
  scripts/simulate.sh 20900 100
  scripts/simulate.sh 500 0 twice
  export OUTBOX_TEST_SIMULATION_SEEDS=1..10 OUTBOX_TEST_BACKFILL_SEEDS=1..4
  scripts/test.sh databases simulation:: a_mirror_equals random_keys
  scripts/test.sh mongodb simulation::
}

handlers() {
  OUTBOX_TEST_TX_SEEDS=2000 scripts/test.sh databases random_handlers
}

saves() {
  OUTBOX_TEST_SAVE_SEEDS=2000 scripts/test.sh databases random_saves
  OUTBOX_TEST_ALL_SAVE_FORMS=1 scripts/test.sh databases plain_transactions::
  OUTBOX_TEST_BULK_SEEDS=1000 scripts/test.sh databases random_bulk_writes
}

models() {
  PROPTEST_CASES=600 scripts/test.sh databases store::model::
  PROPTEST_CASES=3000 scripts/test.sh databases contracts::differential::
}

interleavings() {
  OUTBOX_EXPLORE=1 scripts/test.sh databases order::protocol::
}

interruptions() {
  scripts/test.sh upgrade interrupted::
}

debezium() {
  scripts/test.sh brokers -E 'test(/^debezium::/)'
}

# The tests that use a server include some whose names don't show it, so these two exclude the other stores.
mysql() {
  local version code=0
  for version in 8.4 9; do
    timed "MySQL $version" scripts/servers/with.sh mysql "$version" \
      scripts/test.sh databases -E 'not test(/::(postgres|sqlite|memory)$/)' "$@" || code=$?
  done
  return "$code"
}

postgres() {
  local version filter code=0
  for version in 13 18; do
    filter='not test(/::(mysql|sqlite|memory)$/)'
    # It has no client_connection_check_interval; docs/exactly-once.md states that limit.
    if [ "$version" = 13 ]; then filter+=' & not test(a_statement_ends_although_its_pooler_has_no_free_session)'; fi
    timed "PostgreSQL $version" scripts/servers/with.sh postgres "$version" \
      scripts/test.sh databases -E "$filter" "$@" || code=$?
  done
  return "$code"
}

mongodb() {
  # libfaketime, which sets a router's clock ahead, deadlocks with the allocator of MongoDB 8 at the start.
  OUTBOX_TEST_ROUTER_SKEW='' scripts/servers/with.sh mongodb 8 scripts/test.sh mongodb "$@"
}

rabbitmq() {
  OUTBOX_TEST_AMQP=rabbitmq scripts/servers/with.sh rabbitmq 4 scripts/test.sh brokers \
    -E 'test(rabbitmq) | test(a_cloud_event_without_data) | test(/^conformance::.*::amqp$/)' "$@"
}

manual() {
  scripts/releases/manual.sh "$@"
}

apalis() {
  local selection=(--locked --features apalis)
  build_apart
  cargo test "${selection[@]}" --package job-queue
  cargo clippy "${selection[@]}" --package job-queue --all-targets -- -D warnings
}

generated() {
  build_apart
  need sea-orm-cli
  enter_copy generated
  local entities=examples/blog/entity/src/generated
  local generate=(sea-orm-cli generate entity -u sqlite://blog.sqlite -o "$entities" --entity-format dense --tables post)
  # The server creates its tables, and then prints its address.
  cargo build --quiet --locked --package blog-api
  read -r _ < <(exec "$CARGO_TARGET_DIR/debug/blog-api")
  kill $!
  cp -r "$entities" committed
  "${generate[@]}" --impl-active-model-behavior=false
  diff -r committed "$entities"
  "${generate[@]}"
  if cargo build --quiet --locked --package blog-api 2>errors; then
    echo "The blog compiles although sea-orm-cli has written its own ActiveModelBehavior." >&2
    return 1
  fi
  grep 'conflicting implementations of trait .*ActiveModelBehavior' errors
}

features() {
  local directory feature
  build_apart
  [ $# != 0 ] || set -- outbox-*/ brokers/*/
  for directory in "$@"; do
    # Its one feature only chooses a driver, and each check would build Loco again.
    [ "$directory" != outbox-loco/ ] || continue
    # Without its default feature, the application chooses those of the driver.
    if [ "$directory" = outbox-mongodb/ ]; then
      cargo check --quiet --locked --manifest-path "$directory/Cargo.toml" --no-default-features --features mongodb/default
      continue
    fi
    for feature in '' $(awk '/^\[/ { in_features = /^\[features\]/ } in_features && / = / { print $1 }' "$directory/Cargo.toml"); do
      [ "$feature" != default ] || continue # Its features are checked anyway.
      printf '%s: %s\n' "${directory%/}" "${feature:-no feature}"
      cargo check --quiet --locked --manifest-path "$directory/Cargo.toml" --no-default-features --features "$feature"
    done
  done
}

packages() {
  build_apart
  select_published
  # The packages get each other from a temporary registry, and cargo assumes that a version in a registry never changes.
  cargo clean --quiet --workspace
  cargo package --locked "${published[@]}" "$@"
}

docsrs() {
  build_apart
  cargo +nightly --version 2>/dev/null || rustup toolchain install nightly --profile minimal
  RUSTDOCFLAGS='--cfg docsrs -D warnings' \
    cargo +nightly doc --locked --no-deps --all-features -p outbox-seaorm -p outbox-seaorm-core -p outbox-mongodb
}

msrv() {
  local version
  version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  build_apart
  select_published
  if rustup toolchain install "$version" --profile minimal --no-self-update; then
    cargo "+$version" check --locked --all-features "${published[@]}"
  else
    from_conda rust "$version"
    export PATH=$tools/rust-$version/bin:$PATH
    rustc --version
    cargo check --locked --all-features "${published[@]}"
  fi
}

licences() {
  need cargo-deny
  cargo deny check bans licenses sources
}

advisories() {
  need cargo-deny
  cargo deny check advisories
}

oldest() {
  build_apart
  scripts/oldest.sh
}

# In a copy, because it changes the lock file.
newest() {
  build_apart
  select_published
  enter_copy newest
  CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS=allow cargo update
  cargo check --all-features "${published[@]}"
}

outside() {
  build_apart
  scripts/install.sh
}

providers() {
  build_apart
  enter_copy providers
  scripts/providers.sh
}

drivers() {
  build_apart
  enter_copy drivers
  awk '/^```/ { file = /^```rust,ignore/ ? "tests/projects/drivers/src/page_" ++count ".rs" : ""; next } file { print >file }' docs/sqlx.md
  cp Cargo.lock tests/projects/drivers/
  cargo build --quiet --manifest-path tests/projects/drivers/Cargo.toml
  env -u OUTBOX_TEST_POSTGRES_URL OUTBOX_TEST_SERVERS=postgres \
    scripts/servers.sh run -- "$CARGO_TARGET_DIR/debug/outbox-driver-check"
}

parallel() {
  build_apart
  enter_copy parallel
  awk '/^```/ { is_test = /^```rust,ignore/; next } is_test' docs/testing.md >tests/projects/sqlx_test/src/page.rs
  cp Cargo.lock tests/projects/sqlx_test/
  # shellcheck disable=SC2016 # The inner shell gets the URL from servers.sh.
  OUTBOX_TEST_SERVERS=postgres scripts/servers.sh run -- \
    bash -c 'DATABASE_URL=$OUTBOX_TEST_POSTGRES_URL cargo test --manifest-path tests/projects/sqlx_test/Cargo.toml -- --test-threads 16'
}

spelling() {
  need typos
  typos
}

links() {
  need lychee
  # docs.rs has only released crates.
  git ls-files -z '*.md' | xargs -0 lychee --no-progress --scheme https --scheme http --exclude-loopback \
    --exclude '^https://docs\.rs/outbox-'
}

if [[ $# != 0 && $1 != *' '* && " full ${checks[*]} " = *" $1 "* ]]; then
  "$@"
else
  [ $# = 0 ] || printf 'checks: there is no check "%s"\n' "$1" >&2
  sed -n 's/^#   //p' scripts/checks.sh >&2
  exit 2
fi
