//! `list`, `replay`, `skip` and `retry-now` take the same filters.

use outbox_core::{Envelope, HandlerError, Router, Scheduled};
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed_many},
    for_each_database,
    handed_over::{pass_until, relay},
    subject::{Sql, Subject},
};
use sea_orm::ConnectionTrait;
use std::time::Duration;

for_each_database! {
    each_command_selects_the_rows_that_status_counts,
    skip_takes_shared_rows_only_if_asked_and_replay_no_uncertain_ones,
    retry_now_takes_filters_and_leaves_scheduled_events_alone,
    each_handler_has_its_own_error_and_skip_needs_a_flag_for_it,
    a_value_can_begin_with_a_hyphen_unless_it_is_a_flag on [sqlite],
}

const HOUR: Duration = Duration::from_hours(1);

/// `mail.send` has the dead letters 1 to 3, of which the last is uncertain. Row 4 waits for its retry, and row 5 is scheduled.
/// `ledger.book` has finished rows 1 to 4.
async fn shop(database: &TestDatabase) {
    let mail = async |order: OrderPlaced| {
        Err::<(), _>(match order.order_id {
            1 => HandlerError::terminal("550 mailbox 100% full"),
            2 => HandlerError::terminal("550 no such user"),
            3 => HandlerError::uncertain("550 or 250"),
            _ => HandlerError::transient("451 try later").retry_after(HOUR),
        })
    };
    let router = Router::builder()
        .on("mail.send", mail)
        .on("ledger.book", async |_: OrderPlaced| Ok::<_, HandlerError>(()));
    let later = Envelope::new(&Scheduled::after(HOUR, OrderPlaced { order_id: 5, total_cents: 1 })).unwrap();
    Sql::new(database).append(&placed_many(4)).await;
    Sql::new(database).append(&[later]).await;
    pass_until(database, &relay(database, "shop", router), "outbox WHERE error_class IS NOT NULL", 4).await;
}

/// Returns the ids of the rows that a command prints, in ascending order.
async fn rows(database: &TestDatabase, command: &[&str], filter: &[&str]) -> String {
    let json = outbox(database, &[command, filter, &["--json"]].concat()).await.success().json();
    let mut ids: Vec<_> =
        json["rows"].as_array().unwrap().iter().map(|row| row["id"].as_str().unwrap()).collect();
    ids.sort_unstable();
    ids.join(" ")
}

async fn each_command_selects_the_rows_that_status_counts(database: &TestDatabase) {
    shop(database).await;
    let status = outbox(database, &["status", "--json"]).await.success().json();
    assert_eq!([0, 1].map(|n| status["handlers"][n]["dead_letters"].as_u64()), [Some(0), Some(3)]);
    for (filter, expected) in [
        (&["--handler", "mail.send", "--class", "terminal"][..], "1 2"),
        (&["--handler", "ledger.book"], ""),
        (&["--error", "100% f"], "1"),
        (&["--error", "550 no_such"], ""),
        (&["--event", "orders.order-placed", "--dead-since", "1h", "--class", "uncertain"], "3"),
    ] {
        for command in
            [&["list", "--replayable"][..], &["replay", "--dry-run"], &["skip", "--shared", "--dry-run"]]
        {
            assert_eq!(rows(database, command, filter).await, expected, "{command:?} {filter:?}");
        }
    }
    for command in ["list", "replay", "skip", "retry-now"] {
        outbox(database, &[command, "--error", " "]).await.failed(2, "--error must not be empty");
    }
    for command in ["replay", "skip"] {
        assert_eq!(rows(database, &[command, "--dry-run"], &["1", "2"]).await, "1 2");
    }
    for (handler, backlog) in [("mail.send", "4"), ("ledger.book", "")] {
        for command in [&["skip", "--shared", "--dry-run"][..], &["retry-now", "--dry-run"]] {
            assert_eq!(rows(database, command, &["--waits-for", handler]).await, backlog, "{command:?}");
        }
    }
    outbox(database, &["replay", "--waits-for", "mail.send"]).await.failed(2, "use --handler");
    outbox(database, &["replay", "--dry-run", "1", "4"]).await.failed(1, "row 4 is pending");
    assert_eq!(database.count("outbox WHERE resolved_at IS NULL").await, 5, "a dry run changes nothing");
}

