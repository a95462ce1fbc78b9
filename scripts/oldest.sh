#!/usr/bin/env bash
# Runs an example in a project that has the oldest versions that our manifest allows, and the optional features of
# SeaORM and serde_json that change their code. Needs the network.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target} CARGO_PROFILE_DEV_DEBUG=false
project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT

pin() { # NAME [FEATURES]
  local version
  version=$(sed -n "s/^$1 = [^\"]*\"~*\([0-9.]*\)\".*/\1/p" Cargo.toml)
  [[ $version == *.*.* ]] || version+=.0
  echo "$1 = { version = \"=$version\", default-features = false, features = [${2:-}] }"
}

# resolves DRIVER DEPENDENCY: whether cargo accepts a project with this driver alone and a further dependency.
resolves() {
  printf '[package]\nname = "driver"\nedition = "2024"\n[dependencies]\n%s\n%s\n' \
    "outbox-seaorm = { path = \"$PWD/outbox-seaorm\", features = [\"$1\"] }" "$2" >"$project/Cargo.toml"
  cargo generate-lockfile --quiet --manifest-path "$project/Cargo.toml"
}

mkdir "$project/src"
cp examples/versioning.rs "$project/src/main.rs"
cp rust-toolchain.toml "$project"
# SeaORM accepts an older sqlx than we do.
for driver in mysql postgres sqlite; do
  resolves "$driver" "$(pin sqlx)"
  if resolves "$driver" 'sqlx = { version = "=0.9.0", default-features = false }' 2>/dev/null; then
    echo "oldest: the feature $driver accepts sqlx 0.9.0; add \"dep:sqlx\" to it" >&2
    exit 1
  fi
done
rm "$project/Cargo.lock"
{
  printf '[package]\nname = "oldest"\nedition = "2024"\n[dependencies]\n'
  echo "outbox-seaorm = { path = \"$PWD/outbox-seaorm\", features = [\"sqlite\", \"testing\", \"tower\"] }"
  for name in outbox-contracts outbox-web; do echo "$name = { path = \"$PWD/$name\" }"; done
  pin sea-orm '"runtime-tokio", "entity-registry", "rbac", "seaography", "tracing-spans"'
  pin sea-orm | sed 's/^sea-orm/&-macros/' # Newer macros don't compile with an older SeaORM.
  pin serde_json '"arbitrary_precision", "preserve_order"'
  pin tokio '"full"'
  for name in axum chrono fastrand inventory proc-macro2 quote schemars sea-orm-migration serde sqlx syn thiserror tower tracing uuid; do
    pin "$name"
  done
} >"$project/Cargo.toml"
cd "$project"
cargo run --quiet
