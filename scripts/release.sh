#!/usr/bin/env bash
# The releases that the tests compare the current build with. tests/releases/list names them.
#
#   scripts/release.sh add COMMIT   add a release: freeze what is new in its programs and interfaces, and data that it writes
#   scripts/release.sh build        build tests/releases/service with the last release, or with each if OUTBOX_TEST_RELEASES=all
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

mkdir -p "${CARGO_TARGET_DIR:-target}"
CARGO_TARGET_DIR=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR
services=$CARGO_TARGET_DIR/services

manifest() { # RELEASE
  local source=$services/$1/source core features='' cron=''
  core=$(sed -n '1,3s/^name = "\(.*\)"/\1/p' "$source/outbox-core/Cargo.toml")
  [ ! -d "$source/outbox-seaorm/src/migration/sql/effects" ] || features='"deliveries"'
  ! grep -q '^cron = ' "$source/outbox-core/Cargo.toml" || features+=', "cron"' cron=', "cron"'
  [ ! -d "$source/outbox-core/src/start" ] || features+=', "workers"'
  cat <<EOF
[package]
name = "service-$1"
edition = "2024"

[features]
default = [$features]
cron = []
deliveries = []
workers = []

[[example]]
name = "service-$1"
path = "main.rs"

[dependencies]
outbox-core = { package = "$core", path = "../../../$1/source/outbox-core", features = ["seal", "testing"$cron] }
outbox-seaorm = { path = "../../../$1/source/outbox-seaorm", features = ["mysql", "postgres", "sqlite"] }
schemars.workspace = true
sea-orm.workspace = true
sea-orm-migration.workspace = true
serde.workspace = true
tokio.workspace = true
EOF
}

# Cargo shares a built dependency only if all its features are the same. So the services are members of a mirror of this
# workspace, and they are examples, which get the features of the tests.
mirror() {
  local entry
  rm -rf "$services/workspace"
  mkdir -p "$services/workspace"
  for entry in */; do
    [ "$entry" = target/ ] || ln -s "$PWD/${entry%/}" "$services/workspace"
  done
  sed 's|^members = \[|&"services/*", |' Cargo.toml >"$services/workspace/Cargo.toml"
  cp Cargo.lock "$services/workspace"
}

add_service() { # RELEASE
  local home=$services/$1 member=$services/workspace/services/$1
  if [ ! -e "$home/unpacked" ]; then
    rm -rf "$home"
    scripts/releases/source.sh "$1" "$home/source"
    touch "$home/unpacked"
  fi
  mkdir -p "$member"
  manifest "$1" >"$member/Cargo.toml"
  cp -p tests/releases/service/*.rs "$member"
  [ ! -e "tests/releases/$1/api.rs" ] || cp -p "tests/releases/$1/api.rs" "$member"
}

build() {
  local release releases
  releases=$(tail -n 1 tests/releases/list)
  if [ "${OUTBOX_TEST_RELEASES:-}" = all ]; then releases=$(cat tests/releases/list); fi
  mirror
  for release in $releases; do add_service "$release"; done
  cargo build --manifest-path "$services/workspace/Cargo.toml" --workspace --example 'service-*'
  # Relays tell programs apart by the name of the file.
  for release in $releases; do ln -f "$CARGO_TARGET_DIR/debug/examples/service-$release" "$services/$release/service"; done
}

add() { # COMMIT
  local release
  release=$(git rev-parse --short=7 --verify "$1^{commit}")
  if [ -e "tests/releases/$release/data" ]; then
    echo "$release is frozen already; nothing was changed. To begin again, delete tests/releases/$release" >&2
    exit 1
  fi
  # They exist if an earlier call has failed after this step.
  [ -e "tests/releases/$release/programs" ] || scripts/releases/programs.sh "$release"
  git show "$release:outbox-seaorm/src/migration/steps.rs" | sed -n 's/^    format: \([0-9]*\),$/\1/p' |
    tail -n 1 >"tests/releases/$release/format"
  grep -qx "$release" tests/releases/list || echo "$release" >>tests/releases/list
  OUTBOX_RELEASE_DATA=$release scripts/test.sh upgrade the_committed_data
  echo "Added $release. Commit tests/releases."
}

case ${1:-}/$# in
  build/1 | add/2) "$@" ;;
  *)
    sed -n 's/^#   //p' scripts/release.sh >&2
    exit 2
    ;;
esac
