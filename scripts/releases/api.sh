#!/usr/bin/env bash
# The public API of the published crates. Needs jq, and absolute paths.
#
#   scripts/releases/api.sh json WORKSPACE DIRECTORY   write rustdoc's JSON for each library
#   scripts/releases/api.sh list WORKSPACE DIRECTORY   print what a release promises, from that JSON
#   scripts/releases/api.sh check                      fail if this checkout lacks a line of a release's api.txt
set -euo pipefail
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$root/target} LC_ALL=C

json() { # WORKSPACE DIRECTORY
  local directory name
  cd "$1"
  mkdir -p "$2"
  # JSON is an unstable option. Only rustdoc gets RUSTC_BOOTSTRAP, because cargo would build all dependencies again.
  cat >"$2/rustdoc" <<'SCRIPT'
#!/bin/sh
# Examples and tests promise nothing. Cargo also asks for the version, without a package.
! grep -qs '^publish = false' "${CARGO_MANIFEST_DIR:-/nowhere}/Cargo.toml" || exit 0
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --cap-lints allow \
  --document-private-items --document-hidden-items
SCRIPT
  chmod +x "$2/rustdoc"
  # With an example, dependencies have the features of the lints in .ci/run, and aren't checked again.
  # Cargo doesn't track JSON files, so a new flag makes it run rustdoc each time.
  RUSTDOC=$2/rustdoc RUSTDOCFLAGS="--cfg run_$$_$RANDOM" cargo doc --quiet --workspace --no-deps --lib --example quickstart
  for directory in outbox-*/ brokers/*/; do
    name=$(basename "$directory" | tr - _).json
    mv "$CARGO_TARGET_DIR/doc/$name" "$2/$name"
  done
}

list() { # WORKSPACE DIRECTORY [WITH_HIDDEN_ITEMS]
  {
    jq --raw-output --argjson hidden "${3:-false}" --from-file "$root/scripts/releases/signatures.jq" "$2"/*.json
    cargo metadata --no-deps --format-version 1 --manifest-path "$1/Cargo.toml" | jq --raw-output '
      .packages[] | select(.publish == null) | .name as $name | .features
      | "feature \($name)/\(keys[])", "default feature \($name)/\(.default[]?)"'
  } | sort -u
}

check() {
  local released lost code=0
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  json "$root" "$work"
  list "$root" "$work" true >"$work/current"
  for released in "$root"/tests/releases/*/api.txt; do
    lost=$(sed -f "$root/tests/releases/compatible.sed" "$released" | sort -u | comm -23 - "$work/current")
    if [ -z "$lost" ]; then
      echo "all $(wc -l <"$released") lines of ${released#"$root/"} still hold"
    else
      printf '%s\n' "these lines of ${released#"$root/"} no longer hold:" "$lost" \
        "Restore them. If programs of the release compile all the same, add a rule to tests/releases/compatible.sed." >&2
      code=1
    fi
  done
  return "$code"
}

case ${1:-}/$# in
  json/3 | list/3 | check/1) "$@" ;;
  *)
    sed -n 's/^#   //p' "${BASH_SOURCE[0]}" >&2
    exit 2
    ;;
esac
