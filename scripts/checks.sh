#!/usr/bin/env bash
# Checks that need more than `.ci/run`: other tools, another toolchain, or the network. .github/workflows runs all of them.
#
#   scripts/checks.sh features [DIRECTORY…]   every feature of the published crates compiles alone
#   scripts/checks.sh packages [ARGUMENT…]    the published crates can be packaged; arguments go to `cargo package`
#   scripts/checks.sh docsrs                  the API documentation as docs.rs builds it, with the nightly toolchain
#   scripts/checks.sh msrv                    everything compiles with the minimum Rust version
#   scripts/checks.sh deny                    licences and known vulnerabilities of dependencies; needs cargo-deny
#   scripts/checks.sh semver                  the API of the newest release still exists; needs jq, installs cargo-semver-checks
#   scripts/checks.sh oldest                  a project with the oldest allowed dependencies can use the crates
#   scripts/checks.sh outside                 the README's program runs with the packaged crates, and from a git URL
#   scripts/checks.sh spelling                needs typos
#   scripts/checks.sh links                   links to other sites; needs lychee. The tests check all other links
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

features() {
  local directory feature
  [ $# != 0 ] || set -- outbox-*/ brokers/*/
  for directory in "$@"; do
    # Its one feature only chooses a driver, and each check would build Loco again.
    [ "$directory" != outbox-loco/ ] || continue
    for feature in '' $(awk '/^\[/ { in_features = /^\[features\]/ } in_features && / = / { print $1 }' "$directory/Cargo.toml"); do
      [ "$feature" != default ] || continue # Its features are checked anyway.
      printf '%s: %s\n' "${directory%/}" "${feature:-no feature}"
      cargo check --quiet --locked --manifest-path "$directory/Cargo.toml" --no-default-features --features "$feature"
    done
  done
}

packages() {
  local private=() manifest
  for manifest in $(git ls-files '*Cargo.toml' | xargs grep -l '^publish = false'); do
    private+=(--exclude "$(sed -n 's/^name = "\(.*\)"/\1/p' "$manifest" | head -n 1)")
  done
  cargo package --workspace --locked "${private[@]}" "$@"
}

docsrs() {
  rustup toolchain install nightly --profile minimal
  RUSTDOCFLAGS='--cfg docsrs -D warnings' \
    cargo +nightly doc --locked --no-deps --all-features -p outbox-seaorm -p outbox-seaorm-core
}

msrv() {
  local version
  version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  rustup toolchain install "$version" --profile minimal
  cargo "+$version" check --workspace --locked
}

deny() {
  cargo deny check
}

semver() {
  scripts/releases/semver.sh
}

oldest() {
  scripts/oldest.sh
}

outside() {
  scripts/outside.sh
}

spelling() {
  typos
}

links() {
  # docs.rs has only released crates.
  git ls-files -z '*.md' | xargs -0 lychee --no-progress --scheme https --scheme http --exclude-loopback \
    --exclude '^https://docs\.rs/outbox-'
}

case ${1:-} in
  features | packages | docsrs | msrv | deny | semver | oldest | outside | spelling | links) "$@" ;;
  *)
    sed -n 's/^#   //p' "${BASH_SOURCE[0]}" >&2
    exit 2
    ;;
esac
