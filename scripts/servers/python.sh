#!/usr/bin/env bash
# Prints the path of a Python that has the clients in tests/brokers/clients/requirements.txt. Installs them the first time.
set -euo pipefail

requirements=$(dirname "${BASH_SOURCE[0]}")/../../tests/brokers/clients/requirements.txt
version=$({ python3 --version && cat "$requirements"; } | cksum | cut -d ' ' -f 1)
clients=${XDG_CACHE_HOME:-$HOME/.cache}/outbox-tests/python-$version

if [ ! -x "$clients/bin/python" ]; then
  # The link comes last, so that another run never finds half of them.
  python3 -m venv "$clients.$$"
  "$clients.$$/bin/python" -m pip install --quiet --disable-pip-version-check --requirement "$requirements"
  ln -sfn "$clients.$$" "$clients"
fi >&2
echo "$clients/bin/python"
