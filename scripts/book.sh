#!/usr/bin/env bash
# Makes a searchable site of the pages in docs/SUMMARY.md. Needs mdBook: `cargo install --locked mdbook`.
#
#   scripts/book.sh build          write it to target/site
#   scripts/book.sh serve --open   show it in the browser
#
# mdBook takes pages only from one directory. So this copies them to target/book, and adapts their links.
# While `serve` runs, `scripts/book.sh copy` updates the site after a change.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

copy() (
  rm -rf target/book
  mkdir -p target/book
  tar -cf - ./*.md benches/RESULTS.md brokers/*/README.md brokers/*/examples docs examples \
    outbox-loco/README.md outbox-mongodb/README.md outbox-mongodb/examples tests/simulation/README.md | tar -xf - -C target/book
  cd target/book
  # An example becomes a page with its text.
  find . -name '*.rs' | while read -r file; do
    { printf '# %s\n\n```rust\n' "${file#./}" && cat "$file" && printf '```\n'; } >"$file.md"
    rm "$file"
  done
  find . -name README.md | while read -r file; do mv "$file" "${file%README.md}index.md"; done
  # The page with the text of all pages stands for the summary, which has no page.
  find . -name '*.md' -exec perl -pi -e '
    s{(\]\([^):]*\.rs)\)}{$1.md)}g; s{(\]\([^):]*)README\.md}{$1index.md}g; s{(\]\([^):]*)SUMMARY\.md}{$1print.md}g' {} +
  # docs/ becomes the root, together with the pages of the repository's root.
  perl -pi -e 's{\]\(\.\./}{](}g' docs/*.md
  perl -pi -e 's{\]\(\.\./\.\./}{](../}g' docs/*/*.md
  find . -name '*.md' ! -path './docs/*' -exec perl -pi -e 's{\]\(((\.\./)*)docs/}{]($1}g' {} +
  cp -R docs/. .
  rm -r docs
)

case ${1:-} in
  copy) copy ;;
  build | serve)
    copy
    mdbook "$@"
    ;;
  *)
    sed -n 's/^#   //p' "${BASH_SOURCE[0]}" >&2
    exit 2
    ;;
esac
