#!/usr/bin/env bash
# Tests the installation as a user meets it. It packages the crates like `cargo publish`, follows "Install" in README.md in a
# new project, and runs README's program there on each database, over TLS where there is a server. It also runs the examples for
# sqlx and for recurring events, and follows the tutorial.
#
# Needs Python, openssl, PostgreSQL and MariaDB, which scripts/test.sh installs. Arguments go to `cargo package`, for example --allow-dirty.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target} CARGO_PROFILE_DEV_DEBUG=false

. scripts/servers/tools.sh
servers=() # as "PID NAME PORT"
cleanup() {
  local server pid name port
  for server in ${servers[@]+"${servers[@]}"}; do
    read -r pid name port <<<"$server"
    kill "$pid" && wait "$pid" || :
    scripts/servers/own.sh "$name" "$port" "$temporary/$name" remove || :
  done
  rm -rf "$temporary"
}
make_temporary
trap cleanup EXIT

start() { # SERVER: starts one with TLS, and sets `url`
  free_port
  mkfifo "$temporary/$1.url"
  TLS=1 scripts/servers/own.sh "$1" "$port" "$temporary/$1" >"$temporary/$1.url" &
  servers+=("$! $1 $port")
  read -r url <"$temporary/$1.url"
}

block() { # LANGUAGE [PAGE]: the first code block in that language, by default of README.md
  awk -v begin="^\`\`\`$1" '$0 ~ begin { found = 1; next } found && /^```/ { exit } found' "${2:-README.md}"
}

try() { # FEATURE URL [path|git]: installs from the packages, from a clone next to the project, or from the last commit
  local project=$temporary/shop source="s/path = \"[^\"]*\"/version = \"$version\"/"
  [ "${3:-}" != path ] || source=
  [ "${3:-}" != git ] || source="s|path = \"[^\"]*\"|git = \"file://$PWD\", rev = \"$(git rev-parse HEAD)\"|"
  printf '\n=== %s %s\n' "$1" "${3:-}"
  rm -rf "$project"
  cargo init --quiet --vcs none "$project"
  sed -i.old '/^\[dependencies\]/d' "$project/Cargo.toml"
  block toml | sed -e "s/\"sqlite\"/\"$1\"/" -e "$source" >>"$project/Cargo.toml"
  block rust | sed "s|sqlite::memory:|$2|" >"$project/src/main.rs"
  if [ -z "${3:-}" ]; then
    mkdir "$project/.cargo"
    cp "$temporary/packages.toml" "$project/.cargo/config.toml"
  fi
  (cd "$project" && cargo run --quiet 2>&1) | tee "$temporary/output"
  grep -qx 'mail: thank you for order 1: book' "$temporary/output"
  ! grep '^warning' "$temporary/output" || return 1
}

try_example() { # NAME PAGE SED_SCRIPT OUTPUT: runs an example with the edited dependencies of a page
  local project=$temporary/$1
  printf '\n=== %s\n' "$1"
  cargo init --quiet --vcs none "$project"
  sed -i.old '/^\[dependencies\]/d' "$project/Cargo.toml"
  block toml "$2" | sed "$3" >>"$project/Cargo.toml"
  cp "examples/$1.rs" "$project/src/main.rs"
  (cd "$project" && cargo run --quiet 2>&1) | tee "$temporary/output"
  grep -q "$4" "$temporary/output"
  ! grep '^warning' "$temporary/output" || return 1
}

version=$(sed -n '/^\[workspace.package\]/,/^$/s/^version = "\(.*\)"/\1/p' Cargo.toml)
cargo package --quiet --locked --no-verify --package=outbox-{derive,seaorm-core,seaorm} "$@"

# Stands in for crates.io.
echo '[patch.crates-io]' >"$temporary/packages.toml"
for name in outbox-derive outbox-seaorm-core outbox-seaorm; do
  tar -xzf "$CARGO_TARGET_DIR/package/$name-$version.crate" -C "$temporary"
  echo "$name = { path = \"$temporary/$name-$version\" }" >>"$temporary/packages.toml"
done

ln -s "$PWD" "$temporary/outbox"
try sqlite sqlite::memory: path
start postgres
(cd "$temporary/shop" && DATABASE_URL=$url TMPDIR=$temporary python3 ../outbox/scripts/tutorial.py)
try_example recurring README.md 's/"sqlite"/"cron", "sqlite"/' '^report 3: '
try_example plain_sqlx docs/sqlx.md 's/"postgres"/"sqlite"/' '^mail: thank you for order 1$'
try sqlite sqlite::memory: git
try sqlite sqlite::memory:
try postgres "$url?sslmode=require"
start mysql
try mysql "$url?ssl-mode=REQUIRED"
