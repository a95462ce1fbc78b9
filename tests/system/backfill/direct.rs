use super::bank::{self, account, backfill, with_balance, with_mirror};
use outbox_seaorm::{
    Backfill, OutboxTransaction, SaveError, State, append, backfill::BackfillCursor, prelude::*,
};
use outbox_tests::{
    database::{TestDatabase, connect},
    for_each_database,
    wait::until,
};
use sea_orm::{ColumnTrait, Condition, ConnectionTrait, DatabaseConnection, DbErr};

for_each_database! {
    a_handler_stores_the_rows_of_a_filter_page_by_page,
    a_row_that_stays_locked_is_left_to_the_next_call on [postgres, mysql],
    the_stored_form_of_a_cursor_stays_readable on [sqlite],
    a_refused_page_keeps_its_connection on [postgres, mysql],
    an_outage_is_returned_as_the_error_of_the_database on [sqlite],
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.accounts-outdated", version = 1, ordering = none)]
struct Outdated {
    above: i32,
    cursor: Option<BackfillCursor>,
}

/// The handler of `docs/backfill.md`.
async fn refresh(event: Outdated, State(db): State<DatabaseConnection>, tx: Tx) -> Result<(), HandlerError> {
    let page = backfill().store_page(&db, account::Column::Balance.gt(event.above), event.cursor).await?;
    if page.next.is_some() {
        append(tx.begin().await?, Outdated { cursor: page.next, ..event }).await?;
    }
    Ok(())
}

async fn a_handler_stores_the_rows_of_a_filter_page_by_page(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 800).await;
    let options = || {
        with_mirror().router(|router| router.on("accounts.refresh", refresh).independent("accounts.refresh"))
    };
    let mut relays = vec![options().start(db).await.unwrap()];
    if database.backend.has_concurrent_writers() {
        relays.push(options().start(&database.connect().await).await.unwrap());
    }
    let tx = OutboxTransaction::begin(db).await.unwrap();
    append(&tx, Outdated { above: 100, cursor: None }).await.unwrap();
    tx.commit().await.unwrap();
    for id in (101..800).step_by(20) {
        with_balance(id, 1_000 + id).update(db).await.unwrap();
    }

    until("the mirror has the rows", async || database.count("bank_mirror").await == 700).await;
    bank::delivered(db, "").await;
    let missing: Vec<_> = (1..=100).map(|id| (id, [Some(id), None])).collect();
    assert_eq!(bank::differences(db).await, missing);
    assert_eq!(database.count("outbox WHERE event_type = 'bank.accounts-outdated'").await, 2);
    for relay in relays {
        relay.shutdown().await.unwrap();
    }
}

async fn a_row_that_stays_locked_is_left_to_the_next_call(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 5).await;
    let request = OutboxTransaction::begin(db).await.unwrap();
    with_balance(3, -1).update(&request).await.unwrap();
    let first = backfill().store_page(db, Condition::all(), None).await.unwrap();
    assert_eq!((first.rows, first.next.is_some()), (4, true));

    request.commit().await.unwrap();
    let second = backfill().store_page(db, Condition::all(), first.next).await.unwrap();
    assert_eq!((second.rows, second.next), (1, None));
    with_mirror().test_relay(db).await.unwrap().drain().await;
    assert_eq!(bank::differences(db).await, []);
}

async fn the_stored_form_of_a_cursor_stays_readable(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 5).await;
    let cursor = |json| Some(serde_json::from_str::<BackfillCursor>(json).unwrap());
    let stored = cursor(r#"{"after":[{"int":3}],"pending":[[{"int":1}]],"is_at_end":false}"#);
    assert_eq!(backfill().store_page(db, Condition::all(), stored).await.unwrap().rows, 3);
    assert_eq!(database.count("outbox WHERE aggregate_id IN ('1', '4', '5')").await, 3);

    let of_another_table = cursor(r#"{"after":[{"text":"a"},{"bytes":[1]}]}"#);
    let error = backfill().store_page(db, Condition::all(), of_another_table).await.unwrap_err();
    assert!(error.to_string().contains("doesn't fit the primary key of bank_accounts"), "{error}");
}

async fn a_refused_page_keeps_its_connection(database: &TestDatabase) {
    bank::create(&database.db, 10).await;
    let db = connect(&database.url, 1).await;
    // A temporary table ends with its session.
    db.execute_unprepared("CREATE TEMPORARY TABLE of_session (id integer)").await.unwrap();
    let broken =
        Backfill::new(bank::NAME, |_: &account::Model, _| panic!("unknown variant `ann`")).deliver_to_all();
    let error = broken.store_page(&db, Condition::all(), None).await.unwrap_err();
    assert!(error.to_string().contains("a whole page would be left out"), "{error}");
    assert!(error.to_string().contains("the function panicked: unknown variant `…`"), "{error}");
    db.execute_unprepared("SELECT id FROM of_session").await.unwrap();
}

async fn an_outage_is_returned_as_the_error_of_the_database(database: &TestDatabase) {
    let db = database.connect().await;
    db.close_by_ref().await.unwrap();
    let error = backfill().store_page(&db, Condition::all(), None).await.unwrap_err();
    assert!(matches!(error, DbErr::ConnectionAcquire(_)), "{error:?}");
    assert!(SaveError::from(error).is_transient());
}
