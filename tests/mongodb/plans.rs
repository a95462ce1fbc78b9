//! The work of a relay doesn't grow with the backlog or the history.

use crate::harness::{Mongo, save};
use outbox_conformance::{
    BESIDE, at, claim,
    events::{OrderPlaced, OrderShipped, placed, placed_many, route},
    mark, request,
};
use outbox_core::{
    DueTime, ErrorClass, OutboxOperator,
    operate::{HandlerState, ListFilter, ListRequest, Purge, PurgeTarget, StateFilter},
    spi::{AttemptOutcome, ClaimRequest, FailedAttempt, RetryFailing, Transition, search},
};
use outbox_mongodb::{OutboxStore, mongodb::bson::doc};
use std::time::Duration;

const ROWS: i32 = 600;

#[tokio::test]
async fn no_request_of_a_relay_reads_the_backlog_or_the_history() {
    let (mongo, minute) = (Mongo::new().await, Duration::from_mins(1));
    let (store, routes) = (&mongo.store, [route::<OrderPlaced>(), route::<OrderShipped>()]);
    let work = async |second| {
        let own = ClaimRequest { routes: &routes, ..request(5, at(second)) };
        let mut rows = store.claim(&own).await.unwrap().rows;
        rows.extend(store.claim_ordered(&own, BESIDE).await.unwrap().rows);
        assert_eq!(store.recover(&own, BESIDE).await.unwrap().rows, []);
        mark(&mongo, own.token, &rows, &Transition::Dispatched, at(second)).await;
        let retry = RetryFailing {
            handler: "a.b",
            events: &routes,
            failing_for: minute,
            longest_delay: minute,
            limit: 5,
            now: at(second),
        };
        store.retry_failing(&retry).await.unwrap();
        for target in
            [PurgeTarget::Dispatched, PurgeTarget::Resolved, PurgeTarget::History, PurgeTarget::Keys]
        {
            store.purge(&Purge { target, older_than: minute, limit: 5, now: at(second) }).await.unwrap();
        }
        store.correct_due_times(at(second)).await.unwrap();
        store.unfinished_events().await.unwrap();
        store.open_queue_keys(&["@a:b".to_owned()].into()).await.unwrap();
        rows.len()
    };
    // The server remembers the plans that it has chosen for these few rows.
    save(store, &[placed(1), placed(1).with_ordering_key("0")]).await.unwrap();
    assert_eq!(work(0).await, 2);
    save(store, &placed_many(ROWS)).await.unwrap();
    let (token, old) = claim(&mongo, 1_000, at(0)).await;
    mark(&mongo, token, &old, &Transition::Dispatched, at(0)).await;
    let ordered = (0..ROWS).map(|n| placed(n).with_ordering_key(&(n % 3).to_string()));
    save(store, &ordered.chain(placed_many(ROWS)).collect::<Vec<_>>()).await.unwrap();
    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    assert_eq!(work(100).await, 10);
    assert_few_reads(&mongo, 30).await;
    mongo.drop().await;
}

#[tokio::test]
async fn a_poll_reads_no_scheduled_event() {
    let mongo = Mongo::new().await;
    let mut events = placed_many(ROWS);
    for event in &mut events {
        event.due = Some(DueTime::After(Duration::from_hours(24)));
    }
    events.push(placed(0));
    save(&mongo.store, &events).await.unwrap();
    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    for due in [1, 0] {
        let request = request(100, None);
        assert_eq!(mongo.store.claim(&request).await.unwrap().rows.len(), due);
        assert_eq!(mongo.store.claim_ordered(&request, BESIDE).await.unwrap().rows, []);
        assert_eq!(mongo.store.recover(&request, BESIDE).await.unwrap().rows, []);
    }
    assert_few_reads(&mongo, 3).await;
    mongo.drop().await;
}

#[tokio::test]
async fn a_search_scans_the_dead_letters_once() {
    let mongo = Mongo::new().await;
    save(&mongo.store, &placed_many(ROWS)).await.unwrap();
    let (token, rows) = claim(&mongo, 1_000, None).await;
    for (rows, error) in [(&rows[..3], "no order"), (&rows[3..], "no order yet")] {
        let failed = FailedAttempt {
            handler: Some("mail.send".into()),
            class: ErrorClass::Terminal,
            error: error.into(),
        };
        let outcome = AttemptOutcome::new([("ledger.book".into(), HandlerState::Done)].into(), vec![failed]);
        mark(&mongo, token, rows, &Transition::Dead(outcome), None).await;
    }
    let tenant = mongo.store.signals().await.unwrap().backlog_filter("mail.send", Some("acme"));
    // Returns the rows that match, and how many rows each scan has returned.
    let scans = async |set: &dyn Fn(&mut ListFilter)| {
        let mut filter = ListFilter::default();
        (filter.state, filter.handler_events) = (StateFilter::Replayable, vec![route::<OrderPlaced>()]);
        set(&mut filter);
        mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
        let page = search(&mongo.store, &ListRequest { newest_first: true, ..ListRequest::new(&filter) })
            .await
            .unwrap();
        mongo.db.run_command(doc! { "profile": 0 }).await.unwrap();
        let requests = mongo.all("system.profile", doc! { "ts": 1 }).await;
        mongo.db.run_command(doc! { "drop": "system.profile" }).await.unwrap();
        let scans = requests.iter().filter(|request| {
            let command = request.get_document("command").unwrap();
            command.get_str("aggregate").ok() == Some("outbox")
                && command.get_str("hint").ok() == Some("dead")
        });
        let returned: Vec<_> = scans.map(|scan| scan.get_i32("nreturned").unwrap()).collect();
        (page.rows.iter().map(|row| row.id).collect::<Vec<_>>(), returned)
    };
    let without_matches: [&dyn Fn(&mut ListFilter); 6] = [
        &|filter| filter.error = Some("no.*".into()),
        &|filter| filter.errors.text = Some("(\0".repeat(20_000)),
        &|filter| filter.not_class = Some(ErrorClass::Terminal),
        &|filter| filter.handler = Some("ledger.book".into()),
        &|filter| filter.waits_for.clone_from(&tenant.waits_for),
        &|filter| {
            (filter.handler, filter.error) = (Some("mail.send".into()), Some("declined".into()));
            filter.use_shown_errors();
        },
    ];
    for (n, set) in without_matches.into_iter().enumerate() {
        assert_eq!(scans(set).await, (vec![], vec![0]), "filter {n}");
    }
    // Only the client can tell these causes apart.
    let found = scans(&|filter| filter.errors.cause = Some("no order".into())).await;
    assert_eq!(found, (vec![rows[2].id, rows[1].id, rows[0].id], vec![200, 400]));
    mongo.drop().await;
}

/// Stops the profiler, and checks that it has recorded more than `min_requests`, none of which has read many rows.
async fn assert_few_reads(mongo: &Mongo, min_requests: usize) {
    mongo.db.run_command(doc! { "profile": 0 }).await.unwrap();
    let requests = mongo.all("system.profile", doc! {}).await;
    assert!(requests.len() > min_requests, "{}", requests.len());
    let read =
        |request: &outbox_mongodb::mongodb::bson::Document, field| request.get_i32(field).unwrap_or_default();
    let large: Vec<_> = requests
        .iter()
        .filter(|request| read(request, "keysExamined").max(read(request, "docsExamined")) > 40)
        .collect();
    assert!(
        large.is_empty(),
        "{:#?}",
        large.iter().map(|request| request.get("command").unwrap().to_string()).collect::<Vec<_>>()
    );
}
