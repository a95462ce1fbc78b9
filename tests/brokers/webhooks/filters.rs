//! An operator's filters also select the requests that an event has caused.

use super::{Server, local, relay, status, stored, try_once};
use outbox_core::{
    OutboxOperator, Status,
    operate::{Erase, HeaderFilter, ListFilter, ListRequest, OperateError, Pause},
    publish::Outgoing,
    spi::MAX_HEADERS_BYTES,
};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    database::TestDatabase, for_each_database, receiving::numbered, running::Running, subject::append,
    wait::until,
};
use outbox_webhooks::SEND;
use sea_orm::ConnectionTrait;

for_each_database!(
    the_filters_for_a_customer_cover_its_waiting_requests,
    an_erasure_finds_requests_whatever_encode_has_removed_or_replaced,
);

async fn the_filters_for_a_customer_cover_its_waiting_requests(database: &TestDatabase) {
    let server = Server::start(|_, _| status(200)).await;
    let store = SeaOrmStore::new(database.db.clone());
    let start = || Running::start(relay(&store, local(&store, server.table(&["a"]))));
    let events = [(1, "acme"), (2, "globex")].map(|(number, tenant)| {
        numbered(number)
            .with_ordering_key(tenant)
            .with_aggregate("crm/customer", tenant)
            .with_header("tenant", tenant)
    });
    append(&database.db, &events).await;
    let sending = Pause::Handler(SEND.to_owned());
    store.pause(&sending, "ann", None).await.unwrap();
    let running = start();
    until("the requests are stored", async || database.count("outbox").await == 4).await;
    running.stop().await;

    let acme = HeaderFilter::new("tenant", "acme");
    let mut filters = [ListFilter::default(), ListFilter::default()];
    filters[0].header = Some(acme.clone());
    filters[1].correlation_id = Some(events[0].message_id.to_string());
    for filter in &filters {
        assert_eq!(store.list(&ListRequest::new(filter)).await.unwrap().rows.len(), 2, "{filter:?}");
    }

    let pause = Pause::Header(acme);
    store.pause(&pause, "ann", None).await.unwrap();
    store.resume(&sending).await.unwrap();
    let running = start();
    let ended = "outbox WHERE status = 'dispatched' OR error_class = 'paused'";
    until("both requests have a result", async || database.count(ended).await == 4).await;
    assert_eq!(server.numbers("a"), [2]);
    let erased = store.erase(&Erase::new("crm/customer", "acme")).await;
    let Err(OperateError::Incomplete(report)) = erased else { panic!("{erased:?}") };
    assert_eq!((report.events, report.left[0].event.as_deref()), (1, Some("outbox.webhook.v1")));
    store.resume(&pause).await.unwrap();
    until("the paused request is sent", async || server.numbers("a") == [2, 1]).await;
    running.stop().await;

    assert_eq!(store.erase(&Erase::by_header("tenant", "acme")).await.unwrap().events, 1);
    assert_eq!(database.count("outbox").await, 2);
}

async fn an_erasure_finds_requests_whatever_encode_has_removed_or_replaced(database: &TestDatabase) {
    let store = SeaOrmStore::new(database.db.clone());
    let requests = [
        Erase::new("crm/customer", "7").with_header("tenant", "acme"),
        Erase::by_header("customer", "7").with_header("tenant", "acme"),
    ];
    for (subject, request) in [None, Some("client/x")]
        .into_iter()
        .flat_map(|subject| requests.iter().map(move |request| (subject, request)))
    {
        let encode = move |mut event: Outgoing| async move {
            event.attributes.remove("subject");
            event.attributes.extend(subject.map(|subject| ("subject", subject.to_owned())));
            event.headers.remove("customer");
            event.headers.insert("tenant".to_owned(), "public".to_owned());
            Ok(event)
        };
        let events = ["7", "8"].map(|id| {
            numbered(1)
                .with_aggregate("crm/customer", id)
                .with_header("customer", id)
                .with_header("tenant", "acme")
        });
        append(&database.db, &events).await;
        // The retry restores the event from its request.
        let server = Server::start(|_, earlier| status(if earlier == 0 { 500 } else { 200 })).await;
        let running = Running::start(relay(&store, local(&store, server.table(&["a"])).encode(encode)));
        until("all are sent", async || database.count("outbox WHERE status = 'dispatched'").await == 4).await;
        running.stop().await;
        assert!(server.of("a").iter().all(|sent| sent.json()["subject"].as_str() == subject));
        // Earlier releases send a stored type and id as the subject.
        let revealing = "outbox WHERE event_type = 'outbox.webhook' AND aggregate_type = 'crm/customer'";
        assert_eq!(database.count(revealing).await, 0);

        // A request can outlive its event.
        database
            .db
            .execute_unprepared("DELETE FROM outbox WHERE event_type <> 'outbox.webhook'")
            .await
            .unwrap();
        assert_eq!(store.erase(request).await.unwrap().events, 1, "{request:?}");
        assert_eq!(store.erase(&Erase::new("crm/customer", "8")).await.unwrap().events, 1);
        assert_eq!(database.count("outbox").await, 0);
    }
}

#[tokio::test]
async fn the_headers_of_an_event_neither_change_its_request_nor_make_it_too_large() {
    let server = Server::start(|_, _| status(200)).await;
    let names = [
        "baggage",
        "tenant",
        "webhook-endpoint",
        "ce_partitionkey",
        "ce_type",
        "content-type",
        "outbox-headers",
    ];
    let event = names.iter().fold(numbered(1), |event, name| event.with_header(*name, "b"));
    let store = stored(&[event.with_header("large", "x".repeat(MAX_HEADERS_BYTES - 170))]);
    let row = &try_once(&store, local(&store, server.table(&["a"]))).await["a"];
    assert!(names.iter().all(|name| row.envelope.headers.contains_key(*name)));
    assert_eq!(row.envelope.ordering_key.as_deref(), Some(r#"webhook="a"/order/1"#));
    assert_eq!(row.status, Status::Dispatched);
    let request = &server.of("a")[0];
    assert_eq!(request.headers["content-type"], "application/json");
    assert!(!request.headers.contains_key("baggage") && !request.body.contains("baggage"));
}
