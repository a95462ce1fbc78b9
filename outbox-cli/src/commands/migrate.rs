//! `outbox migrate`.

use super::Context;
use crate::{
    args::{GlobalArgs, MigrateAction},
    connect::{Connection, tables},
    console::Console,
    failure::{Exit, Failure},
    table::{Table, optional},
};
use outbox_seaorm::{
    TableNames,
    migration::{migration_sql_from, migration_states},
};
use sea_orm::{DatabaseConnection, DbBackend, DbErr};
use serde_json::json;

/// The name of a migration, and where it is recorded if it has run.
type State = (String, Option<String>);

pub(super) async fn run(context: &mut Context<'_>, action: MigrateAction) -> Result<Exit, Failure> {
    let migrates = matches!(action, MigrateAction::Up);
    let states = match &context.target.connection {
        Connection::Sql(db, tables) => of_sql(db, *tables, migrates).await?,
        #[cfg(feature = "mongodb")]
        Connection::Mongo(store, _) => of_mongodb(store, migrates).await?,
    };
    let is_done = states.iter().all(|(_, recorded_in)| recorded_in.is_some());
    let state = |(name, recorded_in): &State| json!({ "name": name, "recorded_in": recorded_in });
    context.print(|| text(&states), || json!({ "migrations": states.iter().map(state).collect::<Vec<_>>() }));
    Ok(if is_done { Exit::Success } else { Exit::Refused })
}

#[cfg(feature = "mongodb")]
async fn of_mongodb(store: &outbox_mongodb::MongoStore, migrates: bool) -> Result<Vec<State>, Failure> {
    let failed = |error| Failure::database(format!("migration failed: {error}"));
    if migrates {
        store.migrate().await.map_err(failed)?;
    }
    let recorded_in = store.is_migrated().await.map_err(failed)?.then(|| "outbox_control".to_owned());
    Ok(vec![("create_collections".to_owned(), recorded_in)])
}

async fn of_sql(db: &DatabaseConnection, tables: TableNames, migrates: bool) -> Result<Vec<State>, Failure> {
    let failed = |error| match error {
        // This error already contains a remedy.
        DbErr::Migration(refusal) => Failure::database(format!("migration failed: {refusal}")),
        error => Failure::database(format!(
            "migration failed: {error}; fix that and run it again; the schema must exist, and the login must own the tables"
        )),
    };
    if migrates {
        tables.migrate(db).await.map_err(failed)?;
    }
    let states = migration_states(db, tables).await.map_err(failed)?;
    Ok(states.into_iter().map(|state| (state.name, state.recorded_in)).collect())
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

fn text(states: &[State]) -> String {
    let mut table = Table::new(&["MIGRATION", "RECORDED IN"]);
    for (name, recorded_in) in states {
        table.add(vec![name.clone(), optional(recorded_in.as_deref())]);
    }
    table.text()
}
