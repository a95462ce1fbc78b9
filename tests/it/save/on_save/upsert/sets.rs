use super::{
    super::{open_session, raise},
    payloads,
    users::{ActiveModel, Column, Entity, by_mail, create, create_usual, user},
};
use outbox_seaorm::{Change, EventBuffer, WithEvents, on_save, without_events};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    statements::Statements,
};
use sea_orm::{IntoActiveModel, Iterable, Set, TransactionTrait, entity::prelude::*, sea_query::OnConflict};

for_each_database! {
    a_thousand_rows_take_at_most_thirty_statements,
    the_clause_of_seaorm_is_run_on_sets on [sqlite, postgres], // MySQL's clause has no target.
    rows_events_and_generated_ids_follow_the_order_of_the_models,
    calls_with_the_same_rows_in_opposite_orders_do_not_deadlock on [postgres, mysql], // SQLite has one writer.
    concurrent_calls_with_overlapping_rows_all_succeed,
    a_model_can_depend_on_an_earlier_one,
    an_update_makes_room_for_a_later_model_whatever_the_constraint,
    spellings_that_only_the_collation_equates_are_written_in_order on [mysql],
    large_values_are_split_over_statements,
    each_type_of_column_is_updated_in_a_set,
    an_upsert_without_events_needs_no_table_of_the_outbox,
    an_upsert_sees_rows_that_have_changed_since_the_snapshot on [mysql],
}

fn numbered(numbers: impl Iterator<Item = usize>, name: &str) -> Vec<ActiveModel> {
    numbers.map(|number| user(&format!("{number}@a"), &format!("{name}-{number}"), name)).collect()
}

async fn a_thousand_rows_take_at_most_thirty_statements(database: &TestDatabase) {
    create_usual(database).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let mut counts = Vec::new();
    // Every second of the mixed rows is new.
    for (name, step) in [("new", 2), ("existing", 2), ("mixed", 1)] {
        let models = numbered((0..1_000).map(|number| number * step), name);
        assert_eq!(by_mail(&db, models, &[Column::Name, Column::Nick]).await.unwrap().len(), 1_000);
        counts.push(statements.take().len());
        assert_eq!(
            database.count(&format!("users WHERE name = '{name}' AND nick LIKE '{name}-%'")).await,
            1_000
        );
    }
    let expected = match database.backend {
        Backend::Postgres => [19, 13, 17],
        Backend::MySql => [19, 19, 20],
        Backend::Sqlite => [11, 11, 11],
    };
    assert_eq!(counts, expected, "for new, existing and mixed rows");
    assert_eq!((database.count("users").await, database.count("outbox").await), (1_500, 3_000));
    db.close().await.unwrap();
}

async fn the_clause_of_seaorm_is_run_on_sets(database: &TestDatabase) {
    create_usual(database).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let mut append = OnConflict::column(Column::Mail);
    append.value(Column::Name, Expr::cust("users.name || excluded.name"));
    let unless_first = append.clone().action_and_where(Expr::cust("users.id > 1")).to_owned();
    let skip = OnConflict::column(Column::Mail).do_nothing().to_owned();
    let mut counts = Vec::new();
    for (name, step, clause, returned) in [
        ("a", 2, &append, 1_000),
        ("b", 2, &append, 1_000),
        ("c", 1, &unless_first, 999),
        ("d", 3, &skip, 499),
    ] {
        let insert = Entity::insert_with_events(numbered((0..1_000).map(|number| number * step), name));
        assert_eq!(
            insert.on_conflict_with(clause.clone()).exec(&db).await.unwrap().len(),
            returned,
            "{name}"
        );
        counts.push(statements.take().len());
    }
    let expected = if database.backend == Backend::Postgres { [19, 13, 17, 11] } else { [11, 11, 11, 7] };
    assert_eq!(counts, expected, "for new, existing, mixed and skipped rows");
    assert_eq!(payloads(database).await[2_000..2_003], ["+c-1:c", "a-2:ab>a-2:abc", "+c-3:c"]);
    db.close().await.unwrap();
}

