#!/usr/bin/env bash
# Prints a script that tests run in the browser: `npm.sh axe` or `npm.sh asyncapi`. Downloads it the first time.
set -euo pipefail

case $1 in
  axe)
    package=axe-core version=4.14.2 file=axe.min.js
    hash=4f9b0b180ddb9182920e95d5ae9cf1c4d55b71b9ceacf1d1cf42b06b13de7e34
    ;;
  asyncapi)
    package=@asyncapi/parser version=3.6.6 file=browser/index.js
    hash=acf47343dc1327bc344e630a1b700a1d612f328039c85156765e9c599ab93d14
    ;;
esac

cache=${XDG_CACHE_HOME:-$HOME/.cache}/outbox-tests
script=$cache/$1-$version.js
is_right() { [ -f "$1" ] && [ "$(openssl dgst -sha256 -r "$1" | cut -d ' ' -f 1)" = "$hash" ]; }

if ! is_right "$script"; then
  mkdir -p "$cache"
  trap 'rm -f "$script.$$"' EXIT
  registry=${npm_config_registry:-https://registry.npmjs.org}
  curl --fail --silent --show-error --location --retry 3 "${registry%/}/$package/-/${package##*/}-$version.tgz" |
    tar -xzOf - "package/$file" >"$script.$$"
  if ! is_right "$script.$$"; then
    echo "error: $file of $package $version doesn't have the SHA-256 hash $hash; check the registry" >&2
    exit 1
  fi
  mv "$script.$$" "$script"
fi
cat "$script"
