#!/usr/bin/env bash
# Checks that each crate of `cargo test` has the same features in `scripts/test.sh`, so that cargo builds it only once.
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

few=$(crates)
all=$(crates --workspace --exclude outbox-benches)
differing=$(comm -23 <(echo "$few") <(echo "$all"))
if [ -z "$differing" ]; then
  echo 'cargo test and scripts/test.sh build their crates with the same features'
  exit
fi
while read -r name version rest; do
  echo "cargo test:      $name $version $rest"
  grep "^$name $version " <<<"$all" | sed 's/^/scripts\/test.sh: /'
done <<<"$differing" >&2
echo 'These crates would be built twice. Enable the missing features in tests/features/Cargo.toml.' >&2
exit 1