async fn rows_events_and_generated_ids_follow_the_order_of_the_models(database: &TestDatabase) {
    create_usual(database).await;
    by_mail(&database.db, numbered([7, 2].into_iter(), "a"), &[]).await.unwrap();
    let mut models = numbered([9, 2, 8, 7, 1, 9].into_iter(), "b");
    models[5].name = Set("c".into());
    let rows = by_mail(&database.db, models, &[Column::Name]).await.unwrap();
    assert_eq!(rows.iter().map(|row| row.id).collect::<Vec<_>>(), [3, 2, 4, 1, 5, 3]);
    let events =
        ["+a-7:a", "+a-2:a", "+b-9:b", "a-2:a>a-2:b", "+b-8:b", "a-7:a>a-7:b", "+b-1:b", "b-9:b>b-9:c"];
    assert_eq!(payloads(database).await, events);
}

/// More rows than fit into one statement, so that no statement's own order can prevent the deadlock.
async fn calls_with_the_same_rows_in_opposite_orders_do_not_deadlock(database: &TestDatabase) {
    create_usual(database).await;
    let is_mysql = database.backend == Backend::MySql;
    let sessions = [open_session(database, is_mysql).await, open_session(database, is_mysql).await];
    let clause = OnConflict::column(Column::Mail).update_column(Column::Name).to_owned();
    // New, existing and mixed rows, and then the same with SeaORM's clause.
    for (round, rows) in [0..600, 0..600, 300..900, 900..950, 900..950, 925..975].into_iter().enumerate() {
        let upsert = async |db: &DatabaseConnection, mut models: Vec<ActiveModel>, side| {
            for model in &mut models {
                model.name = Set(format!("{side}{round}"));
            }
            let insert = Entity::insert_with_events(models);
            let upsert = match round {
                0..3 => insert.on_conflict([Column::Mail], [Column::Name]),
                _ => insert.on_conflict_with(clause.clone()),
            };
            upsert.exec(db).await.unwrap().len()
        };
        let written = tokio::join!(
            Box::pin(upsert(&sessions[0], numbered(rows.clone(), "u"), "up")),
            Box::pin(upsert(&sessions[1], numbered(rows.clone().rev(), "u"), "down"))
        );
        assert_eq!(written, (rows.len(), rows.len()));
    }
    assert_eq!((database.count("users").await, database.count("outbox").await), (975, 3_900));
    for db in sessions {
        db.close().await.unwrap();
    }
}

/// The table begins empty, where MySQL would rather scan and lock all rows than use an index.
async fn concurrent_calls_with_overlapping_rows_all_succeed(database: &TestDatabase) {
    const ROUNDS: usize = 12;
    create_usual(database).await;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..4 {
        let db = open_session(database, database.backend == Backend::MySql).await;
        writers.spawn(async move {
            let mut rng = fastrand::Rng::with_seed(writer);
            for round in 1..=ROUNDS {
                let mut numbers = (0..round * 10).filter(|_| rng.u8(..4) > 0).collect::<Vec<_>>();
                rng.shuffle(&mut numbers);
                let mut models = numbered(numbers.into_iter(), "u");
                for model in &mut models {
                    model.name = Set(format!("{writer}-{round}"));
                }
                by_mail(&db, models, &[Column::Name]).await.unwrap();
            }
            db.close().await.unwrap();
        });
    }
    writers.join_all().await;
    let mut rows = std::collections::BTreeMap::new();
    for event in &payloads(database).await {
        let (before, after) = event.split_once(['+', '>']).unwrap();
        let nick = after.split(':').next().unwrap().to_owned();
        assert_eq!(rows.insert(nick, after.to_owned()).unwrap_or_default(), before, "{event}");
    }
    assert_eq!(database.count("users").await, i64::try_from(rows.len()).unwrap());
}

async fn a_model_can_depend_on_an_earlier_one(database: &TestDatabase) {
    create_usual(database).await;
    let model = |id: i32, nick, inviter| ActiveModel {
        id: Set(id),
        inviter: Set(inviter),
        ..user(&id.to_string(), nick, "")
    };
    let update = [Column::Nick, Column::Inviter];
    let parents_first = [model(3, "c", None), model(2, "b", Some(3)), model(1, "a", Some(2))];
    by_mail(&database.db, parents_first, &update).await.unwrap();
    // Each takes the nick that the one before it gives up, and then a row refers to a new one.
    let models = [
        model(3, "d", None),
        model(2, "c", None),
        model(1, "b", None),
        model(4, "a", None),
        model(3, "d", Some(4)),
    ];
    by_mail(&database.db, models, &update).await.unwrap();
    by_mail(&database.db, [model(5, "e", None), model(1, "b", Some(5))], &update).await.unwrap();
    assert_eq!(payloads(database).await[3..], ["c:>d:", "b:>c:", "a:>b:", "+a:", "d:>d:", "+e:", "b:>b:"]);
}

