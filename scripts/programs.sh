# shellcheck shell=bash
# Functions for the scripts that run checks. They are sourced in the root of the repository.

# A shell that was open before rustup was installed does not have cargo on its PATH.
command -v cargo >/dev/null || export PATH="${HOME:-}/.cargo/bin:$PATH"

# timed TITLE COMMAND…: also adds the result to the file in OUTBOX_TIMES, from which `end_steps` prints a table.
timed() {
  local title=$1 started=$SECONDS code=0 result=passed
  shift
  printf '\n=== %s\n' "$title"
  "$@" || code=$?
  [ "$code" = 0 ] || result="FAILED with exit code $code"
  printf '=== %-26s %5d s  %s\n' "$title" $((SECONDS - started)) "$result" | tee -a "${OUTBOX_TIMES:-/dev/null}"
  return "$code"
}

# Between these two, `step TITLE COMMAND…` runs each command, whether or not an earlier one has failed.
begin_steps() {
  OUTBOX_TIMES=$(mktemp)
  export OUTBOX_TIMES
}

step() { timed "$@" || :; }

end_steps() {
  local times
  times=$(cat "$OUTBOX_TIMES")
  rm "$OUTBOX_TIMES"
  printf '\n%s\n' "$times"
  if [[ $times = *FAILED* ]]; then
    printf '=== Failed after %d s\n' "$SECONDS"
    return 1
  fi
  printf '=== All passed in %d s\n' "$SECONDS"
}

# beside COMMAND…: runs it in the background. `join_beside` waits for all of them, prints their output, and fails if one has.
beside_ids=() beside_logs=()
beside() {
  local log
  log=$(mktemp)
  "$@" >"$log" 2>&1 &
  beside_ids+=($!) beside_logs+=("$log")
}

join_beside() {
  local index code=0
  for ((index = 0; index < ${#beside_ids[@]}; index++)); do
    wait "${beside_ids[index]}" || code=$?
    cat "${beside_logs[index]}"
    rm "${beside_logs[index]}"
  done
  beside_ids=() beside_logs=()
  return "$code"
}

tools=${XDG_CACHE_HOME:-$HOME/.cache}/outbox-tests

. scripts/servers/conda.sh

# from_conda PACKAGE VERSION: installs it into $tools/PACKAGE-VERSION.
from_conda() { conda_install "$tools/$1-$2" "$1=$2"; }

# need PROGRAM: puts a tool on the PATH. If it is missing, it is installed into the user's cache.
need() {
  local version crate=$1 home features=()
  case $1 in
    # The newest that conda-forge has, because CI has no time to build it.
    cargo-nextest) version=0.9.132 ;;
    cargo-deny) version=0.22.3 ;;
    typos) version=1.54.1 crate=typos-cli ;;
    lychee) version=0.25.1 ;;
    sea-orm-cli) version=2.0.4 features=(--no-default-features --features 'codegen,sqlx-sqlite,runtime-tokio') ;;
  esac
  home=$tools/$1-$version
  export PATH=$home/bin:$PATH
  if command -v "$1" >/dev/null || from_conda "$1" "$version"; then return 0; fi
  echo "building $1 $version into $home; to save some minutes, install it with your package manager instead" >&2
  # Optimising it takes far longer than it saves.
  env -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 \
    cargo install "$crate" --version "$version" --debug --locked --root "$home" ${features[@]+"${features[@]}"}
}
