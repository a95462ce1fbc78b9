#!/usr/bin/env bash
# Compares the speed of this build with that of a release. Both run benches/src/bin/rates.rs in turns.
#
#   benches/release.sh COMMIT URL [ROUNDS] [WORK:EVENTS…]
#
# URL names a database for this purpose: each run drops the tables `orders` and `outbox`. Prints the medians of both builds,
# and the median of the ratios of each round, with the lowest and the highest.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
usage='usage: benches/release.sh COMMIT URL [ROUNDS] [WORK:EVENTS…]'
release=${1:?$usage} url=${2:?$usage} rounds=${3:-9} works=("${@:4}")
[ ${#works[@]} != 0 ] || works=(save:4000 append:4000 unordered:40000 ordered:40000 tx:3000 latency:200)

mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)

build() { # NAME SOURCE FEATURES
  local project=$target/rates/$1
  mkdir -p "$project/src"
  cp -p benches/src/bin/rates.rs "$project/src/main.rs"
  cp Cargo.lock "$project"
  cat >"$project/Cargo.toml" <<TOML
[package]
name = "rates-$1"
edition = "2024"

[workspace]

[features]
deliveries = []

[dependencies]
outbox-seaorm = { path = "$2/outbox-seaorm", features = ["mysql", "postgres", "sqlite"] }
schemars = "1"
sea-orm = { version = "2", default-features = false, features = ["runtime-tokio"] }
serde = "1"
tokio = { version = "1", features = ["full"] }
TOML
  cargo build --release --quiet --manifest-path "$project/Cargo.toml" --target-dir "$target" --features "$3"
}

source=$target/rates/source-$release
[ -d "$source" ] || scripts/releases/source.sh "$release" "$source"
build "$release" "$source" ''
build current "$PWD" deliveries

spread() { # the median, lowest and highest of the numbers on standard input
  sort -g | awk '{ n[NR] = $1 } END { printf "%s (%s to %s)", n[int((NR + 1) / 2)], n[1], n[NR] }'
}

measure() { "$target/release/rates-$1" "$url" "${work%:*}" "${work#*:}"; }

echo "| work | $release | this build | ratio |"
for work in "${works[@]}"; do
  results=
  for ((round = 0; round < rounds; round++)); do
    # Neither always runs first.
    if ((round % 2)); then
      new=$(measure current) old=$(measure "$release")
    else
      old=$(measure "$release") new=$(measure current)
    fi
    results+="$old $new"$'\n'
  done
  column() { awk "NF { print $1 }" <<<"$results" | spread; }
  echo "| ${work%:*} | $(column "\$1") | $(column "\$2") | $(column "sprintf(\"%.2f\", \$2 / \$1)") |"
done
