use super::{create_tables, events, invoice, open_session, raise, ticket};
use outbox_seaorm::{Change, EventBuffer, WithEvents, on_save};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    statements::Statements,
};
use sea_orm::{
    IsolationLevel, QuerySelect, QueryTrait, Set, TransactionTrait, entity::prelude::*, sea_query::Expr,
};
use ticket::{Column, Entity};

for_each_database! {
    each_row_of_a_bulk_write_has_its_event,
    two_hundred_rows_take_a_few_statements,
    a_bulk_write_with_a_bad_row_writes_nothing,
    an_upsert_raises_what_it_did,
    an_upsert_writes_only_the_row_of_its_conflict,
    concurrent_bulk_inserts_get_their_own_rows,
    a_bulk_write_has_the_snapshot_conflicts_of_seaorm on [postgres, mysql],
}

/// Has a key that SQL can write in another form, and a unique column that can be NULL.
mod guest {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "guests")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub arrival: ChronoDateTimeUtc,
        #[sea_orm(unique)]
        pub email: Option<String>,
        pub name: String,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

#[on_save(entity = guest, name = "guest")]
fn guest_events(change: Change<'_, guest::Model>, events: &mut EventBuffer<guest::Model>) {
    raise(change, events, |guest| guest.name.clone());
}

fn paid(code: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { status: Set("paid".into()), ..ticket(code) }
}

async fn each_row_of_a_bulk_write_has_its_event(database: &TestDatabase) {
    let db = database.db.clone();
    create_tables(&db).await;
    // The futures can be sent to other threads.
    let writes = async move {
        let models = [ticket("a"), ticket("b"), paid("c"), ticket::ActiveModel { id: Set(9), ..ticket("d") }];
        assert_eq!(Entity::insert_with_events(models).exec(&db).await.unwrap().len(), 4);
        let pay = Entity::update_with_events().col_expr(Column::Status, Expr::value("paid"));
        let updated = pay.filter(Column::Id.gt(1)).filter(Column::Id.lt(9)).exec(&db).await.unwrap();
        assert_eq!(updated.iter().map(|row| (row.id, row.version)).collect::<Vec<_>>(), [(2, 2), (3, 2)]);
        let deleted = Entity::delete_with_events().filter(Column::Status.eq("new")).exec(&db).await.unwrap();
        assert_eq!(deleted.iter().map(|row| row.id).collect::<Vec<_>>(), [1, 9]);
        assert_eq!(Entity::insert_with_events([]).exec(&db).await.unwrap(), []);
        assert_eq!(Entity::delete_with_events().filter(Column::Id.eq(1)).exec(&db).await.unwrap(), []);
    };
    tokio::spawn(writes).await.unwrap();
    let expected = [
        "1 1 +a:new",
        "2 1 +b:new",
        "3 1 +c:paid",
        "9 1 +d:new",
        "2 2 b:new>b:paid",
        "1 2 -a:new",
        "9 2 -d:new",
    ];
    assert_eq!(events(database).await, expected.map(|event| format!("ticket/{event}")));
}

async fn two_hundred_rows_take_a_few_statements(database: &TestDatabase) {
    create_tables(&database.db).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for rows in [200, 1100] {
        let mut counts = Vec::new();
        Entity::insert_with_events((0..rows).map(|number| ticket(&number.to_string())))
            .exec(&db)
            .await
            .unwrap();
        counts.push(statements.take_each().len());
        invoice::Entity::insert_with_events((0..rows).map(|id| invoice(rows + id, "new")))
            .exec(&db)
            .await
            .unwrap();
        counts.push(statements.take_each().len());
        let change = ticket::ActiveModel { status: Set("paid".into()), ..Default::default() };
        Entity::update_with_events().set(change).exec(&db).await.unwrap();
        counts.push(statements.take_each().len());
        Entity::delete_with_events().exec(&db).await.unwrap();
        counts.push(statements.take_each().len());
        assert!(counts.iter().all(|count| *count <= if rows == 200 { 7 } else { 17 }), "{rows}: {counts:?}");
    }
    assert_eq!(database.count("outbox").await, 4 * 1300);
    db.close().await.unwrap();
}

