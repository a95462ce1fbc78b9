#!/usr/bin/env bash
# Prints how the tests have changed since the last release, or since a commit: scripts/releases/changed_tests.sh [COMMIT]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
last=${1:-$(tail -n 1 tests/upgrades/releases/list)}

tests=(tests outbox-conformance)
# Their unit tests are among other code. A pattern with a wildcard has to match the whole path of a file.
sources=('outbox-*/src/*' 'brokers/*/src/*' 'examples/*.rs')

# Unlike this command, `git diff` accepts a pattern that matches nothing.
git ls-files --error-unmatch -- "${tests[@]}" "${sources[@]}" >/dev/null

git diff -M --diff-filter=MRD "$last" -- "${tests[@]}" ':!tests/upgrades/releases'
git diff -M --diff-filter=MRD -G assert "$last" -- "${sources[@]}" ':!outbox-conformance'
