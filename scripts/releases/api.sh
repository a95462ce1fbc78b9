#!/usr/bin/env bash
# Writes rustdoc's JSON for each published library: scripts/releases/api.sh WORKSPACE DIRECTORY
# Needs jq, and absolute paths, also in CARGO_TARGET_DIR.
set -euo pipefail
cd "${1:?name a workspace}"
out=${2:?name a directory}
mkdir -p "$out"

# JSON is an unstable option. Only rustdoc gets RUSTC_BOOTSTRAP, because cargo would build all dependencies again.
cat >"$out/rustdoc" <<'SCRIPT'
#!/bin/sh
RUSTC_BOOTSTRAP=1 exec rustdoc "$@" -Z unstable-options --output-format json --cap-lints allow \
  --document-private-items --document-hidden-items
SCRIPT
chmod +x "$out/rustdoc"

# With an example, dependencies have the features of `cargo clippy --all-targets`, and aren't checked again.
# Cargo doesn't track JSON files, so a new flag makes it run rustdoc each time.
RUSTDOC=$out/rustdoc RUSTDOCFLAGS="--cfg run_$$_$RANDOM" cargo doc --quiet --workspace --no-deps --lib --example quickstart

# cargo-semver-checks takes a trait for sealed if a hidden module also exports it, and then accepts new required methods.
for directory in outbox-*/ brokers/*/; do
  json=$(basename "$directory" | tr - _).json
  jq --compact-output '.index |= map_values(
    if .inner.module and (.attrs | tostring | contains("doc(hidden)")) then .inner.module.items = [] else . end
  )' "$CARGO_TARGET_DIR/doc/$json" >"$out/$json"
  rm "$CARGO_TARGET_DIR/doc/$json"
done