async fn an_update_makes_room_for_a_later_model_whatever_the_constraint(database: &TestDatabase) {
    // The table allows one user whose name is `active` or `pending`.
    let constraint = match database.backend {
        Backend::Postgres => {
            "ALTER TABLE users ADD EXCLUDE (state WITH =) WHERE (name IN ('active', 'pending'))"
        }
        Backend::MySql => {
            "ALTER TABLE users ADD slot INT AS (IF(name IN ('active', 'pending'), 1, NULL)) STORED UNIQUE"
        }
        Backend::Sqlite => "CREATE UNIQUE INDEX slot ON users (state) WHERE name IN ('active', 'pending')",
    };
    create(database, "VARCHAR(99) UNIQUE", constraint).await;
    let upsert = |models: [ActiveModel; 2]| by_mail(&database.db, models, &[Column::Name]);
    upsert([user("a", "a", "active"), user("b", "b", "closed")]).await.unwrap();
    upsert([user("a", "a", "closed"), user("c", "c", "pending")]).await.unwrap();
    upsert([user("c", "c", "closed"), user("a", "a", "active")]).await.unwrap();
    upsert([user("b", "b", "changed"), user("d", "d", "pending")]).await.unwrap_err();
    let events = ["a:active>a:closed", "+c:pending", "c:pending>c:closed", "a:closed>a:active"];
    assert_eq!(payloads(database).await[2..], events);
    assert_eq!(database.count("users WHERE name = 'changed'").await, 0);
}

async fn spellings_that_only_the_collation_equates_are_written_in_order(database: &TestDatabase) {
    create(database, "VARCHAR(99) COLLATE utf8mb4_unicode_ci UNIQUE", "").await;
    for names in [["1", "2"], ["3", "4"]] {
        let models = [user("rené", "a", names[0]), user("rene", "b", names[1])];
        by_mail(&database.db, models, &[Column::Name]).await.unwrap();
    }
    assert_eq!(payloads(database).await, ["+a:1", "a:1>a:2", "a:2>a:3", "a:3>a:4"]);
}

async fn large_values_are_split_over_statements(database: &TestDatabase) {
    create_usual(database).await;
    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    for letter in ["a", "b"] {
        let mut models = numbered(0..5, letter);
        for model in &mut models {
            model.name = Set(letter.repeat(1 << 20));
        }
        by_mail(&db, models, &[Column::Name]).await.unwrap();
    }
    // PostgreSQL pads three rows to four.
    let limit = if database.backend == Backend::Postgres { 5 << 20 } else { 4 << 20 };
    assert!(statements.take_filled().iter().all(|sql| sql.len() < limit));
    assert_eq!(database.count("users WHERE substr(name, 1, 1) = 'b'").await, 5);
    db.close().await.unwrap();
}

/// Has a key of two columns, and so many columns that an update of 500 rows has too many parameters.
mod sample {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, EnumIter, DeriveActiveEnum)]
    #[sea_orm(rs_type = "String", db_type = "Enum", enum_name = "side")]
    pub(super) enum Side {
        #[sea_orm(string_value = "left")]
        Left,
        #[sea_orm(string_value = "right")]
        Right,
    }

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "samples")]
    pub(super) struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub series: Uuid,
        #[sea_orm(primary_key, auto_increment = false)]
        pub number: i32,
        pub side: Side,
        pub other_side: Option<Side>,
        pub is_odd: bool,
        pub small: i16,
        pub large: i64,
        pub optional: Option<i32>,
        pub single: f32,
        pub double: f64,
        #[sea_orm(column_type = "Decimal(Some((12, 4)))")]
        pub price: Decimal,
        pub text: String,
        pub note: Option<String>,
        #[sea_orm(column_type = "Blob")]
        pub bytes: Vec<u8>,
        pub id: Uuid,
        pub other_id: Option<Uuid>,
        pub json: Json,
        #[sea_orm(column_type = "JsonBinary")]
        pub other_json: Option<Json>,
        pub day: ChronoDate,
        pub time: ChronoTime,
        pub local: ChronoDateTime,
        pub at: Option<ChronoDateTimeUtc>,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}
}

