use super::{ann, console, event, handle, http::Replica};
use outbox_core::{
    Envelope, ErrorClass, HandlerError, OutboxOperator, Router, RowId, operate::Pause, spi::Transition,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    handed_over::{announce, deliveries, handed_over, pass_until, relay, shop},
    subject::{Sql, Subject},
};
use outbox_web::Console;
use sea_orm::ConnectionTrait;
use std::time::Duration;

for_each_database! {
    a_bulk_replay_leads_to_its_own_replays,
    an_event_names_each_operator_who_replayed_or_resent_it,
    a_key_beyond_the_counted_ones_is_shown_as_blocked,
    a_paused_handler_is_shown_as_paused_with_its_own_backlog,
    a_number_finds_its_aggregate_and_offers_the_row on [sqlite],
    a_search_reads_on_and_reports_where_it_stopped on [sqlite],
    capped_counts_of_dead_letters_have_a_plus on [sqlite],
}

/// Rejects each order for which `error` returns a text.
fn mail(error: fn(i32) -> Option<&'static str>) -> outbox_core::RouterBuilder {
    Router::builder().on("mail.send", move |order: OrderPlaced| async move {
        error(order.order_id).map_or(Ok(()), |error| Err(HandlerError::terminal(error)))
    })
}

async fn a_bulk_replay_leads_to_its_own_replays(database: &TestDatabase) {
    let subject = Sql::new(database);
    let ids = subject.append(&placed_many(8)).await;
    let broken = relay(database, "shop", mail(|id| Some(if id <= 6 { "no address" } else { "no template" })));
    pass_until(database, &broken, "outbox WHERE status = 'dead'", 8).await;
    subject.store().replay(ids[4], "ben", None).await.unwrap();
    subject.store().skip(ids[5], "ben", None).await.unwrap();
    let replica = Replica::new(console(database), ann());
    let group = "replay?handler=mail.send&class=terminal&cause=no%20address";
    let result = replica.post(group, &replica.get(group).await.form().with("reason", "fixed")).await;
    let replays = result.link("See what became of them");
    subject.store().replay(ids[6], "ann", None).await.unwrap();
    assert_eq!(replica.get(&replays).await.count("Waiting"), 4);

    let fixed = relay(database, "shop", mail(|id| (id == 1).then_some("still none")));
    pass_until(database, &fixed, "outbox WHERE finished_at IS NULL", 0).await;
    let shown = replica.get(&replays).await;
    shown.has("Dead letter still none");
    assert_eq!((shown.count("orders.order-placed"), shown.count("Dispatched")), (4, 3));
    let all = replica.get("events?state=all").await;
    all.lacks("Resolved").has("Skipped no address").has("Replayed no address");
}

async fn an_event_names_each_operator_who_replayed_or_resent_it(database: &TestDatabase) {
    let subject = Sql::new(database);
    let first = subject.append(&[placed(1)]).await[0];
    let mut newest = first;
    for (by, reason) in [("ann", "new address"), ("ben", "new template")] {
        pass_until(
            database,
            &relay(database, "shop", mail(|_| Some("no"))),
            "outbox WHERE finished_at IS NULL",
            0,
        )
        .await;
        newest = subject.store().replay(newest, by, Some(reason)).await.unwrap();
    }
    let fixed = relay(database, "shop", mail(|_| None));
    pass_until(database, &fixed, "outbox WHERE finished_at IS NULL", 0).await;
    let resend = [
        "catch-up",
        "--handler",
        "mail.send",
        "--since",
        "1h",
        "--repeat",
        "--yes",
        "--by",
        "nora",
        "--reason",
        "lost",
    ];
    outbox(database, &resend).await.success();
    pass_until(database, &fixed, "outbox_deliveries WHERE finished_at IS NULL", 0).await;
    let replica = Replica::new(console(database), ann());
    for id in [first, newest] {
        let shown = replica.get(&format!("events/{id}")).await;
        shown
            .has("by ben: “new template")
            .has("ann: new address")
            .has("Sent again as delivery")
            .has("by nora: “lost”");
    }
}

async fn a_key_beyond_the_counted_ones_is_shown_as_blocked(database: &TestDatabase) {
    let subject = Sql::new(database);
    let events = |keys: std::ops::Range<u32>| {
        keys.map(|n| event(super::INVOICE, &format!("order/{n}"))).collect::<Vec<_>>()
    };
    for claim in events(1_000..2_001).chunks(200) {
        subject.append(claim).await;
        handle(subject.store(), |_| super::dead(ErrorClass::Timeout, "no answer")).await;
    }
    let behind = subject.append(&[events(1_000..1_003), events(2_000..2_001)].concat()).await[3];
    let replica = Replica::new(console(database), ann());
    let shown = replica.get("keys?key=order/2000&cause=backoff").await;
    shown
        .lacks("is not blocked")
        .has("order/2000 dead letter")
        .has("1,000+ ordering keys")
        .has("more keys may be blocked");
    replica.get("").await.has("3+ other events are waiting behind them");
    replica.get(&format!("events/{behind}")).await.has("Waiting behind event");
    replica.get("keys?key=order/7").await.has("This key is not blocked");
    outbox(database, &["doctor"]).await.failed(1, "rows waiting: 3 or more");

    // The first thousand dead letters have fewer keys, and there are no unfinished rows.
    for sql in [
        "DELETE FROM outbox WHERE finished_at IS NULL",
        "UPDATE outbox SET ordering_key = 'order/1000' WHERE ordering_key = 'order/1001'",
    ] {
        database.db.execute_unprepared(sql).await.unwrap();
    }
    assert!(outbox(database, &["status"]).await.success().out.contains("at least 999 blocked keys"));
}

