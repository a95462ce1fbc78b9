//! The table that is backfilled, its events, and a new database for each run.

use outbox_seaorm::{Backfill, Envelope, Outbox, OutboxTransaction, RelayHandle, StartOptions, prelude::*};
use sea_orm::{
    ColumnTrait, ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, EntityTrait,
    QueryFilter, QuerySelect, Schema, Statement, sea_query::LockType,
};

pub(super) mod account {
    #![allow(unreachable_pub)]
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "accounts")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        #[sea_orm(column_type = "Text")]
        pub name: String,
        pub balance: i32,
    }
}

/// The usual length of an account's name, in bytes.
pub(super) const NAME_BYTES: usize = 200;

/// The event of a live change.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.account-changed", version = 1)]
pub(super) struct AccountChanged {
    pub(super) balance: i32,
}

/// The event of the backfill.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bench.account-found", version = 1)]
pub(super) struct AccountFound {
    pub(super) id: i32,
    name: String,
    balance: i32,
}

impl AccountFound {
    fn of(row: &account::Model) -> Self {
        Self { id: row.id, name: row.name.clone(), balance: row.balance }
    }
}

#[derive(EventSet)]
pub(super) enum AccountEvent {
    Changed(AccountChanged),
    Found(AccountFound),
}

#[on_save(entity = account, name = "account")]
fn account_events(change: Change<'_, account::Model>, events: &mut EventBuffer<account::Model>) {
    if let Change::Updated { after, .. } = change {
        events.raise(AccountChanged { balance: after.balance });
    }
}

/// Starts a run of the backfill, and then the relay. A running relay would notice the run only at its next poll.
pub(super) async fn start_with_run(
    db: &DatabaseConnection,
    options: StartOptions,
    receiver: &str,
) -> RelayHandle {
    let backfill =
        Backfill::new("bench.accounts", |row: &account::Model, events| events.raise(AccountFound::of(row)))
            .deliver_to([receiver]);
    backfill.start(db).await.expect("a run");
    options.backfill(backfill).start(db).await.expect("a relay")
}

/// Locks one row and stores its event, in a transaction of its own.
pub(super) async fn store_one_event(db: &DatabaseConnection, id: i32) {
    let lock = if is_postgres(db) { LockType::NoKeyUpdate } else { LockType::Update };
    let tx = OutboxTransaction::begin(db).await.expect("a transaction");
    let select = account::Entity::find().filter(account::Column::Id.eq(id)).lock(lock);
    let row = select.one(&tx).await.expect("a result").expect("a row");
    let event = Envelope::new(&AccountFound::of(&row)).expect("a small event");
    let event = event.with_aggregate("account", &id.to_string());
    Outbox::new().append_envelopes(&tx, &[event]).await.expect("an event");
    tx.commit().await.expect("a commit");
}

/// Replaces the database `name` on the server of `url` by one that has only accounts, with the ids from 1 to `rows`.
pub(super) async fn create(url: &str, name: &str, rows: i32, name_bytes: usize) -> DatabaseConnection {
    let server = connect(url).await;
    let force = if is_postgres(&server) { " WITH (FORCE)" } else { "" };
    execute(&server, &format!("DROP DATABASE IF EXISTS {name}{force}")).await;
    execute(&server, &format!("CREATE DATABASE {name}")).await;
    server.close().await.expect("a closed pool");

    let (address, _) = url.rsplit_once('/').expect("a URL that names a database");
    let db = connect(&format!("{address}/{name}")).await;
    let table = Schema::new(db.get_database_backend()).create_table_from_entity(account::Entity);
    db.execute(&table).await.expect("a table");
    execute(&db, &format!("INSERT INTO accounts VALUES (1, REPEAT('n', {name_bytes}), 0)")).await;
    for stored in (0..31).map(|power| 1 << power).take_while(|stored| *stored < rows) {
        let copies = format!("SELECT id + {stored}, name, 0 FROM accounts WHERE id <= {}", rows - stored);
        execute(&db, &format!("INSERT INTO accounts {copies}")).await;
    }
    if is_postgres(&db) {
        execute(&db, "VACUUM ANALYZE accounts").await;
        execute(&db, "CHECKPOINT").await;
    } else {
        execute(&db, "ANALYZE TABLE accounts").await;
    }
    db
}

/// Returns the size of the outbox's tables with their indexes, in bytes.
pub(super) async fn outbox_bytes(db: &DatabaseConnection) -> f64 {
    let sql = if is_postgres(db) {
        "SELECT CAST(SUM(pg_total_relation_size(oid)) AS double precision) FROM pg_class
          WHERE relkind = 'r' AND relname LIKE 'outbox%'"
    } else {
        execute(db, "ANALYZE TABLE outbox, outbox_deliveries, outbox_keys").await;
        "SELECT CAST(SUM(data_length + index_length) AS double) FROM information_schema.tables
          WHERE table_schema = DATABASE() AND table_name LIKE 'outbox%'"
    };
    let row = db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await;
    row.expect("a result").expect("a row").try_get_by_index(0).expect("a size")
}

pub(super) async fn execute(db: &DatabaseConnection, sql: &str) {
    db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

async fn connect(url: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.sqlx_logging(false);
    Database::connect(options).await.expect("a database")
}

fn is_postgres(db: &DatabaseConnection) -> bool {
    db.get_database_backend() == DbBackend::Postgres
}
