#!/usr/bin/env bash
# Runs the program of the README, with its dependencies, in a project outside the checkout: once with the packaged crates, and
# once with the last commit from a git URL.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
checkout=$PWD

project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
mkdir "$project/src" "$project/crates"

block() { # LANGUAGE: the first such block of the README
  awk -v start='```'"$1" 'inside && /^```/ { exit } inside { print } index($0, start) == 1 { inside = 1 }' "$checkout/README.md"
}

run() { # SOURCE [MORE_OF_THE_MANIFEST]
  {
    printf '[package]\nname = "outside"\nedition = "2024"\n\n'
    block toml | sed "s|path = \"[^\"]*\"|$1|"
    printf '%s\n' "${2:-}"
  } >"$project/Cargo.toml"
  printf 'outbox-seaorm = { %s }\n' "$1"
  (cd "$project" && CARGO_PROFILE_DEV_DEBUG=false cargo run --quiet) | tee "$project/output"
  grep -qx 'mail: thank you for order 1: book' "$project/output"
}

block rust >"$project/src/main.rs"
version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)
patch='[patch.crates-io]'
packages=(outbox-derive outbox-seaorm-core outbox-seaorm)
cargo package --quiet --locked --no-verify --target-dir "$project/packaged" "${packages[@]/#/--package=}"
for name in "${packages[@]}"; do
  tar -xzf "$project/packaged/package/$name-$version.crate" -C "$project/crates"
  patch+=$'\n'"$name = { path = \"crates/$name-$version\" }"
done

run "version = \"$version\"" "$patch"
run "git = \"file://$checkout\", rev = \"$(git rev-parse HEAD)\""
