use super::reads::{alone, analyze, checked, reads_of};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    Archive, EventName, OutboxOperator, OutboxStore, OutboxTools,
    doctor::DoctorOptions,
    operate::{CatchUp, Erase, HandlerSets, OperateError, PublishAgain, Purge, PurgeTarget},
    spi::{Announcement, PurgeCursor, Transition, delivery::queue_name},
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    conformance::{BESIDE, claim, mark, request},
    database::{Backend, TestDatabase},
    events::{placed, placed_many},
    for_each_database,
    statements::Statements,
    subject::{Sql, append},
};
use sea_orm::{ConnectionTrait, Statement};
use std::{cell::Cell, time::Duration};

for_each_database! {
    an_erasure_scans_once_and_not_at_all_with_the_suggested_index,
    a_purge_with_an_archive_reads_only_its_batch,
    a_purge_reads_the_rows_that_it_keeps_only_once,
    the_signals_read_few_rows_behind_a_claimed_one,
    a_catch_up_passes_over_old_rows_and_too_many_are_refused_early,
    a_check_looks_up_only_the_events_that_wait on [postgres, mysql], // SQLite doesn't count lookups.
    a_list_finds_an_aggregate_behind_more_rows_than_a_statement_scans on [sqlite], // The others take long to fill.
}

const ROWS: i32 = 3_000;
const DISPATCHED: &str = "status = 'dispatched', finished_at = '2020-01-01T00:00:00'";
const DEAD: &str =
    "status = 'dead', finished_at = '2020-01-01T00:00:00', error_class = 'terminal', last_error = 'no'";

/// Stores events, and changes all unfinished ones with the assignments in `state`.
async fn add_old_rows(database: &TestDatabase, rows: i32, state: &str) {
    alone(database, async |db| {
        let events = placed_many(rows).into_iter().map(|event| event.with_aggregate("order", "1"));
        append(db, &events.collect::<Vec<_>>()).await;
        // SQLite compares times as text.
        let time = if database.backend == Backend::Sqlite { "T00:00:00.000000+00:00" } else { "" };
        let state = state.replace("T00:00:00", time);
        db.execute_unprepared(&format!("UPDATE outbox SET {state} WHERE finished_at IS NULL")).await.unwrap();
        if database.backend == Backend::Postgres {
            db.execute_unprepared("ALTER TABLE outbox SET (autovacuum_enabled = false)").await.unwrap();
            db.execute_unprepared("VACUUM outbox").await.unwrap();
        }
        analyze(db).await;
    })
    .await;
}

fn purge() -> Purge {
    Purge { target: PurgeTarget::Dispatched, older_than: Duration::from_hours(1), limit: 100 }
}

async fn an_erasure_scans_once_and_not_at_all_with_the_suggested_index(database: &TestDatabase) {
    alone(database, async |db| {
        append(db, &["ANN", "BOB"].map(|id| placed(1).with_aggregate("customer", id))).await;
    })
    .await;
    add_old_rows(database, ROWS * 2, DISPATCHED).await;
    let erase = async |id| {
        let erasure = reads_of(database, 1, async |store, _| {
            assert_eq!(store.erase(&Erase::new("customer", id)).await.unwrap().events, 1);
        });
        erasure.await
    };
    let scan = reads_of(database, 1, async |store, _| {
        let mut request = Erase::new("customer", "ann");
        request.dry_run = true;
        assert!(store.erase(&request).await.unwrap_err().to_string().contains("customer/ANN"));
    })
    .await;
    let with_match = erase("ANN").await;
    assert!(with_match < scan * 3 / 2, "{with_match} reads, and {scan} for a scan");

    alone(database, async |db| {
        let store = checked(db).await;
        let mut options = DoctorOptions::default();
        assert_eq!(store.examine(&options).await.unwrap().suggestions, []);
        options.large_table = 1_000;
        let suggestion = store.examine(&options).await.unwrap().suggestions.remove(0);
        assert_eq!(suggestion.code, "aggregate-index");
        db.execute_unprepared(&suggestion.fix).await.unwrap();
        assert_eq!(store.examine(&options).await.unwrap().suggestions, []);
    })
    .await;
    let with_index = erase("BOB").await;
    assert!(with_index < scan / 5, "{with_index} reads, and {scan} for a scan");
}

async fn a_purge_with_an_archive_reads_only_its_batch(database: &TestDatabase) {
    let mut reads = Vec::new();
    for rows in [ROWS / 3, ROWS] {
        add_old_rows(database, rows, DISPATCHED).await;
        let archived = reads_of(database, 1, async |store, _| {
            let store = store.clone().archived_to(Archive::new(async |_| Ok::<_, std::io::Error>(())));
            // The first call of an archive gets fewer rows than this limit.
            assert_eq!(store.purge(&Purge { limit: 150, ..purge() }).await.unwrap().rows, 150);
        });
        reads.push(archived.await);
    }
    assert!(reads[1] < reads[0] * 13 / 10, "{reads:?}");
}

async fn a_purge_reads_the_rows_that_it_keeps_only_once(database: &TestDatabase) {
    add_old_rows(database, ROWS, DEAD).await;
    add_old_rows(database, 110, &DISPATCHED.replace("2020", "2021")).await;
    let cursor = Cell::new(PurgeCursor::default());
    let mut reads = Vec::new();
    for expected in [100, 10, 0] {
        let batch = reads_of(database, 1, async |store, _| {
            let mut own = cursor.get();
            assert_eq!(store.purge_from(&purge(), &mut own).await.unwrap().rows, expected);
            cursor.set(own);
        });
        reads.push(batch.await);
    }
    assert!(reads[1].max(reads[2]) < reads[0] / 5, "{reads:?}");
}

