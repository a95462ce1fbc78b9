#!/usr/bin/env bash
# Checks that `cargo test` reuses the quickstart's SeaORM, and that in `.ci/run` the whole suite reuses the crates of `cargo test`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. scripts/programs.sh
export LC_ALL=C

tree() { cargo tree --locked --color never --prefix none --format '{p} {f}' "$@" | sed 's/ (\*)$//'; }

# A line for each crate and set of features. A crate can have one set in programs, and another in macros and build scripts.
crates() {
  {
    tree --edges normal,dev,no-proc-macro "$@" | sed 's/$/ (in programs)/'
    tree "$@"
  } | sort -u
}

# compare EARLIER_COMMAND ITS_CRATES LATER_COMMAND ITS_CRATES
compare() {
  local differing name version rest
  differing=$(comm -23 <(echo "${2:?cargo has listed no crates}") <(echo "$4"))
  if [ -z "$differing" ]; then
    echo "$3 reuses the crates of $1"
    return
  fi
  while read -r name version rest; do
    echo "$1: $name $version $rest"
    grep "^$name $version " <<<"$4" | sed "s|^|$3: |"
  done <<<"$differing" >&2
  echo 'These crates would be built twice. Enable the missing features in tests/support/features/Cargo.toml.' >&2
  return 1
}

export RUSTFLAGS=''
of_seaorm=$(tree --package sea-orm-migration --edges no-dev | sed 's/^\([^ ]* [^ ]* \).*/^\1/')
compare 'the quickstart' "$(crates --package outbox-examples | grep "$of_seaorm")" 'cargo test' "$(crates)"
RUSTFLAGS='--cfg whole_suite'
compare 'cargo test' "$(crates)" scripts/test.sh "$(crates --workspace --exclude outbox-benches)"
