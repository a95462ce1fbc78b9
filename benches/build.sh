#!/usr/bin/env bash
# Builds one program of the benchmarks with a release of this library, or with this checkout, and prints its path.
#
#   benches/build.sh COMMIT|current NAME MAIN_FILE
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
usage='usage: benches/build.sh COMMIT|current NAME MAIN_FILE'
release=${1:?$usage} name=${2:?$usage}-$1 main=$PWD/${3:?$usage}

mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
project=$target/rates/$name source=$PWD
if [ "$release" != current ]; then
  source=$target/rates/source-$release
  [ -d "$source" ] || scripts/releases/source.sh "$release" "$source"
fi

mkdir -p "$project"
cp Cargo.lock "$project"
cat >"$project/Cargo.toml" <<TOML
[package]
name = "$name"
edition = "2024"

[[bin]]
name = "$name"
path = "$main"

[workspace]

[dependencies]
outbox-seaorm = { path = "$source/outbox-seaorm", features = ["mysql", "postgres", "sqlite"] }
axum = { version = "0.8", default-features = false, features = ["http1", "tokio"] }
schemars = "1"
sea-orm = { version = "2", default-features = false, features = ["runtime-tokio"] }
serde = "1"
tokio = { version = "1", features = ["full"] }
tracing-subscriber = { version = "0.3", default-features = false, features = ["fmt"] }
TOML
cargo build --release --quiet --manifest-path "$project/Cargo.toml" --target-dir "$target"
echo "$target/release/$name"