async fn the_signals_read_few_rows_behind_a_claimed_one(database: &TestDatabase) {
    let of_key = |key, rows| {
        placed_many(rows).into_iter().map(|event| event.with_ordering_key(key)).collect::<Vec<_>>()
    };
    let mut reads = Vec::new();
    for rows in [ROWS / 6, ROWS] {
        let due = alone(database, async |db| {
            let store = checked(db).await;
            if reads.is_empty() {
                append(db, &of_key("busy", 1)).await;
                assert_eq!(store.claim_ordered(&request(1), BESIDE).await.unwrap().rows.len(), 1);
            }
            db.execute_unprepared("DELETE FROM outbox WHERE ordering_key LIKE '%free'").await.unwrap();
            append(db, &of_key("busy", rows)).await;
            let free = of_key("free", 1);
            append(db, &free).await;
            analyze(db).await;
            store.find(free[0].message_id).await.unwrap().unwrap().turn_at
        })
        .await;
        let poll = reads_of(database, 1, async |store, _| {
            assert_eq!(store.signals_up_to(100).await.unwrap().events[0].ready_since, Some(due));
        });
        reads.push(poll.await);
    }
    assert!(reads[1] < reads[0] * 13 / 10, "{reads:?}");
}

async fn a_catch_up_passes_over_old_rows_and_too_many_are_refused_early(database: &TestDatabase) {
    let handlers: HandlerSets =
        [(EventName::new("orders.order-placed", 1), ["broker.orders".to_owned()].into())].into();
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &["broker.orders"],
        proceed: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    alone(database, async |db| checked(db).await.announce(&announcement).await.unwrap()).await;
    let mut request = CatchUp::new("broker.orders", Utc::now() - TimeDelta::hours(1));
    (request.repeat, request.dry_run) = (true, true);
    let mut reads = Vec::new();
    for (rows, events) in [(ROWS / 2, 1), (ROWS * 2, 2)] {
        add_old_rows(database, 1, &DISPATCHED.replace("2020", "2100")).await;
        add_old_rows(database, rows, DISPATCHED).await;
        let count = reads_of(database, 1, async |store, _| {
            assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, events);
        });
        reads.push(count.await);
    }
    assert!(reads[1] < reads[0] * 13 / 10, "{reads:?}");

    let mut db = database.connect().await;
    let statements = Statements::listen(&mut db);
    let store = SeaOrmStore::new(db);
    let all = PublishAgain { limit: 10, ..PublishAgain::new("broker.orders", DateTime::UNIX_EPOCH) };
    let refused = store.publish_again(&all, "ann", None).await;
    assert!(matches!(refused, Err(OperateError::TooMany { limit: 10 })), "{refused:?}");
    assert_eq!(statements.take().iter().filter(|sql| sql.contains("AS is_dead_letter")).count(), 1);
    request.dry_run = false;
    assert_eq!(store.catch_up(&request, "ann", None).await.unwrap().events, 2);
    assert_eq!(database.count("outbox_deliveries").await, 2);
}

async fn a_check_looks_up_only_the_events_that_wait(database: &TestDatabase) {
    let names = (0..100).map(|n| format!("other.event-{n}")).chain(["orders.order-placed".to_owned()]);
    let routes: Vec<_> = names
        .flat_map(|name| [queue_name("mail.send", &name), name])
        .map(|name| EventName::stored(name, 1))
        .collect();
    alone(database, async |db| {
        append(db, &placed_many(2)).await;
        let subject = Sql::on(db.clone());
        let (token, rows) = claim(&subject, 2, None).await;
        mark(&subject, token, &rows[..1], &Transition::Dispatched, None).await;
    })
    .await;
    let sql = match database.backend {
        Backend::Postgres => {
            "SELECT CAST(SUM(idx_scan) AS text) FROM pg_stat_user_indexes WHERE indexrelname LIKE '%live'"
        }
        _ => "SHOW SESSION STATUS LIKE 'Handler_read_key'",
    };
    let lookups = async |db: &sea_orm::DatabaseConnection| {
        let row =
            db.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await.unwrap().unwrap();
        let column = usize::from(database.backend == Backend::MySql);
        row.try_get_by_index::<String>(column).unwrap().parse::<u32>().unwrap()
    };
    let mut counts = alone(database, async |db| {
        let store = checked(db).await;
        let before = lookups(db).await;
        assert!(!store.may_have_due_rows(&routes).await.unwrap());
        (before, lookups(db).await)
    })
    .await;
    if database.backend == Backend::Postgres {
        counts.1 = lookups(&database.db).await;
    }
    assert!((1..40).contains(&(counts.1 - counts.0)), "{counts:?}");
}

async fn a_list_finds_an_aggregate_behind_more_rows_than_a_statement_scans(database: &TestDatabase) {
    append(&database.db, &[placed(7).with_aggregate("order", "7")]).await;
    let fill = "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 200000)
        INSERT INTO outbox (message_id, event_type, event_version, payload, occurred_at, status, finished_at)
        SELECT CAST(printf('%016d', n) AS BLOB), event_type, 1, '{}', occurred_at, 'dispatched', occurred_at
          FROM numbers, (SELECT event_type, occurred_at FROM outbox WHERE id = 1)";
    database.db.execute_unprepared(fill).await.unwrap();
    let page = outbox(database, &["list", "--aggregate", "order/7", "--json"]).await.success().json();
    assert_eq!((page["rows"][0]["id"].as_str(), page["next"].is_null()), (Some("1"), true), "{page}");
    let none = outbox(database, &["list", "--aggregate", "order/8", "--oldest-first"]).await.success();
    assert_eq!(none.out.trim(), "no rows");
}
