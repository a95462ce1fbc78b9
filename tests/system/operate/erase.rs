use outbox_core::{Envelope, HandlerError, OutboxOperator, Relay, Router, Scheduled};
use outbox_seaorm::{
    StartOptions, TableNames,
    operate::{Erase, OperateError},
};
use outbox_tests::{
    command::{Finished, outbox, outbox_at},
    database::{Backend, TestDatabase},
    events::{OrderPlaced, placed},
    for_each_database,
    handed_over::{deliveries, handed_over, pass_until, relay, shop},
    logins::Logins,
    running::Running,
    subject::append,
    wait::until,
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use serde_json::json;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

for_each_database! {
    the_event_of_a_deletion_stays_until_each_handler_has_had_it,
    scheduled_events_and_dead_letters_each_need_their_flag,
    an_open_delivery_keeps_its_event,
    a_header_selects_the_events_of_all_aggregates,
    two_tenants_or_sources_are_refused_until_a_header_selects_one,
    received_events_are_reported_with_their_command,
    the_store_of_the_options_checks_their_tables_of_received_events on [sqlite],
    a_login_that_may_not_read_the_received_events_is_told_so on [postgres], // MySQL hides whether they exist.
    a_policy_on_any_table_of_an_erasure_fails_it_before_it_deletes on [postgres], // The others have no policies.
    a_trigger_that_keeps_a_row_fails_the_erasure on [sqlite, postgres], // MySQL's triggers can't.
    another_spelling_among_the_received_events_fails_the_erasure,
    a_message_with_an_unreadable_row_stays on [sqlite], // The others reject such a value.
}

async fn erase(database: &TestDatabase, arguments: &str) -> Finished {
    outbox(database, &["erase"].into_iter().chain(arguments.split(' ')).collect::<Vec<_>>()).await
}

fn of_customer(order: i32) -> Envelope {
    placed(order).with_aggregate("customer", "7")
}

async fn book(order: OrderPlaced) -> Result<(), HandlerError> {
    if order.order_id < 0 { Err(HandlerError::terminal("no such account")) } else { Ok(()) }
}

/// Stores events, and delivers those that are due. Negative orders become dead letters.
async fn deliver(database: &TestDatabase, events: &[Envelope]) {
    append(&database.db, events).await;
    let relay = relay(database, "shop", Router::builder().on("ledger.book", book));
    let scheduled = events.iter().filter(|event| event.due.is_some()).count();
    pass_until(database, &relay, "outbox WHERE finished_at IS NULL", scheduled.try_into().unwrap()).await;
}

async fn the_event_of_a_deletion_stays_until_each_handler_has_had_it(database: &TestDatabase) {
    deliver(database, &[of_customer(1)]).await;
    append(&database.db, &[of_customer(2)]).await;
    let counted = erase(database, "--aggregate customer/7 --dry-run").await;
    counted.failed(1, "would delete 1 event").failed(1, "--wait");
    assert_eq!(database.count("outbox").await, 2);

    let got = Arc::new(Mutex::new(Vec::new()));
    let handler = |id: &'static str| {
        let got = got.clone();
        move |order: OrderPlaced| {
            got.lock().unwrap().push((id, order.order_id));
            book(order)
        }
    };
    let router = Router::builder().on("ledger.book", handler("ledger")).on("crm.forget", handler("crm"));
    let start_relay = async {
        until("the delivered event is erased", async || database.count("outbox").await == 1).await;
        Running::start(relay(database, "shop", router.independent("crm.forget")))
    };
    let (erased, running) =
        tokio::join!(erase(database, "--aggregate customer/7 --wait --yes --json"), start_relay);
    running.stop().await;
    assert_eq!(erased.success().json()["count"], 2);
    got.lock().unwrap().sort_unstable();
    assert_eq!(*got.lock().unwrap(), [("crm", 2), ("ledger", 2)]);
    assert_eq!(database.count("outbox").await + database.count("outbox_deliveries").await, 0);

    // Without a relay, the wait ends at its limit.
    append(&database.db, &[of_customer(3)]).await;
    erase(database, "--aggregate customer/7 --wait 1s --yes").await.failed(1, "still owed");
    assert_eq!(database.count("outbox").await, 1);
}

