#![allow(dead_code, reason = "each test program uses a part")]

use outbox_seaorm::{
    Backfill, Batch, RelayConfig, RouterBuilder, StartOptions, backfill::BackfillRun, prelude::*,
};
use outbox_tests::{running::fast, wait::until};
use sea_orm::{ColumnTrait, ConnectionTrait, DatabaseConnection, EntityTrait, QueryFilter, QueryOrder, Set};
use std::collections::BTreeMap;

pub(crate) const NAME: &str = "mirror.accounts";
pub(crate) const MIRROR: &str = "mirror.apply";
pub(crate) const FOUND: &str = "bank.account-found";

pub(crate) mod account {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bank_accounts")]
    pub(crate) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub balance: i32,
        pub version: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(crate) enum Relation {}
}

pub(crate) mod mirrored {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "bank_mirror")]
    pub(crate) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: i32,
        pub balance: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(crate) enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

/// A deleted account has no balance.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.account-changed", version = 1)]
pub(crate) struct Changed {
    pub(crate) id: i32,
    pub(crate) balance: Option<i32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.account-found", version = 1)]
pub(crate) struct Found {
    pub(crate) id: i32,
    pub(crate) balance: i32,
}

#[derive(EventSet)]
pub(crate) enum AccountEvent {
    Changed(Changed),
    Found(Found),
}

#[on_save(entity = account, name = "bank-account", version = version, numbered)]
fn account_events(change: Change<'_, account::Model>, events: &mut EventBuffer<account::Model>) {
    events.raise(match change {
        Change::Inserted(row) | Change::Updated { after: row, .. } => {
            Changed { id: row.id, balance: Some(row.balance) }
        }
        Change::Deleted(row) => Changed { id: row.id, balance: None },
    });
}

/// Creates the tables, with the accounts 1 to `rows`.
pub(crate) async fn create(db: &DatabaseConnection, rows: i32) {
    let tables = "CREATE TABLE bank_accounts (id integer PRIMARY KEY, balance integer, version integer NOT NULL);
        CREATE TABLE bank_entries (account_id integer NOT NULL, FOREIGN KEY (account_id) REFERENCES bank_accounts (id));
        CREATE TABLE bank_mirror (id integer PRIMARY KEY, balance integer NOT NULL)";
    db.execute_unprepared(tables).await.unwrap();
    fill(db, 1..=rows).await;
}

/// Inserts accounts without events. Each has its id as its balance, and the version 7.
pub(crate) async fn fill(db: &DatabaseConnection, ids: impl Iterator<Item = i32>) {
    let rows: Vec<_> = ids.map(|id| format!("({id}, {id}, 7)")).collect();
    if !rows.is_empty() {
        db.execute_unprepared(&format!("INSERT INTO bank_accounts VALUES {}", rows.join(", ")))
            .await
            .unwrap();
    }
}

pub(crate) fn with_balance(id: i32, balance: i32) -> account::ActiveModel {
    account::ActiveModel { id: Set(id), balance: Set(balance), ..Default::default() }
}

pub(crate) fn raise_found(row: &account::Model, events: &mut EventBuffer<account::Model>) {
    events.raise(Found { id: row.id, balance: row.balance });
}

pub(crate) fn backfill() -> Backfill {
    Backfill::new(NAME, raise_found).deliver_to_all()
}

/// Options without any handler. They poll often, and read the control rows each second.
pub(crate) fn options() -> StartOptions {
    let config = RelayConfig { poll_max: std::time::Duration::from_millis(100), ..fast() };
    StartOptions::new().config(config).router(|router| router.discover_only([]))
}

pub(crate) fn add_mirror(router: RouterBuilder) -> RouterBuilder {
    router.on_batch(MIRROR, 100, apply)
}

pub(crate) fn with_mirror() -> StartOptions {
    options().router(add_mirror)
}

async fn apply(events: Batch<AccountEvent>, tx: Tx) -> Result<(), HandlerError> {
    let newest = events.into_iter().map(|(event, _)| match event {
        AccountEvent::Changed(Changed { id, balance }) => (id, balance),
        AccountEvent::Found(Found { id, balance }) => (id, Some(balance)),
    });
    let newest: BTreeMap<_, _> = newest.collect();
    let rows = newest
        .iter()
        .filter_map(|(id, balance)| Some(mirrored::ActiveModel { id: Set(*id), balance: Set((*balance)?) }));
    let tx = tx.begin().await?;
    mirrored::Entity::delete_many()
        .filter(mirrored::Column::Id.is_in(newest.keys().copied()))
        .exec(tx)
        .await?;
    mirrored::Entity::insert_many(rows).exec_without_returning(tx).await?;
    Ok(())
}

pub(crate) async fn latest_run(db: &DatabaseConnection) -> BackfillRun {
    backfill().latest_run(db).await.unwrap().unwrap()
}

pub(crate) async fn finished(db: &DatabaseConnection) -> BackfillRun {
    until("the run has ended", async || !latest_run(db).await.is_running()).await;
    latest_run(db).await
}

/// Waits until the run waits for a reason that contains this text.
pub(crate) async fn waiting_for(db: &DatabaseConnection, text: &str) -> BackfillRun {
    until(text, async || {
        let run = latest_run(db).await;
        assert!(run.is_running(), "the run has ended without waiting for {text:?}: {run:?}");
        run.wait.is_some_and(|wait| wait.reason.contains(text))
    })
    .await;
    latest_run(db).await
}

/// Returns the accounts that differ from the mirror, with both balances.
pub(crate) async fn differences(db: &DatabaseConnection) -> Vec<(i32, [Option<i32>; 2])> {
    let mut all = BTreeMap::<_, [_; 2]>::new();
    for row in account::Entity::find().order_by_id_asc().all(db).await.unwrap() {
        all.entry(row.id).or_default()[0] = Some(row.balance);
    }
    for row in mirrored::Entity::find().order_by_asc(mirrored::Column::Id).all(db).await.unwrap() {
        all.entry(row.id).or_default()[1] = Some(row.balance);
    }
    all.into_iter().filter(|(_, [stored, mirrored])| stored != mirrored).collect()
}

/// Waits until the tables with this prefix have no unfinished row.
pub(crate) async fn delivered(db: &DatabaseConnection, prefix: &str) {
    let unfinished = format!(
        "(SELECT id FROM {prefix}outbox WHERE finished_at IS NULL
          UNION ALL SELECT id FROM {prefix}outbox_deliveries WHERE finished_at IS NULL) AS unfinished"
    );
    until("all events are delivered", async || {
        outbox_tests::database::count(db, &unfinished).await.unwrap() == 0
    })
    .await;
}
