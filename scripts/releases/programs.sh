#!/usr/bin/env bash
# Freezes what users of a release rely on, in tests/releases/COMMIT: scripts/releases/programs.sh COMMIT
#
#   programs/          its examples, and an import of each public name; tests/releases/programs.rs compiles and runs them
#   api.txt            its public signatures and features; api.sh checks them
#   surface.txt        its flags, JSON keys, metrics and routes
#   events.lock.json   the lock file that it writes for the sample events
#
# tests/system/compat/probe writes the last two, built with the crates of the release. reduce.sh then removes what earlier releases
# have. Needs jq, and no server.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
root=$PWD
commit=${1:?name the commit of a release}
release=$root/tests/releases/$commit
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

if [ -e "$release/programs" ]; then
  echo "the programs of $commit are frozen already; nothing was changed" >&2
  exit 1
fi
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
scripts/releases/source.sh "$commit" "$source"
# The package with the dependencies of the probe.
tests=$source/tests/system
[ -d "$tests" ] || tests=$source/tests
mkdir -p "$tests/examples" "$source/frozen/programs"
cp -R tests/system/compat/probe "$tests/examples/freeze"
scripts/releases/api.sh json "$source" "$source/api"
scripts/releases/api.sh list "$source" "$source/api" >"$source/frozen/api.txt"
{
  printf '//! Imports the public names that are new in this release.\n\n#![allow(deprecated, unused_imports)]\n\n'
  jq --raw-output --from-file scripts/releases/paths.jq "$source"/api/*.json
} >"$source/frozen/programs/paths.rs"
cd "$source"

shopt -s nullglob
cp -R examples/*.rs examples/*.json {brokers/*,outbox-*}/examples/* frozen/programs
for manifest in examples/*/Cargo.toml; do
  package=${manifest%/*}
  mkdir "frozen/programs/${package##*/}"
  cp "$package"/*.rs "$package"/src/*.{rs,html,js,css} "frozen/programs/${package##*/}"
done

# With --workspace, dependencies have the same features as in the tests, and aren't built again.
cargo build --workspace --example freeze
"$CARGO_TARGET_DIR/debug/examples/freeze" frozen
"$root/scripts/releases/reduce.sh" "$commit" frozen
mkdir -p "$release"
mv frozen/* "$release"