async fn a_bulk_write_with_a_bad_row_writes_nothing(database: &TestDatabase) {
    create_tables(&database.db).await;
    ticket("a").insert(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    let update = |column, value: Expr| Entity::update_with_events().col_expr(column, value).exec(&tx);
    let upsert = |unique: &[Column]| {
        Entity::insert_with_events([ticket("b"), ticket("huge")]).on_conflict(unique.to_vec(), []).exec(&tx)
    };
    for (failed, reason) in [
        (Entity::insert_with_events([paid("b"), ticket("a")]).exec(&tx).await, "code"),
        (Entity::insert_with_events([ticket("b"), ticket("huge")]).exec(&tx).await, "bytes"),
        (update(Column::Status, "huge".into()).await, "bytes"),
        (update(Column::Id, 7.into()).await, "can't write id"),
        (update(Column::Version, 7.into()).await, "can't write version"),
        (upsert(&[]).await, "name the columns of a unique index"),
        (upsert(&[Column::Code]).await, "bytes"),
    ] {
        let error = failed.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    tx.commit().await.unwrap();
    assert_eq!(
        (database.count("desk_tickets WHERE status = 'new'").await, database.count("desk_tickets").await),
        (1, 1)
    );
    assert_eq!(events(database).await, ["ticket/1 1 +a:new"]);
}

async fn an_upsert_raises_what_it_did(database: &TestDatabase) {
    let db = database.db.clone();
    create_tables(&db).await;
    ticket("a").insert(&db).await.unwrap();
    let upsert = |models: Vec<_>, update: Vec<_>| {
        Entity::insert_with_events(models).on_conflict([Column::Code], update)
    };
    assert_eq!(upsert(vec![paid("a")], vec![]).exec(&db).await.unwrap()[0].status, "new");
    let rows = upsert(vec![paid("a"), paid("b"), paid("b")], vec![Column::Status]).exec(&db).await.unwrap();
    assert_eq!(rows.iter().map(|row| row.id).collect::<Vec<_>>(), [1, 2, 2]);
    // The second one finds no row, and its INSERT waits for the first.
    let first = db.begin().await.unwrap();
    ticket("c").insert(&first).await.unwrap();
    let second = upsert(vec![paid("c")], vec![Column::Status]);
    let second = async move { drop(second.exec(&db).await.unwrap()) };
    super::super::key_locks::assert_waits(database, second, async || first.commit().await.unwrap()).await;
    // Without the ids, because the INSERT that has waited uses one up.
    let events = events(database).await;
    let events: Vec<_> = events[1..].iter().map(|event| event.split_once(' ').unwrap().1).collect();
    assert_eq!(events, ["2 a:new>a:paid", "1 +b:paid", "1 +c:new", "2 c:new>c:paid"]);
}

async fn concurrent_bulk_inserts_get_their_own_rows(database: &TestDatabase) {
    create_tables(&database.db).await;
    // MySQL generates a key instead of 0, so these rows aren't found by the given keys.
    let is_mysql = database.backend == Backend::MySql;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..6 {
        let db = database.db.clone();
        writers.spawn(async move {
            for round in 0..5 {
                let isolation = (is_mysql && writer % 2 == 0).then_some(IsolationLevel::ReadCommitted);
                let tx = db.begin_with_config(isolation, None).await.unwrap();
                let codes = [0, 1, 2].map(|number| format!("{writer}-{round}-{number}"));
                let id = if is_mysql && round == 0 { Set(0) } else { sea_orm::NotSet };
                let models = codes.iter().map(|code| ticket::ActiveModel { id: id.clone(), ..ticket(code) });
                let rows = Entity::insert_with_events(models).exec(&tx).await.unwrap();
                assert_eq!(rows.into_iter().map(|row| row.code).collect::<Vec<_>>(), codes);
                tx.commit().await.unwrap();
            }
        });
    }
    writers.join_all().await;
    assert_eq!((database.count("desk_tickets").await, database.count("outbox").await), (90, 90));
}

async fn an_upsert_writes_only_the_row_of_its_conflict(database: &TestDatabase) {
    use guest::Column::{Arrival, Email, Name};
    let db = &database.db;
    db.get_schema_builder().register(guest::Entity).apply(db).await.unwrap();
    let upsert = |day: i64, email: Option<&str>, name: &str, unique, update: &[guest::Column]| {
        let arrival = Set(ChronoDateTimeUtc::from_timestamp(day * 86_400, 0).unwrap());
        let model = guest::ActiveModel { arrival, email: Set(email.map(Into::into)), name: Set(name.into()) };
        guest::Entity::insert_with_events([model]).on_conflict([unique], update.to_vec()).exec(db)
    };
    upsert(1, None, "a", Email, &[Name]).await.unwrap();
    upsert(2, None, "b", Email, &[Name]).await.unwrap();
    upsert(1, Some("x"), "c", Arrival, &[Arrival, Email, Name]).await.unwrap();
    let error = upsert(3, Some("x"), "d", Email, &[Arrival, Name]).await.unwrap_err();
    assert!(error.to_string().contains("can't write arrival"), "{error}");
    let events = events(database).await;
    assert_eq!(
        events.iter().filter_map(|event| event.rsplit(' ').next()).collect::<Vec<_>>(),
        ["+a", "+b", "a>c"]
    );
    let with_version =
        Entity::insert_with_events([ticket("a")]).on_conflict([Column::Code], [Column::Version]);
    let error = with_version.exec(db).await.unwrap_err();
    assert!(error.to_string().contains("can't write version"), "{error}");
}

#[outbox_tests::test]
async fn a_row_that_its_key_does_not_find_has_no_event() {
    let database = TestDatabase::ready(Backend::Sqlite, "save::on_save::key_form").await;
    let db = &database.db;
    db.get_schema_builder().register(guest::Entity).apply(db).await.unwrap();
    db.execute_unprepared("INSERT INTO guests VALUES (CURRENT_TIMESTAMP, NULL, 'a')").await.unwrap();
    let update = guest::Entity::update_with_events().col_expr(guest::Column::Name, "b".into());
    for failed in [guest::Entity::delete_with_events().exec(db).await, update.exec(db).await] {
        let error = failed.unwrap_err();
        assert!(error.to_string().contains("stored in another form"), "{error}");
    }
    assert_eq!((database.count("guests WHERE name = 'a'").await, database.count("outbox").await), (1, 0));
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn the_subquery_of_a_filter_spares_a_row_although_the_snapshot_is_old_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "save::on_save::subquery").await;
    let db = &database.db;
    create_tables(db).await;
    Entity::insert_with_events([ticket("a"), ticket("b")]).exec(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    assert!(invoice::Entity::find().all(&tx).await.unwrap().is_empty());
    invoice(1, "new").insert(db).await.unwrap();
    let unbilled = || Expr::cust("NOT EXISTS (SELECT 1 FROM invoices WHERE invoices.id = desk_tickets.id)");
    let update = Entity::update_with_events().col_expr(Column::Status, "old".into()).filter(unbilled());
    for written in [update.exec(&tx).await, Entity::delete_with_events().filter(unbilled()).exec(&tx).await] {
        assert_eq!(written.unwrap().iter().map(|row| row.id).collect::<Vec<_>>(), [2]);
    }
    tx.commit().await.unwrap();
    assert_eq!(events(&database).await[3..], ["ticket/2 2 b:new>b:old", "ticket/2 3 -b:old"]);
    assert_eq!(database.count("desk_tickets WHERE id = 1 AND status = 'new'").await, 1);
    database.drop().await;
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn a_locking_subquery_of_a_filter_sees_the_latest_rows_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "save::on_save::locking_subquery").await;
    create_tables(&database.db).await;
    Entity::insert_with_events([ticket("a"), ticket("b")]).exec(&database.db).await.unwrap();
    let session = open_session(&database, false).await;
    let tx = session.begin().await.unwrap();
    assert!(invoice::Entity::find().all(&tx).await.unwrap().is_empty());
    invoice(1, "new").insert(&database.db).await.unwrap();
    let invoices = invoice::Entity::find().select_only().column(invoice::Column::Id).lock_exclusive();
    let billed = Column::Id.in_subquery(invoices.into_query());
    let update = Entity::update_with_events().col_expr(Column::Status, "old".into()).filter(billed.clone());
    update.exec(&tx).await.unwrap();
    Entity::delete_with_events().filter(billed).exec(&tx).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(events(&database).await[3..], ["ticket/1 2 a:new>a:old", "ticket/1 3 -a:old"]);
    session.close().await.unwrap();
    database.drop().await;
}

/// Another transaction deletes the paid invoice after the snapshot. Only a write that selects it has a conflict.
async fn a_bulk_write_has_the_snapshot_conflicts_of_seaorm(database: &TestDatabase) {
    use invoice::{Column::Status, Entity};
    create_tables(&database.db).await;
    let table = Entity.table_name();
    database.db.execute_unprepared(&format!("CREATE INDEX by_status ON {table} (status)")).await.unwrap();
    invoice(1, "new").insert(&database.db).await.unwrap();
    let session = open_session(database, true).await;
    for status in ["new", "paid"] {
        let mut succeeded = Vec::new();
        for call in 0..4 {
            let paid = invoice(2, "paid").insert(&database.db).await.unwrap();
            let tx = session.begin().await.unwrap();
            assert_eq!(Entity::find().all(&tx).await.unwrap().len(), 2);
            paid.delete(&database.db).await.unwrap();
            let filter = if status == "new" { Status.eq(status) } else { invoice::Column::Id.eq(2) };
            let sent = Expr::value("sent");
            succeeded.push(match call {
                0 => Entity::without_events()
                    .update_many()
                    .col_expr(Status, sent)
                    .filter(filter)
                    .exec(&tx)
                    .await
                    .is_ok(),
                1 => Entity::without_events().delete_many().filter(filter).exec(&tx).await.is_ok(),
                2 => {
                    Entity::update_with_events().col_expr(Status, sent).filter(filter).exec(&tx).await.is_ok()
                }
                _ => Entity::delete_with_events().filter(filter).exec(&tx).await.is_ok(),
            });
            // After a conflict, MariaDB has already rolled back.
            drop(tx.rollback().await);
        }
        assert_eq!(succeeded[2..], succeeded[..2], "{status}");
    }
    session.close().await.unwrap();
}
