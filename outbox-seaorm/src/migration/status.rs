//! Records and lists the applied migrations.

use super::{
    script::Target,
    steps::{MigrationStep, STEPS},
};
use crate::{
    connection::cancel_safe,
    sql::{
        Fault,
        access::{Access, access},
        fault,
        names::TableNames,
    },
};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, Statement};

/// The default table in which SeaORM's `Migrator` records applied migrations.
const MIGRATOR: &str = "seaql_migrations";
/// The table in which [`migrate`](super::migrate) records applied migrations, without its prefix.
const STANDALONE: &str = "outbox_migrations";

/// One migration of the outbox.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MigrationState {
    /// The name of the migration.
    pub name: String,
    /// The table in which the migration is recorded: `outbox_migrations` (with its prefix) if
    /// [`migrate`](super::migrate) applied it, `seaql_migrations` if a `Migrator` did. `None` if it wasn't applied, or
    /// by a `Migrator` with another table.
    pub recorded_in: Option<String>,
}

/// Lists the migrations of the outbox in their order, and where each is recorded. Changes nothing.
///
/// # Errors
///
/// The database's error. A missing table counts as empty.
pub async fn migration_states(
    db: &DatabaseConnection,
    tables: TableNames,
) -> Result<Vec<MigrationState>, DbErr> {
    let target = Target { backend: db.get_database_backend(), tables };
    let states = cancel_safe(target.backend, readable_states(db, target)).await?;
    if states.iter().any(|state| state.recorded_in.is_none()) {
        // The others may be recorded in a table that this login may not read. Its error says so.
        for table in [&standalone_table(target), MIGRATOR] {
            cancel_safe(target.backend, versions(db, table)).await?;
        }
    }
    Ok(states)
}

/// Lists the migrations with the records that this login may read.
pub(super) async fn readable_states(
    db: &DatabaseConnection,
    target: Target,
) -> Result<Vec<MigrationState>, DbErr> {
    let Target { backend, tables } = target;
    let schema = tables.schema_name().filter(|_| backend == DbBackend::Postgres);
    let mut recorded = Vec::new();
    for (schema, name, table) in
        [(schema, tables.raw(STANDALONE), &*standalone_table(target)), (None, MIGRATOR.to_owned(), MIGRATOR)]
    {
        if access(db, schema, &name, "version").await? == Access::Readable {
            match versions(db, table).await {
                Err(error) if fault(&error) == Fault::Denied => {}
                versions => recorded.push((name, versions?)),
            }
        }
    }
    let state = |step: &MigrationStep| {
        let name = step.name(tables);
        let found = recorded.iter().find(|(_, versions)| versions.contains(&name));
        MigrationState { recorded_in: found.map(|(table, _)| table.clone()), name }
    };
    Ok(STEPS.iter().map(state).collect())
}

async fn versions(db: &DatabaseConnection, table: &str) -> Result<Vec<String>, DbErr> {
    let sql = format!("SELECT version FROM {table}");
    match db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await {
        Ok(rows) => rows.iter().map(|row| row.try_get("", "version")).collect(),
        Err(error) if fault(&error) == Fault::Schema => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Returns the quoted name of `outbox_migrations`. On MySQL and SQLite, that table is in the connection's database.
fn standalone_table(Target { backend, tables }: Target) -> String {
    let names = tables.for_backend(backend);
    if backend == DbBackend::Postgres { names.qualified(STANDALONE) } else { names.bare(STANDALONE) }
}

/// Returns the statement that creates `outbox_migrations`, with the columns of SeaORM's migration table.
pub(super) fn create_records(target: Target) -> String {
    let table = standalone_table(target);
    format!(
        "CREATE TABLE IF NOT EXISTS {table} (version varchar(255) NOT NULL PRIMARY KEY, applied_at bigint NOT NULL)"
    )
}

/// Returns the SQL condition that a migration is recorded in `outbox_migrations`.
pub(super) fn is_recorded(target: Target, step: &MigrationStep) -> String {
    let table = standalone_table(target);
    let version = target.literal(&step.name(target.tables));
    format!("EXISTS (SELECT 1 FROM {table} WHERE version = {version})")
}

/// Returns the statement that records a migration in `outbox_migrations`.
pub(super) fn record(target: Target, step: &MigrationStep) -> String {
    let (insert, now, once) = match target.backend {
        DbBackend::Postgres => {
            ("INSERT", "CAST(extract(epoch FROM now()) AS bigint)", " ON CONFLICT DO NOTHING")
        }
        DbBackend::MySql => ("INSERT IGNORE", "unix_timestamp()", ""),
        _ => ("INSERT OR IGNORE", "strftime('%s', 'now')", ""),
    };
    let table = standalone_table(target);
    let version = target.literal(&step.name(target.tables));
    format!("{insert} INTO {table} (version, applied_at) SELECT {version}, {now}{once}")
}
