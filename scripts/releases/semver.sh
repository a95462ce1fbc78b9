#!/usr/bin/env bash
# Compares the API with the newest release in tests/releases/list. cargo-semver-checks knows more kinds of breaks than api.sh,
# and takes minutes to build.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

. scripts/programs.sh
need cargo-semver-checks

release=$(tail -n 1 tests/releases/list)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/releases/source.sh "$release" "$work/source"
scripts/releases/api.sh json "$work/source" "$work/released"
scripts/releases/api.sh json "$PWD" "$work/current"

# cargo-semver-checks takes a trait for sealed if a hidden module also exports it, and then accepts new required methods.
for json in "$work"/{released,current}/*.json; do
  jq --compact-output '.index |= map_values(
    if .inner.module and (.attrs | tostring | contains("doc(hidden)")) then .inner.module.items = [] else . end
  )' "$json" >"$work/part"
  mv "$work/part" "$json"
done

code=0
for path in "$work"/source/outbox-* "$work"/source/brokers/*; do
  directory=${path#"$work/source/"}
  json=$(basename "$directory" | tr - _).json
  echo "$directory, compared with $release"
  # `minor` allows additions and deprecations, and nothing else, whatever the versions are.
  cargo-semver-checks semver-checks --release-type minor \
    --baseline-rustdoc "$work/released/$json" --current-rustdoc "$work/current/$json" || code=1
done
exit "$code"
