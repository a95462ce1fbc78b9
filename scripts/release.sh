#!/usr/bin/env bash
# The releases whose data the tests open. tests/upgrades/releases/list names them.
#
#   scripts/release.sh add COMMIT                  add a release: freeze the data and the lock file that its own build writes
#   scripts/release.sh build [COMMIT PROGRAM…]     build programs of tests/upgrades/programs; by default `service` with the last release
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

mkdir -p "${CARGO_TARGET_DIR:-target}"
CARGO_TARGET_DIR=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR
services=$CARGO_TARGET_DIR/services

manifest() { # RELEASE PROGRAM
  local source=../../../$1/source main dependencies
  local sql="outbox-seaorm = { path = '$source/outbox-seaorm', features = ['cron', 'mysql', 'postgres', 'seal', 'sqlite', 'testing'] }"
  case $2 in
    service) main=main dependencies=("$sql" {sea-orm,sea-orm-migration,tokio}.workspace=true) ;;
    mongodb_service)
      main=mongodb dependencies=("outbox-mongodb = { path = '$source/outbox-mongodb', features = ['seal', 'testing'] }" tokio.workspace=true)
      ;;
    lock_file)
      main=lock_file dependencies=("$sql" "outbox-contracts.path = '$source/outbox-contracts'" {chrono,serde_json,uuid}.workspace=true)
      ;;
    outbox) main=$source/outbox-cli/src/main dependencies=("outbox-cli.path = '$source/outbox-cli'") ;;
    *)
      echo "there is no program $2; name service, mongodb_service, lock_file or outbox" >&2
      return 2
      ;;
  esac
  cat <<EOF
[package]
name = "$2-$1"
edition = "2024"

[[example]]
name = "$2-$1"
path = "$main.rs"

[dependencies]
EOF
  printf '%s\n' "${dependencies[@]}" {schemars,serde}.workspace=true
}

# Cargo shares a built dependency only if all its features are the same. So the programs are members of a mirror of this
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

build() { # [RELEASE PROGRAM…]
  [ $# != 0 ] || set -- "$(tail -n 1 tests/upgrades/releases/list)" service
  local release=$1 home=$services/$1 program member
  shift
  if [ ! -e "$home/unpacked" ]; then
    rm -rf "$home"
    scripts/releases/source.sh "$release" "$home/source"
    touch "$home/unpacked"
  fi
  mirror
  for program in "$@"; do
    member=$services/workspace/services/$program
    mkdir -p "$member"
    manifest "$release" "$program" >"$member/Cargo.toml"
    cp -p tests/upgrades/programs/*.rs "$member"
    # A release has its own version of a file if the two builds share no name for its job.
    [ ! -d "tests/upgrades/releases/$release/programs" ] || cp -p "tests/upgrades/releases/$release/programs"/*.rs "$member"
  done
  cargo build --manifest-path "$services/workspace/Cargo.toml" --workspace --example "*-$release"
  # Relays tell programs apart by the name of the file.
  for program in "$@"; do ln -f "$CARGO_TARGET_DIR/debug/examples/$program-$release" "$home/$program"; done
}

# Keeps the lock file of a release unless an earlier one has the same.
freeze_lock_file() { # RELEASE
  local written=$services/$1/events.lock.json earlier
  rm -f "$written"
  "$services/$1/lock_file" "$written"
  for earlier in tests/upgrades/releases/*/events.lock.json; do
    if cmp -s "$earlier" "$written"; then return; fi
  done
  cp "$written" "tests/upgrades/releases/$1"
}

add() { # COMMIT
  local release
  release=$(git rev-parse --verify "$1^{commit}" | cut -c 1-7)
  if [ -e "tests/upgrades/releases/$release/data" ]; then
    echo "$release is frozen already; nothing was changed. To begin again, delete tests/upgrades/releases/$release" >&2
    exit 1
  fi
  build "$release" service mongodb_service lock_file
  mkdir -p "tests/upgrades/releases/$release"
  freeze_lock_file "$release"
  git show "$release:outbox-seaorm/src/migration/steps.rs" | sed -n 's/^    format: \([0-9]*\),$/\1/p' |
    tail -n 1 >"tests/upgrades/releases/$release/format"
  grep -qx "$release" tests/upgrades/releases/list || echo "$release" >>tests/upgrades/releases/list
  export OUTBOX_RELEASE_DATA=$release
  scripts/test.sh upgrade the_committed_data
  scripts/test.sh mongodb the_committed_data
  # Its steps lead from the manual of the previous release.
  : >tests/upgrades/manual.patch
  echo "Added $release. Commit tests/upgrades."
}

case ${1:-}/$# in
  build/1 | build/[3-5] | add/2) "$@" ;;
  *)
    sed -n 's/^#   //p' scripts/release.sh >&2
    exit 2
    ;;
esac
