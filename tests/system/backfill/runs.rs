use super::bank::{self, FOUND, Found, NAME, account, backfill, latest_run, options, with_mirror};
use futures_util::future::join_all;
use outbox_core::{OutboxTools, operate::BackfillBacklog};
use outbox_seaorm::{
    Backfill, OutboxEntity, RouterBuilder, StartOptions, TableNames, backfill::BackfillState, prelude::*,
    testing::Stored,
};
use outbox_tests::{
    database::{TestDatabase, behind_pooler, connect},
    entities::{FullOrder, orders},
    events::OrderShipped,
    for_each_database,
    logins::Logins,
    statements::Statements,
    wait::until,
};
use sea_orm::ConnectionTrait;

for_each_database! {
    each_row_gets_its_events_once_with_its_key_and_version,
    one_of_several_replicas_starts_a_run_once,
    rows_that_fail_are_left_out_and_the_run_continues,
    a_run_of_an_empty_table_finishes,
    a_run_ends_at_the_highest_key_of_its_start on [sqlite],
    a_page_that_fails_as_a_whole_waits_for_another_build on [sqlite],
    no_event_is_stored_until_a_relay_handles_it,
    the_root_of_an_aggregate_can_be_read on [sqlite],
    a_start_refuses_invalid_backfills on [sqlite],
    a_backfill_without_a_run_sends_no_statement on [sqlite],
    a_run_needs_only_the_relays_role_and_two_privileges on [postgres, mysql],
    a_run_waits_while_row_level_security_hides_rows on [postgres],
    a_run_waits_while_a_policy_behind_a_view_hides_rows on [postgres],
    a_policy_of_a_partition_hides_no_rows_from_a_run on [postgres],
    a_run_works_behind_a_pooler on [postgres],
}

async fn each_row_gets_its_events_once_with_its_key_and_version(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 620).await;
    let with_header = Backfill::new(NAME, |row: &account::Model, events| {
        bank::raise_found(row, events);
        events.set_header("tenant", format!("t{}", row.id));
    })
    .deliver_to_all();
    let mut relay = with_mirror().backfill(with_header).test_relay(db).await.unwrap();
    relay.drain().await;
    assert_eq!((database.count("outbox").await, backfill().latest_run(db).await.unwrap()), (0, None));

    let started = backfill().start(db).await.unwrap();
    let drained = relay.drain().await;
    drained.assert_all_dispatched();
    drained.assert_no_warnings();
    assert_eq!(bank::differences(db).await, []);
    let run = latest_run(db).await;
    assert_eq!(
        (run.state, run.rows, run.events, run.total_rows),
        (BackfillState::Finished, 620, 620, Some(620))
    );

    let stored = Stored::of(relay.store()).await;
    let event =
        &stored.rows().iter().find(|row| row.envelope.aggregate_id.as_deref() == Some("9")).unwrap().envelope;
    assert_eq!((event.ordering_key.as_deref(), event.aggregate_version), (Some("bank-account/9"), Some(7)));
    assert_eq!(event.headers, [("tenant".to_owned(), "t9".to_owned())].into());
    assert_eq!(event.correlation_id, Some(started.id.to_string()));
    assert_eq!(stored.rows().len(), 620);
    for untouched in ["outbox_keys", "outbox_numbers", "bank_accounts WHERE version <> 7"] {
        assert_eq!(database.count(untouched).await, 0, "{untouched}");
    }
}

async fn one_of_several_replicas_starts_a_run_once(database: &TestDatabase) {
    let (db, backfill) = (&database.db, backfill());
    bank::create(db, 3).await;
    let started = join_all((0..5).map(|_| backfill.start_once(db))).await;
    assert_eq!(started.into_iter().filter(|started| *started.as_ref().unwrap()).count(), 1);
    with_mirror().backfill(backfill.clone()).test_relay(db).await.unwrap().drain().await;
    assert!(!backfill.start_once(db).await.unwrap());
    assert_eq!((latest_run(db).await.state, database.count("outbox").await), (BackfillState::Finished, 3));
}

