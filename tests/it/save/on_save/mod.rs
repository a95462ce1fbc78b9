//! Entities whose function has `#[on_save]`. `super::plain` has the attribute on the hooks.

/// Bulk writes with events.
mod bulk;

/// Random programs with and without events.
mod differential;

/// Headers from columns, and from `set_header`.
mod headers;

/// Keys of all kinds.
mod keys;

/// Tables of links.
mod links;

/// Unit tests of an application, with SeaORM's mock.
mod mock;

/// Saves beside other transactions, and beside other futures of their own transaction.
mod others;

/// Upserts with events.
mod upsert;

/// Tests of an application that find writes without a save.
mod watch;

/// Seeds and imports.
mod without_events;

use outbox_seaorm::prelude::*;
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    subject::{Sql, Subject},
};
use sea_orm::{Set, entity::prelude::*};

#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "tickets.ticket-changed", version = 1)]
struct Changed(String);

/// Has a generated key, a version and no hooks.
mod ticket {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "desk_tickets")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        #[sea_orm(unique)]
        pub code: String,
        #[sea_orm(default_value = "new")]
        pub status: String,
        pub version: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

#[on_save(entity = ticket, name = "ticket", version = version)]
fn ticket_events(change: Change<'_, ticket::Model>, events: &mut EventBuffer<ticket::Model>) {
    raise(change, events, |ticket| format!("{}:{}", ticket.code, ticket.status));
}

/// Has hooks that wait, and refuse the statuses `early` and `late`.
mod invoice {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "invoices")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false, unique)]
        pub id: i32,
        pub status: String,
    }
}

#[on_save(invoice_events, name = "invoice", unique_id)]
impl ActiveModelBehavior for invoice::ActiveModel {
    async fn before_save<C: ConnectionTrait>(self, _: &C, _: bool) -> Result<Self, DbErr> {
        refuse(self.status == Set("early".to_owned())).await.map(|()| self)
    }

    async fn after_save<C: ConnectionTrait>(
        model: invoice::Model,
        _: &C,
        _: bool,
    ) -> Result<invoice::Model, DbErr> {
        refuse(model.status == "late").await.map(|()| model)
    }
}

async fn refuse(is_refused: bool) -> Result<(), DbErr> {
    for _ in 0..20 {
        tokio::task::yield_now().await;
    }
    if is_refused { Err(DbErr::Custom("refused".into())) } else { Ok(()) }
}

fn invoice_events(change: Change<'_, invoice::Model>, events: &mut EventBuffer<invoice::Model>) {
    raise(change, events, |invoice| invoice.status.clone());
}

/// Raises `+new`, `old>new` or `-old`. With the word `huge`, the event is too large.
fn raise<M>(change: Change<'_, M>, events: &mut EventBuffer<M>, text: impl Fn(&M) -> String) {
    let text = match change {
        Change::Inserted(new) => format!("+{}", text(new)),
        Change::Updated { before, after } => format!("{}>{}", text(before), text(after)),
        Change::Deleted(old) => format!("-{}", text(old)),
    };
    events.raise(Changed(if text.contains("huge") { "x".repeat(2 << 20) } else { text }));
}

fn ticket(code: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { code: Set(code.into()), ..Default::default() }
}

fn invoice(id: i32, status: &str) -> invoice::ActiveModel {
    invoice::ActiveModel { id: Set(id), status: Set(status.into()) }
}

async fn create_tables(db: &DatabaseConnection) {
    db.get_schema_builder().register(ticket::Entity).register(invoice::Entity).apply(db).await.unwrap();
}

/// Opens a pool of one connection. A strict one can't write a row that is newer than its snapshot, except on MySQL.
async fn open_session(database: &TestDatabase, is_strict: bool) -> DatabaseConnection {
    let db = connect(&database.url, 1).await;
    let setting = match database.backend {
        Backend::Postgres if is_strict => "default_transaction_isolation = 'repeatable read'".to_owned(),
        // Only MariaDB runs this comment.
        Backend::MySql => format!("autocommit = 1 /*M! , innodb_snapshot_isolation = {is_strict} */"),
        Backend::Postgres => return db,
        Backend::Sqlite => {
            // Writers don't queue, so on a busy machine one can wait until the others have finished.
            db.execute_unprepared("PRAGMA busy_timeout = 180000").await.unwrap();
            return db;
        }
    };
    db.execute_unprepared(&format!("SET {setting}")).await.unwrap();
    db
}

/// Each stored event as `key payload`, or `key version payload`.
async fn events(database: &TestDatabase) -> Vec<String> {
    let describe = |row: outbox_seaorm::relay::OutboxRow| {
        let outbox_seaorm::Envelope { ordering_key, aggregate_version, payload, .. } = row.envelope;
        let version = aggregate_version.map_or_default(|version| format!(" {version}"));
        format!("{}{version} {}", ordering_key.unwrap(), payload.trim_matches('"'))
    };
    Sql::new(database).rows().await.into_iter().map(describe).collect()
}
