#!/usr/bin/env bash
# The releases that the tests compare the current build with. tests/releases/list names them.
#
#   scripts/release.sh add COMMIT   add a release: freeze its programs, its interfaces and data that it writes
#   scripts/release.sh build        build tests/releases/service with each release; the tests do that too
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

mkdir -p "${CARGO_TARGET_DIR:-target}"
CARGO_TARGET_DIR=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR

manifest() { # RELEASE CORE_PACKAGE
  cat <<EOF
[package]
name = "service-$1"
edition = "2024"

[workspace]

[dependencies]
outbox-core = { package = "$2", path = "../source/outbox-core", features = ["seal", "testing"] }
outbox-seaorm = { path = "../source/outbox-seaorm", features = ["mysql", "postgres", "sqlite"] }
schemars = "1"
sea-orm = { version = "2", default-features = false, features = ["runtime-tokio-rustls"] }
sea-orm-migration = { version = "2", default-features = false }
serde = "1"
tokio = { version = "1", features = ["full", "test-util"] }

EOF
  # With the same profiles and versions, many dependencies are built only once.
  sed -n '/^\[profile/,$p' Cargo.toml
}

build_one() { # RELEASE
  local home=$CARGO_TARGET_DIR/services/$1 core
  if [ ! -e "$home/source/Cargo.toml" ]; then
    if ! git cat-file -e "$1^{commit}"; then
      echo "release $1 isn't in this clone; the tests need the history, so run 'git fetch --unshallow'" >&2
      exit 1
    fi
    rm -rf "$home"
    mkdir -p "$home/unpacking" "$home/project/src"
    git archive "$1" | tar -x -C "$home/unpacking"
    cp Cargo.lock "$home/project"
    mv "$home/unpacking" "$home/source"
  fi
  core=$(sed -n '1,3s/^name = "\(.*\)"/\1/p' "$home/source/outbox-core/Cargo.toml")
  manifest "$1" "$core" >"$home/project/Cargo.toml"
  cp -p tests/releases/service/*.rs "$home/project/src"
  [ ! -e "tests/releases/$1/api.rs" ] || cp -p "tests/releases/$1/api.rs" "$home/project/src"
  cargo build --manifest-path "$home/project/Cargo.toml"
  # Relays tell programs apart by the name of the file.
  ln -f "$CARGO_TARGET_DIR/debug/service-$1" "$home/service"
}

build() {
  local release
  while read -r release; do build_one "$release" </dev/null; done <tests/releases/list
}

add() { # COMMIT
  local release
  release=$(git rev-parse --short=7 --verify "$1^{commit}")
  grep -qx "$release" tests/releases/list || echo "$release" >>tests/releases/list
  scripts/releases/programs.sh "$release"
  OUTBOX_RELEASE_DATA=$release scripts/test.sh --test it -- upgrade::takeover::the_committed_data
  echo "Added $release. Commit tests/releases."
}

case ${1:-}/$# in
  build/1 | add/2) "$@" ;;
  *)
    sed -n 's/^#   //p' scripts/release.sh >&2
    exit 2
    ;;
esac