async fn a_run_of_an_empty_table_finishes(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 0).await;
    backfill().start(db).await.unwrap();
    with_mirror().backfill(backfill()).test_relay(db).await.unwrap().drain().await.assert_no_warnings();
    assert_eq!(latest_run(db).await.percent(), Some(100));
}

async fn a_run_ends_at_the_highest_key_of_its_start(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 5).await;
    backfill().start(db).await.unwrap();
    // Without a handler, the run begins and then waits.
    options().backfill(backfill()).test_relay(db).await.unwrap().drain().await;
    bank::fill(db, 6..=9).await;
    with_mirror().backfill(backfill()).test_relay(db).await.unwrap().drain().await;
    assert_eq!(
        (latest_run(db).await.state, database.count("bank_mirror").await),
        (BackfillState::Finished, 5)
    );
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "bank.statement-found", version = 1)]
struct StatementFound {
    text: String,
}

async fn rows_that_fail_are_left_out_and_the_run_continues(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 501).await;
    db.execute_unprepared("UPDATE bank_accounts SET balance = NULL WHERE id = 2").await.unwrap();
    let failing = Backfill::new(NAME, |row: &account::Model, events| {
        bank::raise_found(row, events);
        // The last page has only this row.
        assert_ne!(row.id, 501, "no last row");
        if row.id == 3 {
            events.raise(StatementFound { text: "x".repeat(2 << 20) });
        }
    })
    .deliver_to_all();
    backfill().start(db).await.unwrap();
    let drained = with_mirror().backfill(failing).test_relay(db).await.unwrap().drain().await;

    let run = latest_run(db).await;
    assert_eq!((run.state, run.rows, run.left_out), (BackfillState::Finished, 498, 3));
    assert_eq!(database.count("bank_mirror WHERE id NOT IN (2, 3, 501)").await, 498);
    assert_eq!(database.count("outbox").await, 498);
    for (key, reason) in [("2", "can't be decoded"), ("3", "bytes"), ("501", "no last row")] {
        assert!(run.left_out_rows.iter().any(|row| row.key == key && row.reason.contains(reason)), "{run:?}");
    }
    assert!(drained.warnings[0].contains("3 rows were left out"), "{:?}", drained.warnings);
}

async fn a_page_that_fails_as_a_whole_waits_for_another_build(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 0).await;
    for (rows, first_bad) in [(1..=3, 1), (4..=530, 501)] {
        bank::fill(db, rows).await;
        let broken = Backfill::new(NAME, move |row: &account::Model, events| {
            assert!(row.id < first_bad, "broken");
            bank::raise_found(row, events);
        })
        .deliver_to_all();
        backfill().start(db).await.unwrap();
        let drained = with_mirror().backfill(broken).test_relay(db).await.unwrap().drain().await;
        assert!(drained.warnings[0].contains("a whole page would be left out"), "{:?}", drained.warnings);
        assert!(latest_run(db).await.is_running());

        with_mirror().backfill(backfill()).test_relay(db).await.unwrap().drain().await.assert_no_warnings();
        assert_eq!(bank::differences(db).await, []);
    }
}

async fn no_event_is_stored_until_a_relay_handles_it(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let without_handler = options().backfill(backfill()).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    bank::waiting_for(db, &format!("no running relay handles or ignores {FOUND}.v1")).await;
    let error = backfill().store_page(db, sea_orm::Condition::all(), None).await.unwrap_err();
    assert!(error.to_string().contains("no running relay handles"), "{error}");
    assert_eq!(database.count("outbox").await, 0);

    // Another process has a rule for the event, but not the backfill.
    let worker = options().router(RouterBuilder::ignore::<Found>).start(db).await.unwrap();
    assert_eq!(bank::finished(db).await.events, 3);
    worker.shutdown().await.unwrap();
    without_handler.shutdown().await.unwrap();
}

