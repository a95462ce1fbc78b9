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

# change_items JSON FILTER. Not with `map_values`, which takes minutes in jq 1.6.
change_items() {
  jq --compact-output 'def is_hidden: tostring | contains("doc(hidden)");'" .index |= with_entries(.value |= ($2))" "$1" >"$work/part"
  mv "$work/part" "$1"
}

# cargo-semver-checks takes a trait for sealed if a hidden module also exports it, and then accepts new required methods.
for json in "$work"/{released,current}/*.json; do
  change_items "$json" 'if .inner.module and (.attrs | is_hidden) then .inner.module.items = [] else . end'
done
# A release may hide a path, as long as that keeps working. So hidden re-exports are compared like the others.
for json in "$work"/current/*.json; do
  change_items "$json" 'if .inner.use then .attrs |= map(select(is_hidden | not)) else . end'
done
# cargo-semver-checks doesn't follow a re-export into another crate, and would miss a type that has moved to the core. Such a type
# is left out for as long as its crate exports it. api.sh compares its fields and methods.
for json in "$work"/released/*.json; do
  from_core=$(jq --compact-output '[.index[] | select(.visibility == "public") | .inner.use // empty
    | select(.source | startswith("outbox_core::")) | .name]' "$work/current/${json##*/}")
  jq --compact-output --argjson moved "$from_core" \
    '.index |= with_entries(select(.value | (.inner.struct or .inner.enum) and IN(.name; $moved[]) | not))' "$json" >"$work/part"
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