#[on_save(entity = sample, name = "sample")]
fn sample_events(change: Change<'_, sample::Model>, events: &mut EventBuffer<sample::Model>) {
    raise(change, events, |sample| sample.text.clone());
}

fn sample(number: i16, round: i16) -> sample::Model {
    let small = number + round;
    let is_odd = small % 2 == 1;
    let at = ChronoDateTimeUtc::from_timestamp(1_700_000_000 + i64::from(small) * 90_001, 0).unwrap();
    let id = Uuid::from_u128(u128::MAX - u128::from(small.cast_unsigned()));
    sample::Model {
        series: Uuid::max(),
        number: number.into(),
        side: if is_odd { sample::Side::Left } else { sample::Side::Right },
        other_side: is_odd.then_some(sample::Side::Right),
        is_odd,
        small,
        large: i64::MAX - i64::from(small),
        optional: is_odd.then_some(small.into()),
        single: f32::from(small) + 0.5,
        double: f64::from(small) + 0.1,
        price: Decimal::new(i64::from(small) * 25, if is_odd { 2 } else { 0 }),
        text: format!("{small}é"),
        note: is_odd.then(|| "007".to_owned()),
        bytes: [&[0xff, 0][..], &small.to_be_bytes()].concat(),
        id,
        other_id: is_odd.then_some(id),
        json: serde_json::json!({ "é": [small] }),
        other_json: is_odd.then(|| "text".into()),
        day: at.date_naive(),
        time: at.time(),
        local: at.naive_utc(),
        at: is_odd.then_some(at),
    }
}

async fn each_type_of_column_is_updated_in_a_set(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(sample::Entity).apply(db).await.unwrap();
    // The prepared statements are used again, with NULL in other positions.
    for (round, rows) in [(0, 510), (1, 510), (2, 3), (3, 3)] {
        let expected = (0..rows).rev().map(|number| sample(number, round)).collect::<Vec<_>>();
        let models = expected.iter().map(|row| row.clone().into_active_model());
        let key = [sample::Column::Series, sample::Column::Number];
        let upsert = sample::Entity::insert_with_events(models).on_conflict(key, sample::Column::iter());
        for (row, expected) in upsert.exec(db).await.unwrap().iter().zip(&expected) {
            assert_eq!(row, expected);
        }
    }
    assert_eq!(database.count("outbox").await, 1_026);
}

async fn an_upsert_without_events_needs_no_table_of_the_outbox(database: &TestDatabase) {
    create_usual(database).await;
    database.db.execute_unprepared("DROP TABLE outbox_keys").await.unwrap();
    let rows = without_events(by_mail(&database.db, numbered(0..3, "a"), &[Column::Name])).await;
    assert_eq!(rows.unwrap().len(), 3);
}

async fn an_upsert_sees_rows_that_have_changed_since_the_snapshot(database: &TestDatabase) {
    create_usual(database).await;
    by_mail(&database.db, numbered(0..3, "a"), &[]).await.unwrap();
    let session = open_session(database, true).await;
    let tx = session.begin().await.unwrap();
    assert_eq!(Entity::find().all(&tx).await.unwrap().len(), 3);
    let changes = "DELETE FROM users WHERE id = 1; UPDATE users SET mail = 'moved' WHERE id = 2;
        UPDATE users SET name = 'x' WHERE id = 3; INSERT INTO users (mail, nick, name) VALUES ('3@a', 'late', 'x')";
    database.db.execute_unprepared(changes).await.unwrap();
    by_mail(&tx, numbered(0..4, "b"), &[Column::Name]).await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(payloads(database).await[3..], ["+b-0:b", "+b-1:b", "a-2:x>a-2:b", "late:x>late:b"]);
    session.close().await.unwrap();
}
