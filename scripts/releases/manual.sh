#!/usr/bin/env bash
# Checks that the guides and examples of the last release compile with the current crates, after the upgrade steps in
# tests/upgrades/manual.patch. Arguments go to `cargo check`.
#
# It leaves the patched manual in target/manual/release. To add a step, edit the files there, and run it again with
# OUTBOX_UPGRADE_STEPS=overwrite.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
. scripts/programs.sh

mkdir -p "${CARGO_TARGET_DIR:-target}/manual"
CARGO_TARGET_DIR=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
export CARGO_TARGET_DIR
release=$(tail -n 1 tests/upgrades/releases/list) patch=$PWD/tests/upgrades/manual.patch
manual=$CARGO_TARGET_DIR/manual/release workspace=$CARGO_TARGET_DIR/manual/workspace
# The patch and the edits of the manual, as they were after the last run.
applied_patch=$CARGO_TARGET_DIR/manual/patch applied_edits=$CARGO_TARGET_DIR/manual/edits

fail() {
  echo "manual: $*" >&2
  exit 1
}

edits() { git -C "$manual" diff-files --patch; }

save_edits() {
  if [ ! -d "$manual" ] || edits | cmp -s - "$applied_edits"; then return; fi
  [ "${OUTBOX_UPGRADE_STEPS:-}" = overwrite ] ||
    fail "$manual has edits that the patch lacks; save them with OUTBOX_UPGRADE_STEPS=overwrite, or delete that folder"
  cmp -s "$patch" "$applied_patch" ||
    fail "the patch has changed since it was applied; move $manual away, run this check, and repeat your edits"
  edits >"$patch"
}

unpack_manual() {
  local code=0
  rm -rf "$manual"
  scripts/releases/source.sh "$release" "$manual"
  git -C "$manual" init --quiet
  git -C "$manual" add README.md docs examples '*/README.md' '*/examples/*'
  [ ! -s "$patch" ] || git -C "$manual" apply "$patch" || code=$?
  cp "$patch" "$applied_patch"
  edits >"$applied_edits"
  [ "$code" = 0 ] || fail "$patch doesn't fit the manual of $release"
}

# A copy of the whole workspace gives the dependencies their usual features, so that none is checked again.
copy_workspace() {
  local file examples
  rm -rf "$workspace"
  mkdir "$workspace"
  git ls-files --cached --others --exclude-standard -- ':!examples' ':!docs/console' | while read -r file; do
    [ ! -e "$file" ] || echo "$file"
  done | tar --files-from - -cf - | tar -xf - -C "$workspace"
  # Only their manifests matter here.
  find "$workspace"/{tests,benches} -name '*.rs' | while read -r file; do echo 'fn main() {}' >"$file"; done
  examples=$(grep '^members' "$manual/Cargo.toml" | grep -o '"examples[^"]*", ' | tr -d '\n')
  # With another version, cargo doesn't take these crates for those of the real workspace.
  sed -e '/^default-members/d' -e '/^members/s|"examples[^"]*", ||g' -e "s|^members = \[|&$examples|" \
    -e 's/^unsafe_code = .*/warnings = "allow"/' -e 's/^version = "\(.*\)"/version = "\1+manual"/' Cargo.toml >"$workspace/Cargo.toml"
}

# Makes each block of Rust on a page an example of a package, in which each line has its number in the page. Unlike rustdoc,
# `cargo check` needs no compiled libraries.
add_page() { # PAGE PACKAGE
  mkdir -p "$workspace/$2/examples"
  awk -v start="$workspace/$2/examples/$(tr '/.' '__' <<<"$1")" '
    file && /^ *```/ {
      print above (block ~ /fn main\(/ ? block : "fn main() {" block "\n}") >file
      close(file)
      file = ""
    }
    file { block = block "\n" $0 }
    /^ *```rust/ && !/ignore/ { file = start "_" NR ".rs"; above = blank; block = "" }
    { blank = blank "\n" }
  ' "$1"
}

# Some tests of the examples use our own harness, which users don't have, and which may have moved since the release.
remove_test_harness() {
  local file
  grep -rl --include='*.rs' outbox_tests "$workspace/examples" | while read -r file; do : >"$file"; done
  grep -rlE 'path = "(\.\./)+tests[/"]' "$workspace/examples" | while read -r file; do
    sed -E -i.old -e '/^#\[path = "(\.\.\/)+tests\//{N;s/.*\n(.*);/\1 {}/;}' -e '/path = "(\.\.\/)+tests[\/"]/d' "$file"
  done
}

add_manual() {
  local page folder
  cd "$manual"
  for folder in examples {brokers/*,outbox-*}/examples; do
    [ ! -d "$folder" ] || cp -R "$folder" "$workspace/$(dirname "$folder")"
  done
  remove_test_harness
  # The code of the tutorial and of the recipes is part of the examples.
  for page in README.md docs/*.md outbox-seaorm/README.md; do
    [ "$page" = docs/tutorial.md ] || add_page "$page" tests/doc_examples
  done
  for page in {brokers/*,outbox-*}/README.md; do
    [ "$page" = outbox-seaorm/README.md ] || add_page "$page" "${page%/*}"
  done
}

save_edits
unpack_manual
copy_workspace
add_manual
cd "$workspace"
# The profile also makes cargo check the tests inside the examples and guides.
cargo check --quiet --keep-going --profile test --workspace --features outbox-cli/mongodb --bins --examples "$@" ||
  fail "the manual of $release doesn't compile. Restore the name, or add its upgrade step to $manual; see CONTRIBUTING.md"
echo "The manual of $release compiles."
