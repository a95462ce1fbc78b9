#!/usr/bin/env bash
# Fails if a published crate has lost a feature, or a part of its API, since the newest release in tests/releases/list.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}

# It has to read the JSON of the rustdoc in rust-toolchain.toml.
version=0.51.0
export PATH=$CARGO_TARGET_DIR/tools/bin:$PATH
if [ "$(cargo-semver-checks --version 2>/dev/null)" != "cargo-semver-checks $version" ]; then
  # Optimising it takes far longer than it saves.
  CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 \
    env -u CARGO_TARGET_DIR cargo install cargo-semver-checks --version "$version" --locked --root "$CARGO_TARGET_DIR/tools"
fi

features() { # MANIFEST
  awk '/^\[/ { in_features = /^\[features\]/ } in_features && /^[^# ]+ = / { print $1 }' "$1" | sort
}

release=$(tail -n 1 tests/releases/list)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/releases/source.sh "$release" "$work/source"
scripts/releases/api.sh "$work/source" "$work/released"
scripts/releases/api.sh "$PWD" "$work/current"

code=0
for path in "$work"/source/outbox-* "$work"/source/brokers/*; do
  directory=${path#"$work/source/"}
  json=$(basename "$directory" | tr - _).json
  echo "$directory, compared with $release"
  for feature in $(comm -23 <(features "$path/Cargo.toml") <(features "$directory/Cargo.toml")); do
    echo "$directory has lost its feature $feature" >&2
    code=1
  done
  # `minor` allows additions and deprecations, and nothing else, whatever the versions are.
  cargo-semver-checks semver-checks --release-type minor \
    --baseline-rustdoc "$work/released/$json" --current-rustdoc "$work/current/$json" || code=1
done
exit "$code"
