use super::{Changed, create_tables, invoice, ticket};
use futures_util::FutureExt;
use outbox_seaorm::{
    Change, EventBuffer, OutboxTransaction, Raise, WithEvents, on_save,
    saving::append_for,
    testing::{WriteWatch, watch_writes},
    without_events,
};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
};
use sea_orm::{
    DbBackend, IntoActiveModel, MockDatabase, MockExecResult, Set, TransactionTrait, Update,
    entity::prelude::*,
};
use std::panic::AssertUnwindSafe;

for_each_database! {
    each_write_that_bypasses_a_save_is_named_with_its_key_and_columns,
    saves_of_all_forms_pass_also_in_other_tasks_and_after_rollbacks,
    a_column_that_a_trigger_sets_can_be_ignored,
    a_row_that_a_trigger_keeps_is_no_finding on [sqlite], // The code is the same for PostgreSQL, and MySQL can't keep one.
    the_deletes_of_an_entity_can_be_ignored on [sqlite], // No statement is involved.
    a_version_is_ignored_under_the_name_of_its_column on [sqlite], // Only names are compared.
    two_holders_of_a_shared_lock_append_without_a_deadlock on [mysql], // Only its foreign keys take that lock.
    another_database_and_a_mock_keep_their_results,
    a_database_without_the_tables_of_entities_fails_the_assertion,
}

mod sheet {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "watched_sheets")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub title: String,
        #[sea_orm(column_name = "RowVersion")]
        pub revision: i32,
    }
}

#[on_save(entity = sheet, name = "watched-sheet", version = revision)]
fn sheet_events(change: Change<'_, sheet::Model>, events: &mut EventBuffer<sheet::Model>) {
    super::raise(change, events, |sheet| sheet.title.clone());
}

/// Returns the lines of the failed assertion that name a change.
pub(super) async fn findings(watch: &WriteWatch) -> Vec<String> {
    let failure = AssertUnwindSafe(watch.assert_all_saved()).catch_unwind().await.err();
    let Some(failure) = failure else { return Vec::new() };
    let text =
        failure.downcast_ref::<String>().map_or_else(|| *failure.downcast_ref().unwrap(), String::as_str);
    let changes: Vec<_> =
        text.lines().filter_map(|line| line.strip_prefix("  ")).map(str::to_owned).collect();
    if changes.is_empty() { vec![text.to_owned()] } else { changes }
}

/// Watches a database that has the invoices 1 to 9 and the ticket 1.
async fn watch_fixtures(db: &DatabaseConnection) -> WriteWatch {
    create_tables(db).await;
    <invoice::Entity as EntityTrait>::insert_many((1..10).map(|id| invoice(id, "old")))
        .exec(db)
        .await
        .unwrap();
    ticket("a").insert(db).await.unwrap();
    watch_writes(db).await.unwrap()
}

fn status(text: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { id: Set(1), status: Set(text.into()), ..Default::default() }
}

async fn append_for_invoice(tx: &impl outbox_seaorm::extend::Transaction, id: i32) {
    append_for(tx, &invoice::Model { id, status: String::new() }, Changed("by hand".into())).await.unwrap();
}

