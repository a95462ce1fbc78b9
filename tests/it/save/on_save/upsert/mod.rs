/// Which row `on_conflict` updates.
mod identity;

/// Upserts of many models.
mod sets;

/// The entity of these two modules.
mod users;

use super::{super::key_locks::assert_waits, create_tables, events, invoice, open_session, raise, ticket};
use outbox_seaorm::{Change, EventBuffer, OutboxTransaction, WithEvents, on_save};
use outbox_tests::{
    database::{Backend, TestDatabase, count},
    for_each_database,
};
use sea_orm::{
    Set, TransactionTrait,
    entity::prelude::*,
    sea_query::{ExprTrait, OnConflict},
};
use ticket::{Column, Entity};

for_each_database! {
    concurrent_upserts_all_succeed_with_true_events,
    an_upsert_spares_a_row_outside_its_partial_index on [sqlite, postgres], // MySQL has no partial indexes.
    an_upsert_of_many_rows_is_one_subtransaction on [postgres],
    an_upsert_that_waits_for_a_delete_raises_an_insert,
    an_upsert_ignores_a_deleted_row_in_its_snapshot on [postgres],
    an_upsert_runs_each_trigger_once,
    an_upsert_without_true_events_is_refused,
    a_dry_run_passes_the_triggers_that_the_upsert_passes on [sqlite],
    a_generated_number_is_not_taken_for_a_key on [mysql],
    an_upsert_finds_a_binary_key_by_an_expression,
    an_upsert_undoes_no_statement_of_another_future,
    a_bulk_insert_waits_for_a_changed_parent on [mysql], // The others return the rows without a read.
}

fn with_status(code: &str, status: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { status: Set(status.into()), ..ticket(code) }
}

async fn set_status(
    db: &impl outbox_seaorm::OutboxConnection,
    code: &str,
    status: &str,
) -> Result<Vec<ticket::Model>, DbErr> {
    Entity::insert_with_events([with_status(code, status)])
        .on_conflict([Column::Code], [Column::Status])
        .exec(db)
        .await
}

async fn payloads(database: &TestDatabase) -> Vec<String> {
    events(database).await.iter().map(|event| event.rsplit(' ').next().unwrap().to_owned()).collect()
}

async fn concurrent_upserts_all_succeed_with_true_events(database: &TestDatabase) {
    const ROUNDS: usize = 20;
    create_tables(&database.db).await;
    let mut sessions = Vec::new();
    for _ in 0..4 {
        let is_mysql = database.backend == Backend::MySql;
        sessions.push(if is_mysql { open_session(database, true).await } else { database.connect().await });
    }
    for round in 0..ROUNDS {
        let mut writers = tokio::task::JoinSet::new();
        for (writer, db) in sessions.iter().cloned().enumerate() {
            writers.spawn(async move {
                let status = format!("{round}-{writer}");
                // The row is new in every second round.
                set_status(&db, &(round / 2).to_string(), &status).await.unwrap();
                let models =
                    [0, 100].map(|first| invoice(first + i32::try_from(round / 2).unwrap(), &status));
                let upsert = invoice::Entity::insert_with_events(models);
                upsert.on_conflict([invoice::Column::Id], [invoice::Column::Status]).exec(&db).await.unwrap();
            });
        }
        writers.join_all().await;
    }
    let events = events(database).await;
    assert_eq!(events.len(), ROUNDS * 4 * 3);
    let mut rows = std::collections::BTreeMap::new();
    for event in &events {
        let (before, after) = event.rsplit(' ').next().unwrap().split_once(['+', '>']).unwrap();
        assert_eq!(rows.insert(event.split(' ').next(), after).unwrap_or_default(), before, "{event}");
    }
    assert_eq!(database.count("desk_tickets WHERE version <> 8").await, 0);
    for db in sessions {
        db.close().await.unwrap();
    }
}

async fn an_upsert_spares_a_row_outside_its_partial_index(database: &TestDatabase) {
    let db = &database.db;
    let sql = "CREATE TABLE desk_tickets (id INT PRIMARY KEY, code TEXT, status TEXT, version INT);
        CREATE UNIQUE INDEX live ON desk_tickets (code) WHERE status <> 'deleted';
        INSERT INTO desk_tickets VALUES (1, 'a', 'deleted', 1)";
    db.execute_unprepared(sql).await.unwrap();
    let insert = |id, status| {
        Entity::insert_with_events([ticket::ActiveModel { id: Set(id), ..with_status("a", status) }])
    };
    let mut clause = OnConflict::column(Column::Code);
    clause.target_and_where(Expr::cust("status <> 'deleted'")).update_column(Column::Status);
    for (id, status) in [(2, "new"), (3, "paid")] {
        assert_eq!(insert(id, status).on_conflict_with(clause.clone()).exec(db).await.unwrap()[0].id, 2);
    }
    assert_eq!(events(database).await, ["ticket/2 1 +a:new", "ticket/2 2 a:new>a:paid"]);
    assert_eq!(database.count("desk_tickets WHERE status = 'deleted'").await, 1);
}

