#!/usr/bin/env bash
# Unpacks the workspace of a release into an empty directory: scripts/releases/source.sh COMMIT DIRECTORY
#
# Its versions get the commit as build metadata. So it can share a target directory, and the built dependencies, with this
# workspace; otherwise cargo would take the crates of one for those of the other. Programs in target/debug still collide.
set -euo pipefail
commit=${1:?name the commit of a release} directory=${2:?name a directory}
root=$(dirname "${BASH_SOURCE[0]}")/../..

git -C "$root" cat-file -e "$commit^{commit}" || {
  echo "commit $commit isn't in this clone; run \`git fetch --unshallow\`" >&2
  exit 1
}
mkdir -p "$directory"
git -C "$root" archive "$commit" | tar -x -C "$directory"
sed -i.old "s/^version = \"\(.*\)\"/version = \"\1+$commit\"/" "$directory/Cargo.toml"
cp "$root/rust-toolchain.toml" "$directory"