async fn each_write_that_bypasses_a_save_is_named_with_its_key_and_columns(database: &TestDatabase) {
    let (db, watch) = (&database.db, watch_fixtures(&database.db).await);
    let sql = async |sql: &str| db.execute_unprepared(sql).await.unwrap();
    sql("UPDATE desk_tickets SET code = 'b', status = 'secret', version = 9").await;
    Update::one(invoice(1, "builder")).exec(db).await.unwrap();
    <invoice::Entity as EntityTrait>::delete_many().filter(invoice::Column::Id.eq(2)).exec(db).await.unwrap();
    // A later save doesn't hide a write, nor does an earlier one.
    sql("UPDATE invoices SET status = 'raw' WHERE id IN (3, 4)").await;
    invoice(3, "old").update(db).await.unwrap();
    invoice(4, "raw").delete(db).await.unwrap();
    invoice(5, "saved").update(db).await.unwrap();
    let tx = OutboxTransaction::begin(db).await.unwrap();
    append_for_invoice(&tx, 6).await;
    tx.commit().await.unwrap();
    sql("UPDATE invoices SET status = 'later' WHERE id IN (5, 6)").await;
    // A save that was rolled back doesn't account for the same write.
    let tx = db.begin().await.unwrap();
    invoice(7, "same").update(&tx).await.unwrap();
    tx.rollback().await.unwrap();
    sql("UPDATE invoices SET status = 'same' WHERE id = 7").await;
    sql("UPDATE invoices SET id = 18 WHERE id = 8").await;

    let mut expected = [1, 3, 4, 5, 6, 7].map(|id| format!("invoice {id}: changed status")).to_vec();
    let others = [
        "invoice 18: inserted",
        "invoice 2: deleted",
        "invoice 8: deleted",
        "ticket 1: changed code, status",
    ];
    expected.extend(others.map(str::to_owned));
    expected.sort();
    assert_eq!(findings(&watch).await, expected);
    assert_eq!(
        findings(&watch_writes(db).await.unwrap()).await,
        [""; 0],
        "a new watch begins with the current rows"
    );
}

async fn saves_of_all_forms_pass_also_in_other_tasks_and_after_rollbacks(database: &TestDatabase) {
    let (db, watch) = (&database.db, watch_fixtures(&database.db).await);
    ticket::ActiveModel { version: Set(1), ..status("raising") }
        .raising(Changed("raised".into()))
        .update(db)
        .await
        .unwrap();
    without_events(invoice(1, "quiet").update(db)).await.unwrap();
    invoice(2, "late").update(db).await.unwrap_err();
    invoice(2, "huge").update(db).await.unwrap_err();
    let other_pool = database.connect().await;
    tokio::spawn(async move { invoice(3, "spawned").update(&other_pool).await }).await.unwrap().unwrap();
    invoice::Entity::insert_with_events((10..1_200).map(|id| invoice(id, "bulk"))).exec(db).await.unwrap();
    invoice::Entity::delete_with_events().filter(invoice::Column::Id.gt(20)).exec(db).await.unwrap();

    let tx = db.begin().await.unwrap();
    ActiveModelTrait::delete(invoice(4, "old"), &tx).await.unwrap();
    tx.execute_unprepared("UPDATE invoices SET status = 'raw' WHERE id = 5").await.unwrap();
    append_for_invoice(&tx, 5).await;
    append_for_invoice(&tx, 6).await;
    tx.execute_unprepared("DELETE FROM invoices WHERE id = 6").await.unwrap();
    tx.execute_unprepared("UPDATE desk_tickets SET status = 'raw'").await.unwrap();
    let stored = ticket::Entity::find().one(&tx).await.unwrap().unwrap();
    append_for(&tx, &stored, Changed("by hand".into())).await.unwrap();
    tx.commit().await.unwrap();
    invoice(6, "again").insert(db).await.unwrap();
    watch.assert_all_saved().await;
}

async fn a_column_that_a_trigger_sets_can_be_ignored(database: &TestDatabase) {
    let (db, watch) = (&database.db, watch_fixtures(&database.db).await);
    let update = "UPDATE desk_tickets SET status = new.status;";
    let trigger = "CREATE TRIGGER copy AFTER UPDATE ON invoices FOR EACH ROW";
    let sql = match database.backend {
        Backend::Postgres => format!(
            "CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN {update} RETURN new; END'; {trigger} EXECUTE FUNCTION copy()"
        ),
        _ => format!("{trigger} BEGIN {update} END"),
    };
    db.execute_unprepared(&sql).await.unwrap();
    invoice(1, "paid").update(db).await.unwrap();
    let watch = watch.ignore(invoice::Column::Status);
    assert_eq!(findings(&watch).await, ["ticket 1: changed status"]);
    watch.ignore(ticket::Column::Status).assert_all_saved().await;
}