async fn the_root_of_an_aggregate_can_be_read(database: &TestDatabase) {
    let db = &database.db;
    db.execute_unprepared("INSERT INTO orders (id, code, status) VALUES (4, 'a', 'placed')").await.unwrap();
    let orders = Backfill::of_aggregate::<FullOrder>("orders", |row: &orders::Model, events| {
        events.raise(OrderShipped { carrier: row.code.clone() });
    })
    .deliver_to_all();
    orders.start(db).await.unwrap();
    let options = options().router(RouterBuilder::ignore::<OrderShipped>);
    options.backfill(orders).test_relay(db).await.unwrap().drain().await.assert_all_dispatched();
    assert_eq!(database.count("outbox WHERE aggregate_type = 'order' AND aggregate_id = '4'").await, 1);
}

mod day {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "days")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub date: Date,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

impl OutboxEntity for day::Entity {
    const NAME: &str = "day";
}

async fn a_start_refuses_invalid_backfills(database: &TestDatabase) {
    let days = Backfill::new("days", |_: &day::Model, _| {}).deliver_to_all();
    let cases: [(StartOptions, _); 4] = [
        (options().backfill(days.clone()), "its key column date has the type Date"),
        (
            options().backfill(Backfill::new("--all", bank::raise_found).deliver_to_all()),
            "can't name a backfill",
        ),
        (options().backfill(backfill()).backfill(backfill()), "two backfills have the name"),
        (
            options().tables(TableNames::new().prefix("other_")).backfill(backfill()),
            "these options have other_outbox",
        ),
    ];
    for (options, expected) in cases {
        let error = options.start(&database.db).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(days.start_once(&database.db).await.is_err());
}

async fn a_backfill_without_a_run_sends_no_statement(database: &TestDatabase) {
    let mut db = database.connect().await;
    bank::create(&db, 3).await;
    backfill().start(&db).await.unwrap();
    options().store(&db).cancel_backfill(NAME, "ann").await.unwrap();
    let statements = Statements::listen(&mut db);
    let relay = with_mirror().shared_pool().backfill(backfill()).start(&db).await.unwrap();
    statements.take();

    let sent = std::cell::RefCell::new(Vec::new());
    until("the relay has read the control rows three times", async || {
        sent.borrow_mut().extend(statements.take());
        sent.borrow().iter().filter(|sql| sql.contains("'pause-all'")).count() >= 3
    })
    .await;
    relay.shutdown().await.unwrap();
    let is_own = |sql: &String| sql.contains("kind = 'backfill'") || sql.contains("FROM \"bank_accounts\"");
    assert_eq!(sent.take().into_iter().filter(is_own).collect::<Vec<_>>(), [""; 0]);
}

async fn a_run_needs_only_the_relays_role_and_two_privileges(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 3).await;
    let logins = Logins::create(database).await;
    let handler = async |_: Found| Ok::<_, HandlerError>(());
    let options = options()
        .router(move |router| router.on("index.put", handler).on("mail.send", handler))
        .backfill(Backfill::new(NAME, bank::raise_found).deliver_to(["index.put"]));
    let relay = options.start(&logins.connect("relay").await).await.unwrap();
    let store = StartOptions::new().store(&logins.connect("operator").await);
    store.start_backfill(NAME, "ann").await.unwrap();
    bank::waiting_for(db, "UPDATE to lock the rows").await;

    let grant = format!("GRANT SELECT, UPDATE ON bank_accounts TO {}", logins.login("relay"));
    db.execute_unprepared(&grant).await.unwrap();
    let run = bank::finished(db).await;
    assert_eq!(run.events, 3);
    bank::delivered(db, "").await;
    assert_eq!(store.backfill_backlog(run.id).await.unwrap(), BackfillBacklog::default());
    relay.shutdown().await.unwrap();
    logins.drop().await;
}

