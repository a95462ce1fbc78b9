use outbox_core::{
    Batch, Envelope, HandlerError, OutboxOperator, Relay, RelayConfig, Router, testing::MemoryStore,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    subject::append,
};
use sea_orm::ConnectionTrait;

for_each_database! {
    an_open_circuit_copies_no_error_and_the_outage_still_shows_its_cause,
    erase_fails_for_a_similar_spelling_and_warns_if_nothing_matches,
}

fn of_customers(count: i32) -> Vec<Envelope> {
    (1..=count).map(|id| placed(id).with_aggregate("customer", &id.to_string())).collect()
}

async fn an_open_circuit_copies_no_error_and_the_outage_still_shows_its_cause(database: &TestDatabase) {
    let send = async |order: OrderPlaced| {
        Err::<(), _>(HandlerError::unavailable(format!("cannot send to <{}>", order.order_id)))
    };
    let by_tenant = Router::builder().circuit_by("mail.send", |_| Some("acme".to_owned()));
    for router in [Router::builder(), by_tenant] {
        append(&database.db, &of_customers(20)).await;
        let relay =
            Relay::new(SeaOrmStore::new(database.db.clone()), router.on("mail.send", send).build().unwrap());
        let relay = relay.with_config(RelayConfig {
            concurrency: 1,
            program: "shop".to_owned(),
            ..RelayConfig::default()
        });
        assert_eq!(relay.pass().await.unwrap().waiting, 20);
        assert!(database.count("outbox WHERE last_error LIKE '%circuit breaker is open%for row%'").await > 0);
        for id in 1..=20 {
            assert_eq!(
                database
                    .count(&format!("outbox WHERE last_error LIKE '%<{id}>%' AND aggregate_id <> '{id}'"))
                    .await,
                0
            );
        }
        let outages = relay.store().signals().await.unwrap().outages;
        assert!(outages[0].error.starts_with("cannot send to") && outages[0].backlog == 20, "{outages:?}");
        database.db.execute_unprepared("DELETE FROM outbox").await.unwrap();
    }
}

#[outbox_tests::test]
async fn the_error_of_a_batch_is_stored_only_if_its_events_have_one_aggregate() {
    for fail in [HandlerError::unavailable, HandlerError::uncertain] {
        for (second_customer, quoted) in [(("1", "acme"), 2), (("2", "acme"), 0), (("1", "zeta"), 0)] {
            let store = MemoryStore::default();
            let events = [("1", "acme"), second_customer]
                .map(|(id, tenant)| placed(1).with_aggregate("customer", id).with_header("tenant", tenant));
            store.append_envelopes(&events).unwrap();
            let send = move |_: Batch<OrderPlaced>| async move { Err::<(), _>(fail("cannot send to <1>")) };
            let router = Router::builder().on_batch("mail.send", 9, send).build().unwrap();
            Relay::new(store.clone(), router).pass().await.unwrap();
            let errors: Vec<_> =
                store.deliveries().into_iter().map(|row| row.last_error.unwrap().1).collect();
            assert_eq!(
                (errors.len(), errors.iter().filter(|error| error.contains("<1>")).count()),
                (2, quoted)
            );
        }
    }
}

async fn erase_fails_for_a_similar_spelling_and_warns_if_nothing_matches(database: &TestDatabase) {
    append(&database.db, &["customer", "order"].map(|kind| placed(1).with_aggregate(kind, "a7"))).await;
    for (typed, flag) in [
        ("Customer/a7", "--yes"),
        ("customers/A7", "--yes"),
        (" customer/ a7", "--json"),
        ("customer/a7\r", "--dry-run"),
    ] {
        let refused = outbox(database, &["erase", "--aggregate", typed, flag]).await;
        assert!(!refused.failed(1, "--aggregate customer/a7`").err.contains("order/"));
    }
    let warning = outbox(database, &["erase", "--aggregate", "client/a7 ", "--yes"]).await.success().err;
    assert!(warning.contains("warning: no stored event") && warning.contains("white space"), "{warning}");
    assert!(
        outbox(database, &["list", "--aggregate", "customer/ a7"])
            .await
            .success()
            .err
            .contains("white space")
    );
    assert_eq!(database.count("outbox").await, 2);
    outbox(database, &["skip", "1", "--yes"]).await.success();
    assert_eq!(outbox(database, &["erase", "--aggregate", "customer/a7", "--yes"]).await.success().err, "");
}