async fn a_row_that_a_trigger_keeps_is_no_finding(database: &TestDatabase) {
    let (db, watch) = (&database.db, watch_fixtures(&database.db).await);
    let trigger = "CREATE TRIGGER keep BEFORE DELETE ON invoices BEGIN SELECT RAISE(IGNORE); END";
    db.execute_unprepared(trigger).await.unwrap();
    let tx = db.begin().await.unwrap();
    without_events(ActiveModelTrait::delete(invoice(1, "old"), &tx)).await.unwrap();
    tx.commit().await.unwrap();
    watch.assert_all_saved().await;
}

async fn the_deletes_of_an_entity_can_be_ignored(database: &TestDatabase) {
    let watch = watch_fixtures(&database.db).await.ignore_deletes(invoice::Entity);
    let sql = "DELETE FROM invoices WHERE id = 1; UPDATE invoices SET status = 'raw' WHERE id = 2; DELETE FROM desk_tickets";
    database.db.execute_unprepared(sql).await.unwrap();
    assert_eq!(findings(&watch).await, ["invoice 2: changed status", "ticket 1: deleted"]);
}

async fn a_version_is_ignored_under_the_name_of_its_column(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(sheet::Entity).apply(db).await.unwrap();
    let watch = watch_writes(db).await.unwrap();
    sheet::ActiveModel { title: Set("a".into()), ..Default::default() }.insert(db).await.unwrap();
    db.execute_unprepared("UPDATE watched_sheets SET title = 'raw', RowVersion = 9").await.unwrap();
    assert_eq!(findings(&watch).await, ["watched-sheet 1: changed title"]);
}

async fn two_holders_of_a_shared_lock_append_without_a_deadlock(database: &TestDatabase) {
    let watch = watch_fixtures(&database.db).await;
    let (first, second) = (database.db.begin().await.unwrap(), database.db.begin().await.unwrap());
    for tx in [&first, &second] {
        tx.execute_unprepared("SELECT id FROM invoices WHERE id = 1 LOCK IN SHARE MODE").await.unwrap();
    }
    let append = async |tx: sea_orm::DatabaseTransaction| {
        append_for_invoice(&tx, 1).await;
        tx.commit().await.unwrap();
    };
    tokio::join!(append(first), append(second));
    watch.assert_all_saved().await;
}

/// Appends an event for a row in the transaction of a mock, which has just the results for that.
async fn append_on_mock() -> usize {
    let stored = ticket::Model { id: 7, code: "a".into(), status: "new".into(), version: 1 };
    let results = vec![MockExecResult { last_insert_id: 0, rows_affected: 1 }; 2];
    let mock =
        MockDatabase::new(DbBackend::Postgres).append_query_results([[stored.clone()], [stored.clone()]]);
    let db = mock.append_exec_results(results).into_connection();
    let tx = db.begin().await.unwrap();
    append_for(&tx, &stored, Changed("by hand".into())).await.unwrap();
    tx.commit().await.unwrap();
    stored.into_active_model().reset_all().update(&db).await.unwrap();
    db.into_transaction_log().iter().map(|transaction| transaction.statements().len()).sum()
}

async fn another_database_and_a_mock_keep_their_results(database: &TestDatabase) {
    let watched = TestDatabase::empty(database.backend, "save::watch::other").await;
    create_tables(&watched.db).await;
    let watch = watch_writes(&watched.db).await.unwrap();
    assert_eq!(append_on_mock().await, 6);

    create_tables(&database.db).await;
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    invoice(1, "new").insert(&tx).await.unwrap();
    append_for_invoice(&tx, 1).await;
    tx.commit().await.unwrap();
    invoice(1, "paid").update(&database.db).await.unwrap();
    assert_eq!(
        (database.count("invoices WHERE status = 'paid'").await, database.count("outbox").await),
        (1, 3)
    );
    watch.assert_all_saved().await;
    watched.drop().await;
}

async fn a_database_without_the_tables_of_entities_fails_the_assertion(database: &TestDatabase) {
    let found = findings(&watch_writes(&database.db).await.unwrap()).await.concat();
    assert!(found.contains("nothing was checked"), "{found}");
}