async fn an_upsert_of_many_rows_is_one_subtransaction(database: &TestDatabase) {
    create_tables(&database.db).await;
    for status in ["new", "paid"] {
        let tx = database.db.begin().await.unwrap();
        let insert = Entity::insert_with_events((0..300).map(|code| with_status(&code.to_string(), status)));
        assert_eq!(insert.on_conflict([Column::Code], [Column::Status]).exec(&tx).await.unwrap().len(), 300);
        assert_eq!(count(&tx, "(SELECT DISTINCT xmin::text FROM desk_tickets) AS writers").await, Ok(1));
        tx.commit().await.unwrap();
    }
    assert_eq!(database.count("outbox").await, 600);
}

async fn an_upsert_that_waits_for_a_delete_raises_an_insert(database: &TestDatabase) {
    let db = database.db.clone();
    create_tables(&db).await;
    let stored = invoice(1, "old").insert(&db).await.unwrap();
    let first = db.begin().await.unwrap();
    stored.delete(&first).await.unwrap();
    let second = invoice::Entity::insert_with_events([invoice(1, "new")])
        .on_conflict([invoice::Column::Id], [invoice::Column::Status]);
    let second = async move { drop(second.exec(&db).await.unwrap()) };
    assert_waits(database, second, async || first.commit().await.unwrap()).await;
    assert_eq!(payloads(database).await, ["+old", "-old", "+new"]);
}

async fn an_upsert_ignores_a_deleted_row_in_its_snapshot(database: &TestDatabase) {
    create_tables(&database.db).await;
    let stored = invoice(1, "old").insert(&database.db).await.unwrap();
    let session = open_session(database, true).await;
    let tx = session.begin().await.unwrap();
    assert_eq!(invoice::Entity::find().all(&tx).await.unwrap().len(), 1);
    stored.delete(&database.db).await.unwrap();
    for status in ["new", "paid"] {
        let upsert = invoice::Entity::insert_with_events([invoice(1, status)]);
        upsert.on_conflict([invoice::Column::Id], [invoice::Column::Status]).exec(&tx).await.unwrap();
    }
    tx.commit().await.unwrap();
    assert_eq!(payloads(database).await, ["+old", "-old", "+new", "new>paid"]);
    session.close().await.unwrap();
}

async fn an_upsert_runs_each_trigger_once(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    db.execute_unprepared("CREATE TABLE fired (name TEXT)").await.unwrap();
    // Only the database's own clause tries to insert an existing row.
    let triggers = [("BEFORE INSERT", 3), ("AFTER INSERT", 2), ("BEFORE UPDATE", 2), ("AFTER UPDATE", 2)];
    for (number, (time, _)) in triggers.iter().enumerate() {
        let create = format!("CREATE TRIGGER t{number} {time} ON desk_tickets FOR EACH ROW");
        let note = format!("INSERT INTO fired VALUES ('{time}');");
        let sql = if database.backend == Backend::Postgres {
            format!(
                "CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {note} RETURN NEW; END $$;
                {create} EXECUTE FUNCTION f{number}()"
            )
        } else {
            format!("{create} BEGIN {note} END")
        };
        db.execute_unprepared(&sql).await.unwrap();
    }
    set_status(db, "a", "new").await.unwrap();
    set_status(db, "a", "paid").await.unwrap();
    let clause = OnConflict::column(Column::Code).update_column(Column::Status).to_owned();
    let upsert = Entity::insert_with_events([with_status("b", "new"), with_status("b", "paid")]);
    assert_eq!(upsert.on_conflict_with(clause).exec(db).await.unwrap()[0].id, 2, "an update takes no id");
    for (time, expected) in triggers {
        assert_eq!(database.count(&format!("fired WHERE name = '{time}'")).await, expected, "{time}");
    }
}

