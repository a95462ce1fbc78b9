use outbox_core::{
    HandlerError, OutboxStore, Relay, RelayConfig, Retention, Router,
    operate::{Purge, PurgeTarget},
};
use outbox_seaorm::{SaveError, SeaOrmStore};
use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    entities::Order,
    events::OrderPlaced,
    for_each_database, for_each_server,
    logins::Logins,
    proxy::Proxy,
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use std::{assert_matches, time::Duration};

for_each_database! {
    a_committed_save_whose_events_are_deleted_is_not_reported_as_rolled_back,
    a_purge_makes_only_earlier_saves_unknown,
}

for_each_server! {
    a_producer_that_may_not_read_the_deletions_reports_no_rollback,
}

async fn deliver(database: &TestDatabase, dispatched: Option<Duration>) {
    let router = Router::builder().on("tests.placed", |_: OrderPlaced| async { Ok::<_, HandlerError>(()) });
    let config =
        RelayConfig { retention: Retention { dispatched, ..Retention::default() }, ..RelayConfig::default() };
    let relay =
        Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap()).with_config(config);
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
}

/// An order that was saved in a plain transaction.
async fn saved(database: &TestDatabase, number: &str, commits: bool) -> Order {
    let (tx, mut order) = (database.db.begin().await.unwrap(), Order::place(number));
    order.save(&tx).await.unwrap();
    if commits { tx.commit().await } else { tx.rollback().await }.unwrap();
    order
}

async fn assert_unknown(database: &TestDatabase, order: &mut Order) {
    let error = order.save(&database.db).await.unwrap_err();
    assert_matches!(error, SaveError::LastSaveUnknown { aggregate_type: "order" });
    assert_eq!((database.count("orders").await, database.count("outbox").await), (1, 0));
}

async fn a_committed_save_whose_events_are_deleted_is_not_reported_as_rolled_back(database: &TestDatabase) {
    let mut order = saved(database, "A-1", true).await;
    deliver(database, Some(Duration::ZERO)).await;
    assert_unknown(database, &mut order).await;
}

async fn a_purge_makes_only_earlier_saves_unknown(database: &TestDatabase) {
    let (mut order, store) = (saved(database, "A-1", true).await, SeaOrmStore::new(database.db.clone()));
    deliver(database, None).await;
    let older_than = Duration::from_millis(1_100);
    let purge = Purge { target: PurgeTarget::Dispatched, older_than, limit: 9 };
    until("the event is purged", || async { store.purge(&purge).await.unwrap().rows == 1 }).await;
    assert_unknown(database, &mut order).await;
    let error = saved(database, "A-2", false).await.save(&database.db).await.unwrap_err();
    assert_matches!(error, SaveError::RolledBack { .. });
}

/// It has the rights that an earlier release granted.
async fn a_producer_that_may_not_read_the_deletions_reports_no_rollback(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let login = logins.login("producer");
    let mut order = saved(database, "A-1", true).await;
    deliver(database, Some(Duration::ZERO)).await;
    let mut save = async || {
        let db = logins.connect("producer").await;
        let error = order.save(&db).await.unwrap_err();
        db.close().await.unwrap();
        error
    };
    let error = save().await;
    assert_matches!(error, SaveError::LastSaveUnknown { .. });
    let role = login.trim_end_matches("_login");
    let revoke = format!("REVOKE SELECT (kind, name, updated_at) ON outbox_control FROM {role}");
    database.db.execute_unprepared(&revoke).await.unwrap();
    let error = save().await;
    assert_matches!(error, SaveError::LastSaveUnknown { .. });
    // On PostgreSQL, the denied query must not abort the caller's transaction.
    let db = logins.connect("producer").await;
    let tx = db.begin().await.unwrap();
    assert_matches!(order.save(&tx).await, Err(SaveError::LastSaveUnknown { .. }));
    tx.execute_unprepared("SELECT 1").await.unwrap();
    tx.commit().await.unwrap();
    db.close().await.unwrap();
    logins.drop().await;
}

/// A second save would try to store the order again.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_save_without_an_answer_is_not_repeated_after_its_events_are_deleted() {
    let database = TestDatabase::ready(Backend::Postgres, "without_an_answer").await;
    let (proxy, mut order) = (Proxy::before(&database.url).await, Order::place("A-1"));
    let db = connect(&proxy.url, 1).await;
    proxy.lose_the_next_commits_answer();
    assert!(order.save(&db).await.unwrap_err().is_unknown());
    until("it is committed", || async { database.count("outbox").await == 1 }).await;
    deliver(&database, Some(Duration::ZERO)).await;
    assert_unknown(&database, &mut order).await;
    database.drop().await;
}
