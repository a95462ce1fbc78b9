#!/usr/bin/env bash
# Lints the shell scripts and the Python code. Installs ruff, mypy and, as root on Debian, shellcheck.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

say() { printf 'lint: %s\n' "$*" >&2; }
. scripts/servers/tools.sh

if ! command -v shellcheck >/dev/null; then
  if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
    say 'shellcheck is missing; install it'
    exit 1
  fi
  install_packages shellcheck
fi
# The excluded files are older than this check.
git ls-files -z '*.sh' .ci/run ':!scripts/install.sh' ':!scripts/servers/'{chromium,pgbouncer,tools}.sh | xargs -0 shellcheck

python=${CARGO_TARGET_DIR:-target}/tools/python
python3 -m venv "$python"
"$python/bin/pip" install --quiet --disable-pip-version-check 'ruff==0.17.9' 'mypy==2.5.0'
"$python/bin/ruff" check --no-cache .
"$python/bin/mypy" --strict --cache-dir=/dev/null scripts/{module_times,tutorial}.py
