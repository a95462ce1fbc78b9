//! The work of a relay doesn't grow with the backlog or the history.

use crate::harness::{Mongo, save};
use outbox_conformance::{
    BESIDE, When, at, claim,
    events::{OrderPlaced, OrderShipped, placed, placed_many, route},
    mark, request, run_program,
};
use outbox_core::{
    DueTime, ErrorClass, EventName, OutboxOperator, OutboxTools,
    doctor::DoctorOptions,
    operate::{
        CatchUp, Erase, HandlerState, ListFilter, ListRequest, Matches, Progress, Purge, PurgeTarget, Repair,
        Repeat, StateFilter,
    },
    spi::{
        AttemptOutcome, ClaimRequest, FailedAttempt, MAX_CANDIDATES, PurgeCursor, RetryFailing, Transition,
        catch_up::{Job, Reached, Step},
        search,
    },
};
use outbox_mongodb::{OutboxStore, mongodb::bson::doc};
use std::time::Duration;

const ROWS: i32 = 600;

#[tokio::test]
async fn no_request_of_a_relay_reads_the_backlog_or_the_history() {
    let (mongo, minute) = (Mongo::new().await, Duration::from_mins(1));
    let (store, routes) = (&mongo.store, [route::<OrderPlaced>(), route::<OrderShipped>()]);
    let work = async |second| {
        let own = ClaimRequest { routes: &routes, ..request(5) };
        let mut rows = store.claim(&own).at(second).await.unwrap().rows;
        rows.extend(store.claim_ordered(&own, BESIDE).at(second).await.unwrap().rows);
        assert_eq!(store.recover(&own, BESIDE).at(second).await.unwrap().rows, []);
        mark(&mongo, own.token, &rows, &Transition::Dispatched, at(second)).await;
        let retry = RetryFailing {
            handler: "a.b",
            events: &routes,
            failing_for: minute,
            longest_delay: minute,
            limit: 5,
        };
        store.retry_failing(&retry).at(second).await.unwrap();
        for target in
            [PurgeTarget::Dispatched, PurgeTarget::Resolved, PurgeTarget::History, PurgeTarget::Keys]
        {
            store.purge(&Purge { target, older_than: minute, limit: 5 }).at(second).await.unwrap();
        }
        store.correct_due_times().at(second).await.unwrap();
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
        let request = request(100);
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

#[tokio::test]
async fn a_purge_reads_the_rows_that_it_keeps_only_once() {
    let mongo = Mongo::new().await;
    save(&mongo.store, &placed_many(ROWS + 3)).await.unwrap();
    let (token, rows) = claim(&mongo, 1_000, at(0)).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]));
    mark(&mongo, token, &rows[3..], &dead, at(0)).await;
    mark(&mongo, token, &rows[..3], &Transition::Dispatched, at(1)).await;
    let mut cursors =
        [(PurgeTarget::Dispatched, PurgeCursor::default()), (PurgeTarget::History, PurgeCursor::default())];
    for expected in [2, 1, 0] {
        let mut deleted = 0;
        for (target, cursor) in &mut cursors {
            let purge = Purge { target: *target, older_than: Duration::from_mins(1), limit: 2 };
            deleted += mongo.store.purge_from(&purge, cursor).at(600).await.unwrap().rows;
        }
        assert_eq!(deleted, expected);
        mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    }
    assert_few_reads(&mongo, 8).await;
    mongo.drop().await;
}

