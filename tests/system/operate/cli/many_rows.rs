//! Actions on more rows than a command or the console lists.

use super::{execute, uncertain::page};
use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use outbox_seaorm::{Outbox, SeaOrmStore};
use outbox_tests::{
    command::outbox,
    database::{Backend, TestDatabase},
    events::placed_many,
    for_each_database,
};
use outbox_web::{Console, Operator};
use sea_orm::{ConnectionTrait, Database, DbBackend, Statement, TransactionTrait};
use serde_json::json;
use std::io::{BufReader, Read, sink};
use tower::ServiceExt;

for_each_database! {
    one_command_acts_on_all_matches_and_continues_a_part,
    a_command_that_fails_half_way_is_continued on [sqlite],
    a_row_that_begins_to_match_during_the_confirmation_is_not_skipped on [sqlite],
    failed_replays_are_replayed_in_the_turn_of_their_events on [sqlite],
    the_console_skips_and_retries_all_matches_in_steps on [sqlite],
}

const EVENT: &str = "orders.order-placed";

/// Stores 1,300 dead letters.
async fn incident(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    Outbox::default().append_envelopes(&tx, &placed_many(1_300)).await.unwrap();
    tx.commit().await.unwrap();
    let die = "UPDATE outbox SET status = 'dead', finished_at = created_at, error_class = 'timeout', last_error = 'no'";
    execute(database, die).await;
}

/// Lets all pending rows wait for a retry.
async fn back_off(database: &TestDatabase) {
    let then =
        if database.backend == Backend::Sqlite { "2100-01-01T00:00:00.000000+00:00" } else { "2100-01-01" };
    let wait = format!(
        "UPDATE outbox SET available_at = '{then}', turn_at = '{then}', error_class = 'timeout', last_error = 'no'
          WHERE status = 'pending'"
    );
    execute(database, &wait).await;
}

async fn one_command_acts_on_all_matches_and_continues_a_part(database: &TestDatabase) {
    incident(database).await;
    let dry = outbox(database, &["replay", "--all", "--dry-run", "--json"]).await.success().json();
    assert_eq!((&dry["count"], &dry["truncated"]), (&json!(1_300), &json!(true)));
    let asked = outbox(database, &["replay", "--all"]).await.failed(1, "This replays 1300 dead letters");
    assert!(asked.err.contains("and 1280 later rows"), "{asked:?}");

    let part = outbox(database, &["replay", "--all", "--limit", "1100", "--yes", "--json"]).await.success();
    assert_eq!(part.json()["results"].as_array().unwrap().len(), 1_100);
    assert!(
        part.err.contains("100 %  1100 of 1100 rows") && part.err.contains("repeat the command"),
        "{}",
        part.err
    );
    assert_eq!(outbox(database, &["replay", "--all", "--yes"]).await.success().out.lines().count(), 200);
    assert_eq!(database.count("outbox WHERE replay = 1").await, 1_300);

    back_off(database).await;
    let retried = outbox(database, &["retry-now", "--event", EVENT, "--yes"]).await.success();
    assert!(retried.err.ends_with("1300 rows due now, 0 refused\n"), "{}", retried.err);
    assert_eq!(database.count("outbox WHERE available_at > '2099-01-01'").await, 0);

    outbox(database, &["skip", "--live", "--event", EVENT, "--by", "ann", "--yes"]).await.success();
    assert_eq!(database.count("outbox WHERE resolved_at IS NOT NULL").await, 2_600);
    assert_eq!(database.count("outbox WHERE operated_by = 'ann'").await, 1_300);
}

async fn a_command_that_fails_half_way_is_continued(database: &TestDatabase) {
    incident(database).await;
    let fail = "CREATE TRIGGER fails BEFORE UPDATE ON outbox WHEN OLD.id = 600 BEGIN SELECT RAISE(ABORT, 'the disk is full'); END";
    execute(database, fail).await;
    let skip = ["skip", "--event", EVENT, "--yes", "--json"];

    let stopped = outbox(database, &skip).await.failed(3, "512 rows skipped");
    assert_eq!(stopped.json()["results"][512]["done"], json!(false));
    assert_eq!(database.count("outbox WHERE resolved_at IS NOT NULL").await, 512);

    execute(database, "DROP TRIGGER fails").await;
    assert_eq!(outbox(database, &skip).await.success().json()["results"].as_array().unwrap().len(), 788);
}

/// The input of an operator who confirms after row 7 has failed with a timeout.
struct SlowOperator(String);

impl Read for SlowOperator {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let fail = async {
            let db = Database::connect(&self.0).await.unwrap();
            db.execute_unprepared("UPDATE outbox SET error_class = 'timeout' WHERE id = 7").await.unwrap();
            db.close().await.unwrap();
        };
        let run = || tokio::runtime::Runtime::new().unwrap().block_on(fail);
        std::thread::scope(|scope| scope.spawn(run).join().unwrap());
        (&b"yes\n"[..]).read(buffer)
    }
}