async fn a_run_waits_while_row_level_security_hides_rows(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 4).await;
    let logins = Logins::create(database).await;
    let login = logins.login("relay");
    let secure = format!(
        "GRANT SELECT, UPDATE ON bank_accounts TO {login}; ALTER TABLE bank_accounts ENABLE ROW LEVEL SECURITY;
         CREATE POLICY tenant ON bank_accounts USING (id < 3)"
    );
    db.execute_unprepared(&secure).await.unwrap();
    let options = options().router(RouterBuilder::ignore::<Found>).backfill(backfill());
    let relay = options.start(&logins.connect("relay").await).await.unwrap();
    backfill().start(db).await.unwrap();
    assert_eq!(bank::waiting_for(db, "row-level security can hide rows of bank_accounts").await.rows, 0);

    db.execute_unprepared(&format!("CREATE POLICY relay ON bank_accounts TO {login} USING (true)"))
        .await
        .unwrap();
    assert_eq!(bank::finished(db).await.events, 4);
    relay.shutdown().await.unwrap();
    logins.drop().await;
}

/// The login may see all rows, but the view reads them as its owner.
async fn a_run_waits_while_a_policy_behind_a_view_hides_rows(database: &TestDatabase) {
    let db = &database.db;
    bank::create(db, 4).await;
    let logins = Logins::create(database).await;
    let owner = logins.login("viewer");
    let secure = format!(
        "ALTER TABLE bank_accounts RENAME TO all_accounts; GRANT SELECT, UPDATE ON all_accounts TO {owner};
         ALTER TABLE all_accounts ENABLE ROW LEVEL SECURITY; CREATE POLICY tenant ON all_accounts USING (id < 3);
         CREATE VIEW some_accounts AS SELECT * FROM all_accounts; ALTER VIEW some_accounts OWNER TO {owner};
         CREATE VIEW bank_accounts AS SELECT * FROM some_accounts"
    );
    db.execute_unprepared(&secure).await.unwrap();
    let relay =
        options().router(RouterBuilder::ignore::<Found>).backfill(backfill()).start(db).await.unwrap();
    backfill().start(db).await.unwrap();
    let run = bank::waiting_for(db, "row-level security can hide rows of bank_accounts").await;
    assert_eq!(run.rows, 0);

    db.execute_unprepared(run.wait.unwrap().reason.split('`').nth(1).unwrap()).await.unwrap();
    assert_eq!(bank::finished(db).await.events, 4);
    relay.shutdown().await.unwrap();
    db.execute_unprepared("DROP VIEW some_accounts CASCADE").await.unwrap();
    logins.drop().await;
}

async fn a_policy_of_a_partition_hides_no_rows_from_a_run(database: &TestDatabase) {
    let db = &database.db;
    let logins = Logins::create(database).await;
    let tables = format!(
        "CREATE TABLE bank_accounts (id integer PRIMARY KEY, balance integer, version integer NOT NULL) PARTITION BY RANGE (id);
         CREATE TABLE all_accounts PARTITION OF bank_accounts DEFAULT; ALTER TABLE all_accounts ENABLE ROW LEVEL SECURITY;
         GRANT SELECT, UPDATE ON bank_accounts TO {}",
        logins.login("relay")
    );
    db.execute_unprepared(&tables).await.unwrap();
    bank::fill(db, 1..=4).await;
    let options = options().router(RouterBuilder::ignore::<Found>).backfill(backfill());
    let relay = options.start(&logins.connect("relay").await).await.unwrap();
    backfill().start(db).await.unwrap();
    assert_eq!(bank::finished(db).await.events, 4);
    relay.shutdown().await.unwrap();
    logins.drop().await;
}

/// It has one client, because the pooler of the tests may be too old to share prepared statements.
async fn a_run_works_behind_a_pooler(database: &TestDatabase) {
    bank::create(&database.db, 620).await;
    let db = connect(&behind_pooler(database), 1).await;
    let mut relay =
        options().router(RouterBuilder::ignore::<Found>).backfill(backfill()).test_relay(&db).await.unwrap();
    assert!(backfill().start_once(&db).await.unwrap());
    relay.drain().await.assert_no_warnings();
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 620);
    db.close().await.unwrap();
}