async fn scheduled_events_and_dead_letters_each_need_their_flag(database: &TestDatabase) {
    let reminder = Scheduled::after(Duration::from_hours(24), OrderPlaced { order_id: 3, total_cents: 1 });
    let reminder = Envelope::new(&reminder).unwrap().with_aggregate("customer", "7");
    deliver(database, &[of_customer(1), of_customer(-2), reminder]).await;

    let first = erase(database, "--aggregate customer/7 --yes --json").await;
    let first = first.failed(1, "--delete-scheduled").failed(1, "--delete-dead-letters").json();
    assert_eq!((&first["count"], &first["left"]), (&json!(1), &json!(["2", "3"])));
    assert_eq!(
        first["left_rows"][1],
        json!({ "id": "3", "event": "orders.order-placed.v1", "handler": null, "reason": "scheduled" })
    );
    // A dead letter is nothing to wait for.
    let second = erase(database, "--aggregate customer/7 --delete-scheduled --wait 1h --yes").await;
    second.failed(1, "deleted 1 event").failed(1, "dead-letter");
    assert_eq!(database.count("outbox").await, 1);
    let third = erase(database, "--aggregate customer/7 --delete-dead-letters --yes --json").await;
    assert_eq!(third.success().json()["undelivered"], 1);
    assert_eq!(database.count("outbox").await + database.count("outbox_attempts").await, 0);
}

async fn an_open_delivery_keeps_its_event(database: &TestDatabase) {
    handed_over(database).await;
    let counts = async || {
        let [events, deliveries, attempts] = ["outbox", "outbox_deliveries", "outbox_delivery_attempts"];
        [database.count(events).await, database.count(deliveries).await, database.count(attempts).await]
    };
    erase(database, "--aggregate customer").await.failed(2, "needs a type and an id");
    let waiting = deliveries(database, "fax.send").await;
    let kept = erase(database, "--aggregate customer/1 --delete-dead-letters --yes --json").await;
    assert_eq!(kept.failed(1, "still owed").json()["left"], json!([waiting[0]]));
    assert_eq!(counts().await, [3, 5, 2]);

    let store = relay(database, "shop", shop(false)).store().clone();
    for id in &waiting {
        store.skip(outbox_core::RowId(id.parse().unwrap()), "ann", None).await.unwrap();
    }
    let unconfirmed = erase(database, "--aggregate customer/1 --delete-dead-letters").await;
    unconfirmed.failed(1, "deletes 1 event of customer/1, with 1 that some handler hasn't had");
    assert_eq!(counts().await, [3, 5, 2]);
    let erased = erase(database, "--aggregate customer/1 --delete-dead-letters --yes --json").await;
    assert_eq!(
        erased.success().json(),
        json!({ "dry_run": false, "count": 1, "undelivered": 1, "left": [], "left_rows": [], "received": null })
    );
    assert_eq!(counts().await, [2, 3, 1]);
    // A delivery that succeeds is deleted, and leaves its attempts.
    database.db.execute_unprepared("DELETE FROM outbox_deliveries WHERE status = 'dead'").await.unwrap();
    erase(database, "--aggregate customer/2 --yes").await.success();
    assert_eq!(counts().await, [1, 0, 0]);
}

async fn a_header_selects_the_events_of_all_aggregates(database: &TestDatabase) {
    let invoice = |id: i32, customer| {
        placed(id).with_aggregate("invoice", &id.to_string()).with_header("customer", customer)
    };
    let unrelated = placed(5).with_header("tenant", "acme");
    deliver(
        database,
        &[invoice(1, "7"), invoice(2, "7").with_header("tenant", "acme"), invoice(3, "77"), unrelated],
    )
    .await;
    // The tenant only narrows the selection, wherever it stands.
    let narrowed = erase(database, "--header tenant=acme --header customer=7 --yes --json").await;
    let narrowed = narrowed.failed(1, "--delete-without-header").json();
    assert_eq!((&narrowed["count"], &narrowed["left"]), (&json!(1), &json!(["1"])));
    assert_eq!(erase(database, "--header customer=7 --yes --json").await.success().json()["count"], 1);
    let again = erase(database, "--header customer=7 --yes").await.success();
    assert!(again.err.contains("no stored event"), "{again:?}");
    erase(database, "--yes").await.failed(2, "--aggregate");
    erase(database, "--header customer= --yes").await.failed(2, "a name and a value");
    erase(database, "--header customer=7 --header customer=77 --yes").await.failed(2, "given twice");
    assert_eq!(database.count("outbox").await, 2);
}