async fn an_upsert_without_true_events_is_refused(database: &TestDatabase) {
    create_tables(&database.db).await;
    ticket("a").insert(&database.db).await.unwrap();
    let tx = OutboxTransaction::begin(&database.db).await.unwrap();
    let on_code = || OnConflict::column(Column::Code);
    let next = |column| Expr::col((Entity, column)).add(100);
    for (clause, reason) in [
        (on_code(), "has no action"),
        (on_code().update_column(Column::Id).to_owned(), "can't write id"),
        (on_code().value(Column::Id, next(Column::Id)).to_owned(), "can't write id"),
        (
            on_code().update_column(Column::Status).value(Column::Version, next(Column::Version)).to_owned(),
            "can't write version",
        ),
    ] {
        let upsert =
            Entity::insert_with_events([ticket("b"), ticket::ActiveModel { id: Set(50), ..ticket("a") }])
                .on_conflict_with(clause);
        let error = upsert.exec(&tx).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    let skip = Entity::insert_with_events([ticket("a")]).on_conflict_with(on_code().do_nothing().to_owned());
    assert_eq!(skip.exec(&tx).await.unwrap(), []);
    set_status(&tx, "a", "paid").await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(events(database).await, ["ticket/1 1 +a:new", "ticket/1 2 a:new>a:paid"]);
    assert_eq!(database.count("desk_tickets").await, 1);
}

/// Has a key that the application generates, and a column without equality on PostgreSQL.
mod member {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "members")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub id: Uuid,
        pub email: String,
        pub profile: Json,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

/// As in the prelude that sea-orm-cli generates.
use member::Entity as Member;

#[on_save(entity = Member, name = "member")]
fn member_events(change: Change<'_, member::Model>, events: &mut EventBuffer<member::Model>) {
    raise(change, events, |member| member.profile.to_string());
}

async fn an_upsert_finds_a_binary_key_by_an_expression(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(Member).apply(db).await.unwrap();
    let index = match database.backend {
        Backend::MySql => "ALTER TABLE members ADD lowered VARCHAR(255) AS (lower(email)) STORED UNIQUE",
        _ => "CREATE UNIQUE INDEX lowered ON members (lower(email))",
    };
    db.execute_unprepared(index).await.unwrap();
    let models = [(0, "Ann"), (1, "ANN")].map(|(number, email): (u8, _)| member::ActiveModel {
        id: Set(Uuid::from_bytes([255 - number; 16])),
        email: Set(email.into()),
        profile: Set(serde_json::json!([number])),
    });
    let mut clause = OnConflict::new();
    clause.expr(Expr::cust("lower(email)")).update_column(member::Column::Profile);
    let rows = Member::insert_with_events(models).on_conflict_with(clause).exec(db).await.unwrap();
    assert_eq!(rows[1].id, Uuid::max());
    assert_eq!(payloads(database).await, ["+[0]", "[0]>[1]"]);
}

async fn an_upsert_undoes_no_statement_of_another_future(database: &TestDatabase) {
    create_tables(&database.db).await;
    let tx = database.db.begin().await.unwrap();
    let upserts = async {
        for status in 0..10 {
            set_status(&tx, "a", &status.to_string()).await.unwrap();
        }
    };
    let others = async {
        for id in 0..100 {
            tx.execute_unprepared(&format!("INSERT INTO invoices VALUES ({id}, 'plain')")).await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    tokio::join!(Box::pin(upserts), others);
    tx.commit().await.unwrap();
    assert_eq!((database.count("invoices").await, database.count("outbox").await), (100, 10));
}

async fn a_bulk_insert_waits_for_a_changed_parent(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    invoice(1, "new").insert(db).await.unwrap();
    let parent = "ALTER TABLE desk_tickets ADD invoice INT DEFAULT 1, ADD FOREIGN KEY (invoice) REFERENCES invoices (id)";
    db.execute_unprepared(parent).await.unwrap();
    let first = db.begin().await.unwrap();
    invoice(1, "paid").update(&first).await.unwrap();
    let session = open_session(database, true).await;
    let second = async move {
        Entity::insert_with_events([ticket("a"), ticket("b")]).exec(&session).await.unwrap();
        session.close().await.unwrap();
    };
    assert_waits(database, second, async || first.commit().await.unwrap()).await;
    assert_eq!(payloads(database).await[2..], ["+a:new", "+b:new"]);
}

async fn a_dry_run_passes_the_triggers_that_the_upsert_passes(database: &TestDatabase) {
    create_tables(&database.db).await;
    let sql = "CREATE TRIGGER fixed BEFORE UPDATE OF id ON desk_tickets BEGIN SELECT RAISE(ABORT, 'fixed'); END;
        CREATE TRIGGER newer BEFORE UPDATE ON desk_tickets WHEN new.version <= old.version BEGIN SELECT RAISE(ABORT, 'old'); END";
    database.db.execute_unprepared(sql).await.unwrap();
    set_status(&database.db, "a", "new").await.unwrap();
    set_status(&database.db, "a", "paid").await.unwrap();
    assert_eq!(payloads(database).await, ["+a:new", "a:new>a:paid"]);
}

async fn a_generated_number_is_not_taken_for_a_key(database: &TestDatabase) {
    // The next number is 2, which MySQL considers equal to the key of the existing row.
    let sql = "CREATE TABLE members (id BINARY(16) DEFAULT 'a key by default' PRIMARY KEY, email TEXT, profile JSON,
            number INT AUTO_INCREMENT UNIQUE);
        INSERT INTO members VALUES ('2 is a member id', 'old', '[]', 1)";
    database.db.execute_unprepared(sql).await.unwrap();
    let model =
        member::ActiveModel { email: Set("new".into()), profile: Set(Json::Null), ..Default::default() };
    let upsert =
        Member::insert_with_events([model]).on_conflict([member::Column::Id], [member::Column::Email]);
    let error = upsert.exec(&database.db).await.unwrap_err().to_string();
    assert!(error.contains("set each column of the key"), "{error}");
    assert_eq!((database.count("members").await, database.count("outbox").await), (1, 0));
}
