#!/usr/bin/env bash
# What events cost the compiler: `benches/compile.sh [ROUNDS] [EVENTS]`, 5 rounds of 200 events by default.
#
# Crates are generated and compiled in turn, round after round, so that a busy machine slows all of them alike. What
# is compared is CPU time (user and system) of one crate, dependencies not counted, and of that the median:
#
#   by-hand    the types with serde and schemars, each written to JSON, read from it and described, by hand
#   events     the same types, derived as events, each raised and read
#   handlers   the same, with a `#[handler]` function for each event on top
#
# It also counts the functions that each further entity adds to an unoptimised object file, with and without `#[on_save]`.
# `benches/compile.sh entities` does only that.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

rounds=${1:-5} events=${2:-200}
root=$PWD work=$PWD/target/compile-bench
variants=(by-hand events handlers)
export CARGO_INCREMENTAL=0 CARGO_TARGET_DIR=$work/target CARGO_TERM_COLOR=never

# The fields of every type: what events are made of.
fields='
    pub id: i64,
    pub code: String,
    pub total_cents: i64,
    pub note: Option<String>,
    pub lines: Vec<Line>,
    pub count: u32,
    pub is_paid: bool,
    pub ratio: f64,'

line='
#[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema)]
pub struct Line {
    pub article: String,
    pub quantity: u32,
}'

type_of() { # N DERIVES [ATTRIBUTE]
  printf '\n#[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema%s)]\n%spub struct Event%s {%s\n}\n' \
    "$2" "${3:-}" "$1" "$fields"
}

source_of() { # VARIANT
  printf '#![allow(clippy::all)]\n%s\n' "$line"
  local n
  for ((n = 0; n < events; n++)); do
    if [ "$1" = by-hand ]; then
      type_of "$n" ''
      cat <<RUST
pub fn write_$n(event: &Event$n) -> serde_json::Result<String> { serde_json::to_string(event) }
pub fn read_$n(payload: &str) -> serde_json::Result<Event$n> { serde_json::from_str(payload) }
pub fn describe_$n() -> schemars::Schema { schemars::schema_for!(Event$n) }
RUST
    else
      type_of "$n" ', outbox_core::OutboxEvent' "#[outbox(name = \"bench.event-n$n\", version = 1, ordering = none)]
"
      cat <<RUST
pub fn write_$n(event: &Event$n) -> Result<outbox_core::Envelope, outbox_core::EventError> { outbox_core::Envelope::new(event) }
RUST
    fi
    if [ "$1" = events ]; then
      cat <<RUST
pub fn read_$n(payload: &str) -> Result<Event$n, outbox_core::event::DecodeError> { outbox_core::OutboxEvent::decode(1, payload) }
RUST
    elif [ "$1" = handlers ]; then
      cat <<RUST
#[outbox_core::handler(id = "bench.handle-n$n")]
pub async fn handle_$n(event: Event$n, cx: &outbox_core::MessageContext) -> Result<(), outbox_core::HandlerError> {
    drop((event, cx.message_id()));
    Ok(())
}
RUST
    fi
  done
}

manifest() { # VARIANT
  cat <<TOML
[package]
name = "$1"
version = "0.0.0"
edition = "2024"
[dependencies]
outbox-seaorm-core = { path = "$root/outbox-core" }
schemars = "1.2"
serde = { version = "1", features = ["derive"] }
serde_json = { version = "1", features = ["float_roundtrip"] }
TOML
}

generate() {
  local variant
  for variant in "${variants[@]}"; do
    mkdir -p "$work/$variant/src"
    manifest "$variant" >"$work/$variant/Cargo.toml"
    source_of "$variant" >"$work/$variant/src/lib.rs"
  done
  mkdir -p "$work/entities/src"
  {
    manifest entities
    echo "outbox-seaorm = { path = \"$root/outbox-seaorm\" }"
    echo 'sea-orm = { version = "2", default-features = false, features = ["macros"] }'
  } >"$work/entities/Cargo.toml"
  printf '[workspace]\nresolver = "3"\nmembers = ["by-hand", "events", "handlers", "entities"]\n' >"$work/Cargo.toml"
  sed -n '/^\[profile/,$p' Cargo.toml >>"$work/Cargo.toml"
  cp Cargo.lock "$work/Cargo.lock"
}

