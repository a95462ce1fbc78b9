//! `outbox migrate`.

use super::Context;
use crate::{
    args::{GlobalArgs, MigrateAction},
    connect::tables,
    console::Console,
    failure::{Exit, Failure},
    table::{Table, optional},
};
use outbox_seaorm::{MigrationState, migrate_for, migration::migration_sql_from, migration_states};
use sea_orm::{DbBackend, DbErr};
use serde_json::json;

pub(super) async fn run(context: &mut Context<'_>, action: MigrateAction) -> Result<Exit, Failure> {
    let failed = |error| match error {
        // It has its own advice.
        DbErr::Migration(refusal) => Failure::database(format!("migration failed: {refusal}")),
        error => Failure::database(format!(
            "migration failed: {error}; fix that and run it again; the schema must exist, and the login must own the tables"
        )),
    };
    if matches!(action, MigrateAction::Up) {
        migrate_for(&context.target.db, context.target.tables).await.map_err(failed)?;
    }
    let states = migration_states(&context.target.db, context.target.tables).await.map_err(failed)?;
    let is_done = states.iter().all(|state| state.recorded_in.is_some());
    context.print(
        || text(&states),
        || {
            let state =
                |state: &MigrationState| json!({ "name": state.name, "recorded_in": state.recorded_in });
            json!({ "migrations": states.iter().map(state).collect::<Vec<_>>() })
        },
    );
    Ok(if is_done { Exit::Success } else { Exit::Refused })
}

pub(super) fn print_sql(
    console: &mut Console,
    args: &GlobalArgs,
    backend: DbBackend,
    from: Option<u32>,
) -> Result<Exit, Failure> {
    let sql = migration_sql_from(backend, tables(args)?, from.unwrap_or(0));
    console.print(&if args.json { json!({ "sql": sql }).to_string() } else { sql });
    Ok(Exit::Success)
}

fn text(states: &[MigrationState]) -> String {
    let mut table = Table::new(&["MIGRATION", "RECORDED IN"]);
    for state in states {
        table.add(vec![state.name.clone(), optional(state.recorded_in.as_deref())]);
    }
    table.text()
}