async fn a_paused_handler_is_shown_as_paused_with_its_own_backlog(database: &TestDatabase) {
    let subject = Sql::new(database);
    let later = async |_: OrderPlaced| {
        Err::<(), _>(HandlerError::transient("locked").retry_after(Duration::from_hours(1)))
    };
    let succeed = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let fax = Router::builder().on("fax.send", succeed).independent("fax.send");
    relay(database, "office", fax).pass().await.unwrap();
    let router = Router::builder().on("ledger.book", later).on("mail.send", succeed).independent("mail.send");
    subject.store().pause(&Pause::Handler("mail.send".into()), "ben", Some("new server")).await.unwrap();
    // Each row waits for `ledger.book`, and the two other handlers have a delivery of it.
    let id = subject.append(&placed_many(3)).await[0];
    pass_until(database, &relay(database, "shop", router), "outbox_deliveries", 6).await;
    announce(database, "shop-1", &["ledger.book", "mail.send"]).await;

    let replica = Replica::new(console(database), ann());
    replica.get("relays").await.has("of mail.send paused 3 ").has("ledger.book running 3 ");
    replica.get("handler?id=mail.send").await.has("Paused by ben").has("backlog of 3 events");
    replica.get("pause?handler=ledger.book").await.has(" 3 unfinished events");
    replica.get(&format!("events/{id}")).await.has("mail.send paused").has("ledger.book retrying");
    let delivery = deliveries(database, "mail.send").await.remove(0);
    replica
        .get(&format!("events/{delivery}"))
        .await
        .has("v1 Paused")
        .has("until handler mail.send is resumed");
    assert_eq!(replica.get("events?state=unfinished").await.count("for mail.send Paused"), 3);
    let handlers = outbox(database, &["handlers"]).await.success().out;
    let mail = handlers.lines().find(|line| line.starts_with("mail.send")).unwrap();
    assert_eq!(mail.split_whitespace().take(4).collect::<Vec<_>>(), ["mail.send", "paused", "yes", "3"]);
}

async fn a_number_finds_its_aggregate_and_offers_the_row(database: &TestDatabase) {
    handed_over(database).await;
    let request =
        Envelope::stored(outbox_core::MessageId::new(), "outbox.webhook".to_owned(), 1, "{}".to_owned());
    Sql::new(database)
        .append(&[request.with_aggregate("customer", "3"), placed(5).with_aggregate("customer", "2")])
        .await;
    pass_until(database, &relay(database, "shop", shop(true)), "outbox WHERE finished_at IS NULL", 1).await;
    let replica = Replica::new(console(database), ann());
    for text in ["3", "customer/3"] {
        let shown = replica.get(&format!("find?q={text}")).await;
        shown
            .has("outbox.webhook.v1 customer/3")
            .has("for fax.send customer/3")
            .lacks("customer/2")
            .lacks("not complete");
    }
    replica
        .get("find?q=5")
        .await
        .has("The event whose row id is 5")
        .has("customer/2")
        .lacks("of this aggregate");
    replica.get("find?q=48010").await.has("No stored event has this");
}

/// Stores `n` copies of the newest row, without its aggregate and key.
async fn copies(database: &TestDatabase, n: u32) {
    let sql = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {n})
         INSERT INTO outbox (message_id, event_type, event_version, occurred_at, status, finished_at, error_class, last_error, payload)
         SELECT randomblob(16), event_type, event_version, occurred_at, status, finished_at, error_class, last_error, payload
           FROM outbox, n WHERE id = (SELECT MAX(id) FROM outbox)"
    );
    database.db.execute_unprepared(&sql).await.unwrap();
}

async fn a_search_reads_on_and_reports_where_it_stopped(database: &TestDatabase) {
    let subject = Sql::new(database);
    let mut ids: Vec<RowId> = Vec::new();
    for newer in [20_000, 1] {
        ids.extend(subject.append(&[event("orders.order-paid", "order/48010")]).await);
        handle(subject.store(), |_| Transition::Dispatched).await;
        copies(database, newer).await;
    }
    // A slow machine can need a second page.
    let shown = Replica::new(console(database), ann()).get("find?q=48010").await;
    assert_eq!(shown.count("orders.order-paid") + shown.count("Continue the search"), 2);

    let mut slow = database.db.clone();
    slow.set_metric_callback(|query| {
        if query.statement.to_string().contains("'48010'") {
            std::thread::sleep(Duration::from_millis(1_600));
        }
    });
    let replica = Replica::new(Console::new(SeaOrmStore::new(slow)), ann());
    for url in ["find?q=48010", "events?state=all&aggregate=order/48010"] {
        let shown = replica.get(url).await;
        shown.has("The search is not complete. It has found 1 event, and has read back to event 4, stored");
        let rest = replica.get(&shown.link("Continue the search")).await;
        assert!(rest.lacks("not complete").html.contains(&format!("href=\"events/{}\"", ids[0])), "{url}");
    }
}

async fn capped_counts_of_dead_letters_have_a_plus(database: &TestDatabase) {
    Sql::new(database).append(&[placed(1)]).await;
    pass_until(database, &relay(database, "shop", mail(|_| Some("no"))), "outbox WHERE status = 'dead'", 1)
        .await;
    copies(database, 10_000).await;
    let replica = Replica::new(console(database), ann());
    for page in ["", "relays", "handler?id=mail.send"] {
        let shown = replica.get(page).await;
        // The axis of a chart has no plus.
        let axes = usize::from(page != "relays");
        assert!(shown.has("10,000+").count("10,000 ") <= axes, "{page}");
    }
    for command in ["status", "handlers"] {
        let text = outbox(database, &[command]).await.success().out;
        assert!(text.contains("10000+") && !text.contains("10000 "), "{text}");
    }
}