measure() { # check|build VARIANT: CPU seconds
  touch "$work/$2/src/lib.rs"
  local TIMEFORMAT='%U %S' times
  times=$({ time cargo "$1" --quiet --offline --manifest-path "$work/Cargo.toml" -p "$2" 2>"$work/log"; } 2>&1) || {
    cat "$work/log" >&2
    exit 1
  }
  awk '{ print $1 + $2 }' <<<"$times"
}

median() { sort -n | awk '{ all[NR] = $1 } END { print NR % 2 ? all[(NR + 1) / 2] : (all[NR / 2] + all[NR / 2 + 1]) / 2 }'; }

report() {
  local mode variant base mid
  printf '%s, %s, %s rounds, %s events of 8 fields\n' "$(date -u +%F)" "$(rustc --version)" "$rounds" "$events"
  printf '%s, %s CPUs\n\n' "$(sed -n 's/^model name.*: //p' /proc/cpuinfo | head -1)" "$(nproc)"
  printf '| | variant | CPU seconds, median (all) | factor |\n| --- | --- | --- | --- |\n'
  for mode in check build; do
    for variant in "${variants[@]}"; do
      mid=$(median <"$work/$mode-$variant")
      [ "$variant" = by-hand ] && base=$mid
      printf '| %s | %s | %.2f (%s) | %s |\n' "$mode" "$variant" "$mid" "$(sort -n "$work/$mode-$variant" | paste -sd ' ')" \
        "$(awk -v a="$mid" -v b="$base" 'BEGIN { printf "%.2f", a / b }')"
    done
  done
}

entities_source() { # COUNT plain|on_save
  cat <<RUST
pub use outbox_seaorm::prelude::*;
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.added", version = 1)]
pub struct Added { pub id: i32 }
RUST
  local n
  for ((n = 0; n < $1; n++)); do
    cat <<RUST
pub mod e$n {
    use sea_orm::entity::prelude::*;
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "e$n")]
    pub struct Model { #[sea_orm(primary_key)] pub id: i32, pub name: String, pub total: i64 }
    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}
    pub fn write(db: &DbConn, row: ActiveModel) -> Box<dyn Future<Output = Result<(), DbErr>> + '_> {
        Box::new(async { row.clone().insert(db).await?; row.clone().update(db).await?; row.delete(db).await?; Ok(()) })
    }
}
RUST
    if [ "$2" = plain ]; then
      echo "impl sea_orm::ActiveModelBehavior for e$n::ActiveModel {}"
    else
      cat <<RUST
#[on_save(entity = e$n, name = "e$n")]
fn events_$n(change: Change<'_, e$n::Model>, events: &mut EventBuffer<e$n::Model>) {
    if let Change::Inserted(row) = change { events.raise(Added { id: row.id }) }
}
RUST
    fi
  done
}

count_functions() { # COUNT plain|on_save
  entities_source "$@" >"$work/entities/src/lib.rs"
  cargo rustc --quiet --manifest-path "$work/Cargo.toml" -p entities -- --emit "obj=$work/entities.o" -C codegen-units=1 || return
  nm "$work/entities.o" | grep -c ' [tTW] '
}

report_entities() {
  local variant one three
  printf '| an entity with insert, update and delete | functions |\n| --- | ---: |\n'
  for variant in plain on_save; do
    one=$(count_functions 1 "$variant")
    three=$(count_functions 3 "$variant")
    printf '| %s | %s |\n' "$variant" $(((three - one) / 2))
  done
  echo
}

generate
report_entities
[ "$rounds" != entities ] || exit 0
for mode in check build; do
  for variant in "${variants[@]}"; do
    : >"$work/$mode-$variant"
    # The dependencies, and whatever else a first run needs.
    cargo "$mode" --quiet --manifest-path "$work/Cargo.toml" -p "$variant"
  done
done
for ((round = 1; round <= rounds; round++)); do
  for mode in check build; do
    for variant in "${variants[@]}"; do
      measure "$mode" "$variant" >>"$work/$mode-$variant"
    done
  done
done
report