async fn a_row_that_begins_to_match_during_the_confirmation_is_not_skipped(database: &TestDatabase) {
    incident(database).await;
    execute(database, "UPDATE outbox SET status = 'pending', finished_at = NULL").await;
    execute(database, "UPDATE outbox SET error_class = 'transient' WHERE id = 7").await;

    let input = Box::new(BufReader::new(SlowOperator(database.url.clone())));
    let mut console = outbox_cli::Console::new(input, Box::new(sink()), Box::new(sink()), true);
    let skip = ["outbox", "--database-url", &database.url, "skip", "--live", "--class", "timeout"];
    assert_eq!(Box::pin(outbox_cli::run(skip, &mut console)).await, outbox_cli::Exit::Success);
    assert_eq!(database.count("outbox WHERE status = 'dead'").await, 1_299);
    assert_eq!(
        database.count("outbox WHERE id = 7 AND status = 'pending' AND error_class = 'timeout'").await,
        1
    );
}

/// Submits the hidden fields of a page with a reason, as a browser does.
async fn submit(database: &TestDatabase, path: &str, page: &str) -> String {
    let main = page.split_once("<h1").unwrap().1.split_once("</form>").unwrap().0;
    let field = |input: &str| {
        let (name, rest) = input.split_once("\" value=\"")?;
        Some(format!("{name}={}", rest.split_once('"')?.0))
    };
    let fields: Vec<_> = main.split("type=\"hidden\" name=\"").skip(1).filter_map(field).collect();
    let request = Request::post(path)
        .extension(Operator::new("ann").may_act(true))
        .header("content-type", "application/x-www-form-urlencoded")
        .header("sec-fetch-site", "same-origin");
    let request = request.body(Body::from(format!("{}&reason=old", fields.join("&")))).unwrap();
    let console = Console::new(SeaOrmStore::new(database.db.clone())).into_router();
    let response = console.oneshot(request).await.unwrap();
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap()
}

async fn the_console_skips_and_retries_all_matches_in_steps(database: &TestDatabase) {
    incident(database).await;
    outbox(database, &["replay", "--all", "--yes"]).await.success();
    back_off(database).await;
    for (path, result) in [
        ("/retry?state=retrying".to_owned(), "Retried 1,300 events"),
        ("/skip?state=unfinished&class=timeout".to_owned(), "Skipped 1,299 events"),
    ] {
        execute(database, "UPDATE outbox SET error_class = 'transient' WHERE id = 2000").await;
        let mut shown = page(database, &path).await;
        assert!(shown.contains("These are the oldest 20 of "), "{shown}");
        if path.starts_with("/skip") {
            let tx = database.db.begin().await.unwrap();
            Outbox::default().append_envelopes(&tx, &placed_many(1)).await.unwrap();
            tx.commit().await.unwrap();
            execute(database, "UPDATE outbox SET error_class = 'timeout' WHERE status = 'pending'").await;
        }
        shown = submit(database, &path, &shown).await;
        assert!(shown.contains("100 done, 0 refused") && shown.contains("<progress"), "{shown}");
        while shown.contains("data-step") {
            shown = submit(database, &path, &shown).await;
        }
        assert!(shown.contains(result), "{shown}");
    }
    assert_eq!(database.count("outbox WHERE operated_by = 'ann' AND resolved_at IS NOT NULL").await, 1_299);
    let unconfirmed = "outbox WHERE status = 'pending' AND id IN (2000, 2601)";
    assert_eq!(database.count(unconfirmed).await, 2, "events that began to match later stay");
}

/// Relays start each batch immediately, so the replays have to be stored in the order of their events.
async fn failed_replays_are_replayed_in_the_turn_of_their_events(database: &TestDatabase) {
    incident(database).await;
    execute(database, "UPDATE outbox SET ordering_key = 'shop', ordered = true").await;
    let die = "UPDATE outbox SET status = 'dead', finished_at = created_at, error_class = 'timeout', last_error = 'no'";
    // Events 700 and 2 fail again, and then 700 once more.
    for id in ["700", "2", "1301"] {
        outbox(database, &["replay", id]).await.success();
        execute(database, die).await;
    }
    let take_replays = async |count| {
        let events = "SELECT o.id FROM outbox r JOIN outbox o ON o.message_id = r.message_id AND o.replay = 0
             WHERE r.status = 'pending' ORDER BY r.id";
        let rows =
            database.db.query_all_raw(Statement::from_string(DbBackend::Sqlite, events)).await.unwrap();
        let events: Vec<i64> = rows.iter().map(|row| row.try_get_by_index(0).unwrap()).collect();
        assert_eq!(events, Vec::from_iter(1..=count));
        execute(database, "DELETE FROM outbox WHERE status = 'pending'").await;
    };

    outbox(database, &["replay", "--all", "--yes"]).await.success();
    take_replays(1_300).await;
    outbox(database, &["replay", "3", "1302", "1"]).await.success();
    take_replays(3).await;

    let mut shown = submit(database, "/replay", &page(database, "/replay").await).await;
    while shown.contains("data-step") {
        shown = submit(database, "/replay", &shown).await;
    }
    assert!(shown.contains("1,300 done, 0 refused"), "{shown}");
    take_replays(1_300).await;
}
