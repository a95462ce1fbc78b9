use super::{accepting, execute, findings, refusal};
use chrono::DateTime;
use outbox_core::{EventName, OutboxOperator, OutboxStore, spi::ClaimRequest};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    conformance::{BESIDE, repeating, request},
    database::{Backend, TestDatabase},
    events::placed_many,
    for_each_database, for_each_server,
    handed_over::{deliveries, handed_over},
    logins::Logins,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::TransactionTrait;

for_each_database! {
    missing_indexes_of_the_deliveries_are_reported,
    a_probe_moves_few_deliveries_out_of_the_queue,
    a_catch_up_keeps_a_delivery_whose_event_is_purged_meanwhile,
}

for_each_server! {
    a_relay_does_not_start_without_the_unique_index_of_the_deliveries,
    deliveries_without_transactions_or_a_log_are_reported,
    a_session_that_has_locked_a_delivery_is_reported,
}

async fn missing_indexes_of_the_deliveries_are_reported(database: &TestDatabase) {
    let db = &database.db;
    for (table, index) in [("outbox_deliveries", "live_key"), ("outbox_delivery_attempts", "at")] {
        let on = if database.backend == Backend::MySql { format!(" ON {table}") } else { String::new() };
        execute(db, &format!("DROP INDEX {table}_{index}{on}")).await;
    }
    let missing = findings(db, "index-missing").await;
    assert_eq!(missing.len(), 2, "{missing:?}");
    for finding in missing {
        execute(db, &finding.fix).await;
    }
    assert_eq!(findings(db, "index-missing").await, []);
}

async fn a_probe_moves_few_deliveries_out_of_the_queue(database: &TestDatabase) {
    let (subject, db) = (Sql::new(database), &database.db);
    let events: Vec<_> = placed_many(6_000).into_iter().map(|event| event.with_ordering_key("k")).collect();
    outbox_tests::subject::append(db, &events).await;
    let columns = "message_id, event_version, ordering_key, ordered, occurred_at, headers, payload";
    let copy = format!(
        "INSERT INTO outbox_deliveries (event_type, {columns}) SELECT '@mail.send:a.b', {columns} FROM outbox"
    );
    execute(db, &format!("{copy} ORDER BY id")).await;
    // The first one waits for its handler.
    let later = "'2999-01-01 00:00:00'";
    execute(
        db,
        &format!("UPDATE outbox_deliveries SET available_at = {later}, turn_at = {later} WHERE id = 1"),
    )
    .await;
    let probe = ClaimRequest { routes: &[EventName::new("@mail.send:a.b", 1)], ..request(1) };
    assert_eq!(subject.store().claim_ordered(&probe, BESIDE).await.unwrap().rows, []);
    let moved = database.count("outbox_deliveries WHERE turn_at > available_at").await;
    assert!((2_000..=2_002).contains(&moved), "{moved}");
}

async fn a_catch_up_keeps_a_delivery_whose_event_is_purged_meanwhile(database: &TestDatabase) {
    handed_over(database).await;
    let (db, before) = (&database.db, deliveries(database, "fax.send").await);
    // The trigger purges at the worst moment: after the old deliveries are deleted, and before the events are copied.
    let purge = "BEGIN DELETE FROM outbox WHERE id = 2;";
    let action = if database.backend == Backend::Postgres {
        let function = "CREATE FUNCTION purge() RETURNS trigger LANGUAGE plpgsql";
        execute(db, &format!("{function} AS '{purge} RETURN NULL; END'")).await;
        "EXECUTE FUNCTION purge()".to_owned()
    } else {
        format!("{purge} END")
    };
    execute(db, &format!("CREATE TRIGGER purges AFTER DELETE ON outbox_deliveries FOR EACH ROW {action}"))
        .await;
    let request = repeating("fax.send", DateTime::UNIX_EPOCH);
    let error = SeaOrmStore::new(db.clone()).catch_up(&request, "ann", None).await.unwrap_err();
    assert!(error.to_string().contains("a purge keeps deleting the events"), "{error}");
    assert_eq!((before.len(), deliveries(database, "fax.send").await), (3, before));
}

async fn a_relay_does_not_start_without_the_unique_index_of_the_deliveries(database: &TestDatabase) {
    let (db, kind) = (&database.db, if database.backend == Backend::MySql { "INDEX" } else { "CONSTRAINT" });
    execute(db, &format!("ALTER TABLE outbox_deliveries DROP {kind} outbox_deliveries_message_id")).await;
    assert!(refusal(db).await.contains("has lost its unique index on (message_id, event_type, replay)"));
    execute(db, &findings(db, "index-missing").await[0].fix).await;
    accepting(db).pass().await.unwrap();
}

async fn deliveries_without_transactions_or_a_log_are_reported(database: &TestDatabase) {
    let mysql = "DROP INDEX outbox_deliveries_message_id, DROP INDEX outbox_deliveries_live, \
        DROP INDEX outbox_deliveries_live_key, DROP INDEX outbox_deliveries_problem, ENGINE = MyISAM";
    let change = if database.backend == Backend::MySql { mysql } else { "SET UNLOGGED" };
    execute(&database.db, &format!("ALTER TABLE outbox_deliveries {change}")).await;
    let found = findings(&database.db, "table-unsafe").await;
    assert!(found.len() == 1 && found[0].what.contains("outbox_deliveries"), "{found:?}");
}

async fn a_session_that_has_locked_a_delivery_is_reported(database: &TestDatabase) {
    handed_over(database).await;
    let (id, tx) = (deliveries(database, "fax.send").await.remove(0), database.db.begin().await.unwrap());
    execute(&tx, &format!("SELECT id FROM outbox_deliveries WHERE id = {} FOR UPDATE", &id[1..])).await;
    until("the doctor names the delivery", async || {
        let found = findings(&database.db, "rows-locked").await;
        found.iter().flat_map(|finding| &finding.subject.rows).any(|row| row.to_string() == id)
    })
    .await;
    tx.rollback().await.unwrap();
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_sequence_of_the_deliveries_that_is_behind_is_repaired() {
    let database = TestDatabase::ready(Backend::Postgres, "deliveries_behind").await;
    let db = &database.db;
    handed_over(&database).await;
    execute(db, "ALTER TABLE outbox_deliveries ALTER COLUMN id RESTART WITH 1").await;
    assert_eq!(findings(db, "sequence-behind").await.len(), 1);
    accepting(db).pass().await.unwrap();
    assert_eq!(findings(db, "sequence-behind").await, []);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_relay_does_not_start_if_a_policy_hides_the_deliveries() {
    let database = TestDatabase::ready(Backend::Postgres, "deliveries_hidden").await;
    let logins = Logins::create(&database).await;
    let db = logins.connect("relay").await;
    execute(&database.db, "ALTER TABLE outbox_deliveries ENABLE ROW LEVEL SECURITY").await;
    assert!(refusal(&db).await.contains("row-level security hides rows of \"outbox_deliveries\""));
    db.close().await.unwrap();
    logins.drop().await;
    database.drop().await;
}