async fn two_tenants_or_sources_are_refused_until_a_header_selects_one(database: &TestDatabase) {
    for header in ["tenant", "ce_source", "X-Tenant-Id"] {
        let of = |owner| of_customer(1).with_header(header, owner);
        deliver(database, &[of("acme"), of("zeta"), of_customer(3)]).await;
        for flag in ["--yes", "--dry-run"] {
            let refused = erase(database, &format!("--aggregate customer/7 {flag}")).await;
            refused.failed(1, r#""acme", "zeta""#).failed(1, &format!("--header {header}=VALUE"));
        }
        assert_eq!(database.count("outbox").await, 3);

        let acme = format!("--aggregate customer/7 --header {header}=acme --yes --json");
        let report = erase(database, &acme).await.failed(1, "--delete-without-header").json();
        assert_eq!(
            (&report["count"], &report["left_rows"][0]["reason"]),
            (&json!(1), &json!("without-header"))
        );
        erase(database, &format!("{acme} --delete-without-header")).await.success();
        let left = outbox(database, &["list", "--header", &format!("{header}=zeta"), "--json"]).await.json();
        assert_eq!((database.count("outbox").await, left["rows"].as_array().unwrap().len()), (1, 1));
        erase(database, "--aggregate customer/7 --yes").await.success();
    }
}

async fn received_events_are_reported_with_their_command(database: &TestDatabase) {
    const RECEIVED: TableNames = TableNames::new().prefix("in_");
    RECEIVED.migrate(&database.db).await.unwrap();
    let of = |tenant| of_customer(1).with_header("tenant", tenant);
    let tx = database.db.begin().await.unwrap();
    RECEIVED.outbox().append_envelopes(&tx, &[of("acme"), of("zeta")]).await.unwrap();
    tx.commit().await.unwrap();
    let router = Router::builder().on("ledger.book", book).build().unwrap();
    let consumer = Relay::new(RECEIVED.store(database.db.clone()), router);
    pass_until(database, &consumer, "in_outbox WHERE finished_at IS NULL", 0).await;
    deliver(database, &[of("acme")]).await;

    // The two tenants of the other tables don't stop it.
    let own = erase(database, "--aggregate customer/7 --yes").await;
    own.failed(1, "deleted 1 event").failed(1, "`outbox --prefix in_ erase --aggregate customer/7`");
    let acme = "--aggregate customer/7 --header tenant=acme --yes --json";
    let command = "outbox --prefix in_ erase --aggregate customer/7 --header tenant=acme";
    let report = erase(database, acme).await.failed(1, command).json();
    assert_eq!(report["received"], json!({ "count": 1, "command": command }));
    erase(database, &format!("{acme} --prefix in_")).await.success();
    erase(database, acme).await.success();
    assert_eq!(database.count("in_outbox").await, 1);
}

async fn the_store_of_the_options_checks_their_tables_of_received_events(database: &TestDatabase) {
    const RECEIVED: TableNames = TableNames::new().prefix("crm_");
    RECEIVED.migrate(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    RECEIVED.outbox().append_envelopes(&tx, &[of_customer(1)]).await.unwrap();
    tx.commit().await.unwrap();
    let store = StartOptions::new().received_tables(RECEIVED).store(&database.db);
    let error = store.erase(&Erase::new("customer", "7")).await.unwrap_err();
    assert!(
        matches!(error, OperateError::Incomplete(_)) && error.to_string().contains("--prefix crm_"),
        "{error}"
    );
}

async fn a_login_that_may_not_read_the_received_events_is_told_so(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    TableNames::new().prefix("in_").migrate(&database.db).await.unwrap();
    deliver(database, &[of_customer(1)]).await;
    let erased = outbox_at(&logins.url("operator"), &["erase", "--aggregate", "customer/7", "--yes"]).await;
    erased.failed(1, "deleted 1 event").failed(1, "may not read the received events");
    logins.drop().await;
}

async fn a_message_with_an_unreadable_row_stays(database: &TestDatabase) {
    handed_over(database).await;
    database.db.execute_unprepared("UPDATE outbox_deliveries SET occurred_at = 'never'").await.unwrap();
    erase(database, "--aggregate customer/3 --yes").await.failed(1, "can't be read");
    assert_eq!(database.count("outbox").await, 3);
}

async fn a_policy_on_any_table_of_an_erasure_fails_it_before_it_deletes(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let execute = async |sql: &str| database.db.execute_unprepared(sql).await.unwrap();
    let url = logins.url("operator");
    let erase = async |flag| outbox_at(&url, &["erase", "--aggregate", "customer/7", flag]).await;
    deliver(database, &[of_customer(1)]).await;
    for table in ["", "_attempts", "_deliveries", "_delivery_attempts", "_effects", "_lanes", "_control"] {
        execute(&format!("ALTER TABLE outbox{table} ENABLE ROW LEVEL SECURITY")).await;
        execute(&format!("CREATE POLICY tenant ON outbox{table} USING (current_user = 'acme')")).await;
        let refused =
            erase("--yes").await.failed(3, "row-level security").failed(3, &format!("ON outbox{table} "));
        execute(refused.err.split('`').nth(1).unwrap()).await;
    }
    for command in ["SELECT", "UPDATE", "DELETE"] {
        execute(&format!("CREATE POLICY narrow ON outbox AS RESTRICTIVE FOR {command} USING (id < 0)")).await;
        erase("--dry-run").await.failed(3, "row-level security");
        execute("DROP POLICY narrow ON outbox").await;
    }
    assert_eq!(database.count("outbox").await, 1);
    erase("--yes").await.success();
    assert_eq!(database.count("outbox").await, 0);

    TableNames::new().prefix("in_").migrate(&database.db).await.unwrap();
    execute(&format!("GRANT SELECT ON ALL TABLES IN SCHEMA public TO {}", logins.login("operator"))).await;
    erase("--yes").await.success();
    execute("ALTER TABLE in_outbox ENABLE ROW LEVEL SECURITY").await;
    erase("--yes").await.failed(1, "row-level security").failed(1, "--prefix in_");
    // No policy applies to the owner.
    outbox(database, &["erase", "--aggregate", "customer/7", "--yes"]).await.success();
    logins.drop().await;
}

async fn a_trigger_that_keeps_a_row_fails_the_erasure(database: &TestDatabase) {
    deliver(database, &[of_customer(1)]).await;
    let keep = if database.backend == Backend::Postgres {
        "UPDATE outbox SET finished_at = '2020-01-01';
         CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
         CREATE TRIGGER keep BEFORE DELETE ON outbox FOR EACH ROW EXECUTE FUNCTION keep()"
    } else {
        "CREATE TRIGGER keep BEFORE DELETE ON outbox BEGIN SELECT RAISE(IGNORE); END"
    };
    database.db.execute_unprepared(keep).await.unwrap();
    erase(database, "--aggregate customer/7 --yes").await.failed(3, "a trigger or a rule");
}

async fn another_spelling_among_the_received_events_fails_the_erasure(database: &TestDatabase) {
    const RECEIVED: TableNames = TableNames::new().prefix("in_");
    RECEIVED.migrate(&database.db).await.unwrap();
    let tx = database.db.begin().await.unwrap();
    RECEIVED.outbox().append_envelopes(&tx, &[placed(1).with_header("customer", "a7")]).await.unwrap();
    tx.commit().await.unwrap();
    erase(database, "--header customer=A7 --yes").await.failed(1, "--header customer=a7");
}