async fn skip_takes_shared_rows_only_if_asked_and_replay_no_uncertain_ones(database: &TestDatabase) {
    shop(database).await;
    for (filter, left_out) in
        [(&["--handler", "mail.send"][..], "3 shared rows"), (&["--waits-for", "mail.send"], "1 shared row")]
    {
        let skipped = outbox(database, &[&["skip", "--yes"], filter].concat()).await.success();
        assert!(skipped.err.contains(left_out) && skipped.err.contains("--shared"), "{skipped:?}");
    }
    assert_eq!(database.count("outbox WHERE resolved_at IS NOT NULL").await, 0);
    outbox(database, &["skip", "--error", "no such user"]).await.failed(1, "add --yes");
    assert_eq!(
        outbox(database, &["skip", "--error", "no such user", "--yes"]).await.success().out,
        "2: skipped\n"
    );
    let replayed =
        outbox(database, &["replay", "--handler", "mail.send", "--error", "550", "--yes"]).await.success();
    assert!(replayed.out.starts_with("1: replayed") && replayed.out.lines().count() == 1, "{replayed:?}");
    assert!(replayed.err.contains("1 uncertain dead letter left out"), "{replayed:?}");
}

async fn retry_now_takes_filters_and_leaves_scheduled_events_alone(database: &TestDatabase) {
    shop(database).await;
    for filter in
        [&["--event", "orders.order-placed"][..], &["--handler", "mail.send", "--error", "451"], &["4"]]
    {
        assert_eq!(rows(database, &["retry-now", "--dry-run"], filter).await, "4", "{filter:?}");
    }
    outbox(database, &["retry-now"]).await.failed(2, "ID");
    outbox(database, &["retry-now", "4", "--failed"]).await.failed(2, "cannot be used with");
    outbox(database, &["retry-now", "--handler", "mail.send"]).await.failed(1, "add --yes");
    assert_eq!(
        outbox(database, &["retry-now", "--handler", "mail.send", "--yes"]).await.success().out,
        "4: due now\n"
    );
    assert_eq!(rows(database, &["retry-now", "--dry-run"], &["--failed"]).await, "");
}

async fn each_handler_has_its_own_error_and_skip_needs_a_flag_for_it(database: &TestDatabase) {
    let audit = async |order: OrderPlaced| {
        Err::<(), _>(match order.order_id {
            3 => HandlerError::uncertain("no answer"),
            _ => HandlerError::terminal("rejected:\r\n\tlog full"),
        })
    };
    let charge = async |order: OrderPlaced| {
        Err::<(), _>(HandlerError::terminal(format!("card declined for order {}", order.order_id)))
    };
    let router = Router::builder().on("audit.write", audit).on("billing.charge", charge);
    Sql::new(database).append(&placed_many(3)).await;
    pass_until(database, &relay(database, "shop", router), "outbox WHERE status = 'dead'", 3).await;
    let shown = outbox(database, &["show", "1"]).await.out;
    let copied = shown.lines().find_map(|line| line.strip_prefix("error        terminal: ")).unwrap();
    let billing = |flag, value| vec!["--handler", "billing.charge", flag, value];
    for (filter, listed, replayed, skipped) in [
        (billing("--error", "card declined"), "1 2 3", "1 2", ""),
        (billing("--class", "terminal"), "1 2", "1 2", "1 2"),
        (billing("--error", "log full"), "", "", ""),
        (billing("--cause", "card declined for order 77"), "1 2 3", "1 2", "1 2 3"),
        (vec!["--error", copied], "1 2", "1 2", ""),
    ] {
        assert_eq!(rows(database, &["list"], &filter).await, listed, "{filter:?}");
        assert_eq!(rows(database, &["replay", "--dry-run"], &filter).await, replayed, "{filter:?}");
        assert_eq!(rows(database, &["skip", "--shared", "--dry-run"], &filter).await, skipped, "{filter:?}");
    }
    let run = async |command: &[&str]| {
        outbox(database, &[command, &billing("--error", "card declined")].concat()).await
    };
    assert!(run(&["skip", "--shared", "--yes"]).await.err.contains("3 rows left out"));
    assert!(run(&["replay", "--dry-run"]).await.err.contains("1 uncertain dead letter left out"));
    let shown = "uncertain: audit.write; billing.charge: card declined for order 3";
    run(&["skip", "--shared", "--as-listed"]).await.failed(1, shown);
    assert_eq!(run(&["skip", "--shared", "--as-listed", "--yes"]).await.success().out.lines().count(), 3);
}

async fn a_value_can_begin_with_a_hyphen_unless_it_is_a_flag(database: &TestDatabase) {
    shop(database).await;
    database.db.execute_unprepared("UPDATE outbox SET correlation_id = '-x7' WHERE id = 2").await.unwrap();
    assert_eq!(rows(database, &["list"], &["--correlation", "-x7"]).await, "2");
    let others = ["--waits-for", "mail.send", "--tenant", "-1001234", "--key", "--k", "--header", "-a=-b"];
    assert_eq!(rows(database, &["list"], &others).await, "");
    outbox(database, &["forget", "-old", "--yes"]).await.failed(1, "-old");
    outbox(database, &["skip", "1", "--yes", "--reason", "--dry-run"]).await.failed(2, "--reason");
    outbox(database, &["skip", "1", "--reason", "- a test", "--yes"]).await.success();
    assert_eq!(database.count("outbox WHERE operator_reason = '- a test'").await, 1);
}