#[tokio::test]
async fn an_erasure_uses_the_suggested_index() {
    let mongo = Mongo::new().await;
    let mut events = placed_many(ROWS);
    events.push(placed(1).with_aggregate("customer", "7"));
    save(&mongo.store, &events).await.unwrap();
    let (token, rows) = claim(&mongo, 1_000, at(0)).await;
    mark(&mongo, token, &rows, &Transition::Dispatched, at(0)).await;
    let mut options = DoctorOptions::default();
    options.large_table = 100;
    let fix = mongo.store.examine(&options).await.unwrap().suggestions.remove(0).fix;
    assert!(fix.contains(r#"createIndex({ aggregate_id: 1, _id: 1 }, { name: "aggregate" })"#), "{fix}");
    let index = doc! { "key": { "aggregate_id": 1, "_id": 1 }, "name": "aggregate" };
    mongo.db.run_command(doc! { "createIndexes": "outbox", "indexes": [index] }).await.unwrap();
    assert_eq!(mongo.store.examine(&options).await.unwrap().suggestions, []);
    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    let request = Erase::new("customer", "7");
    assert_eq!(mongo.store.erase(&request).at(600).await.unwrap().events, 1);
    assert_few_reads(&mongo, 5).await;
    mongo.drop().await;
}

#[tokio::test]
async fn the_signals_and_a_check_read_few_rows_that_wait() {
    let mongo = Mongo::new().await;
    let others: Vec<_> = (0..100).map(|n| EventName::stored(format!("other.event-{n}"), 1)).collect();
    save(&mongo.store, &[placed(0).with_ordering_key("busy")]).await.unwrap();
    assert_eq!(mongo.store.claim_ordered(&request(1), BESIDE).await.unwrap().rows.len(), 1);
    let behind: Vec<_> = (0..ROWS).map(|n| placed(n).with_ordering_key("busy")).collect();
    save(&mongo.store, &behind).await.unwrap();
    let free = [placed(0).with_ordering_key("free")];
    save(&mongo.store, &free).await.unwrap();
    let due = mongo.store.find(free[0].message_id).await.unwrap().unwrap().turn_at;
    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    assert_eq!(mongo.store.signals_up_to(10).await.unwrap().events[0].ready_since, Some(due));
    assert!(!mongo.store.may_have_due_rows(&others).await.unwrap());
    assert_few_reads(&mongo, 5).await;
    mongo.drop().await;
}

#[tokio::test]
async fn a_catch_up_passes_over_old_rows() {
    let mongo = Mongo::new().await;
    run_program(&mongo.store, "shop", "mail.send").await;
    // An event that was delivered late is followed by three pages of old ones, and by a new one.
    for (rows, second) in [(1, 900), (1_000, 0), (1_000, 0), (1_000, 0), (1, 900)] {
        save(&mongo.store, &placed_many(rows)).await.unwrap();
        let (token, rows) = claim(&mongo, 1_000, at(second)).await;
        mark(&mongo, token, &rows, &Transition::Dispatched, at(second)).await;
    }
    let mut request = CatchUp::new("mail.send", at(600).unwrap());
    (request.repeat, request.dry_run) = (true, true);
    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    assert_eq!(mongo.store.catch_up(&request, "ann", None).await.unwrap().events, 2);
    mongo.db.run_command(doc! { "profile": 0 }).await.unwrap();
    let requests = mongo.all("system.profile", doc! {}).await;
    let read: i32 = requests.iter().filter_map(|request| request.get_i32("docsExamined").ok()).sum();
    assert!(read < 3_000, "{read}");
    request.dry_run = false;
    assert_eq!(mongo.store.catch_up(&request, "ann", None).await.unwrap().events, 2);
    mongo.drop().await;
}

#[tokio::test]
async fn a_catch_up_with_too_many_candidates_to_sort_fetches_few_old_rows() {
    let mongo = Mongo::new().await;
    let store = &mongo.store;
    run_program(store, "shop", "mail.send").await;
    // With pages of four rows, a step passes over 200 old ones. The first new event follows them directly.
    for (rows, second) in [(200, 0), (1, 900), (700, 0), (9, 900), (30, 0)] {
        save(store, &placed_many(rows)).await.unwrap();
        let (token, rows) = claim(&mongo, 1_000, at(second)).await;
        mark(&mongo, token, &rows, &Transition::Dispatched, at(second)).await;
    }
    for dry_run in [true, false] {
        let job = Job::new("mail.send", at(600).unwrap(), "ann");
        let mut step = Step::new(job, &store.control().await.unwrap());
        (step.rows, step.candidates, step.dry_run) = (4, Some(MAX_CANDIDATES), dry_run);
        let mut steps = 0;
        while step.reached == Reached::Row {
            steps += 1;
            assert!(steps <= 10, "too many steps for 235 pages, at the row {:?}", step.job.after);
            store.catch_up_step(&mut step).await.unwrap();
        }
        assert_eq!((step.reached, step.job.events), (Reached::End, 10));
    }
    assert_eq!(mongo.count("outbox_deliveries", doc! {}).await, 10);
    mongo.drop().await;
}

#[tokio::test]
async fn a_repair_of_all_matches_scans_once_and_acts_on_batches() {
    let mongo = Mongo::new().await;
    save(&mongo.store, &placed_many(ROWS)).await.unwrap();
    let (token, rows) = claim(&mongo, 1_000, None).await;
    let failed = FailedAttempt { handler: None, class: ErrorClass::Timeout, error: "no".into() };
    mark(&mongo, token, &rows, &Transition::Dead(AttemptOutcome::new([].into(), vec![failed])), None).await;
    let mut filter = ListFilter::default();
    (filter.state, filter.without_deliveries) = (StateFilter::Replayable, true);

    mongo.db.run_command(doc! { "profile": 2 }).await.unwrap();
    let replay = Repair::Replay { repeat: Repeat::AllCalls, by: "ann", reason: None };
    let mut matches = Matches::new(&filter);
    let mut replays = 0;
    while let Some(batch) = matches.next(&mongo.store).await.unwrap() {
        let reports = mongo.store.repair(replay, &batch.ids()).await.unwrap();
        replays += reports.iter().filter(|report| report.result.is_ok()).count();
    }
    mongo.db.run_command(doc! { "profile": 0 }).await.unwrap();

    assert_eq!(replays, rows.len());
    let requests = mongo.all("system.profile", doc! { "ts": 1 }).await;
    let commands = requests.iter().filter_map(|request| request.get_document("command").ok());
    assert_eq!(commands.filter(|command| command.get_str("hint").ok() == Some("dead")).count(), 1);
    assert!(requests.len() <= 50, "{} requests for three batches", requests.len());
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
