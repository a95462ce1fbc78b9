//! Two events are dispatched, a counting handler is deployed, and a third event is stored.

use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use outbox_core::{
    OutboxEvent, OutboxOperator, OutboxStore, Relay, Router, Status,
    consume::{InboundStore, PositionChange},
    operate::CatchUp,
    spi::{Announcement, Transition},
    testing::MemoryStore,
};
use outbox_seaorm::{HandlerError, RelayConfig, RelayHandle, StartOptions, Tx};
use outbox_tests::{
    command::outbox,
    conformance::{at, claim, mark},
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    interposed::{Asked, Interposed},
    running::{Running, fast},
    subject::{Sql, Subject},
    wait::until,
};
use outbox_web::{Console, Operator};
use sea_orm::ConnectionTrait;
use serde_json::json;
use std::{collections::BTreeSet, sync::Once, time::Duration};
use tower::ServiceExt;

for_each_database! {
    a_catch_up_names_the_until_that_leaves_out_its_repeats,
    the_printed_until_fails_for_an_event_that_an_old_replica_had_claimed,
    the_repeats_of_an_unnamed_program_are_unknown on [sqlite], // The database makes no difference.
    a_handler_that_is_paused_before_its_deploy_counts_each_event_once,
    a_paused_independent_handler_counts_each_event_once,
    the_command_catches_up_only_the_events_that_had_no_handler on [sqlite], // The conformance suite has the others.
    the_command_and_the_console_refuse_a_part_of_a_key_with_waiting_deliveries on [sqlite],
}

const CATCH_UP: [&str; 5] = ["catch-up", "--handler", "sales.count", "--since", "7d"];

fn old_build() -> StartOptions {
    let accept = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let options = StartOptions::new().config(RelayConfig { program: "shop".to_owned(), ..fast() });
    options.router(move |_| Router::builder().on("mail.send", accept))
}

fn new_build() -> StartOptions {
    let count = async |event: OrderPlaced, tx: Tx| {
        let sql = format!("INSERT INTO tickets (state, lock_version) VALUES ('counted', {})", event.order_id);
        tx.begin().await?.execute_unprepared(&sql).await?;
        Ok::<_, HandlerError>(())
    };
    old_build().router(move |router| router.on("sales.count", count))
}

/// Starts a build, stores events, and waits until its relay has tried them.
async fn deploy(database: &TestDatabase, build: StartOptions, orders: &[i32]) -> RelayHandle {
    let relay = build.start(&database.db).await.unwrap();
    let events: Vec<_> = orders.iter().map(|order| placed(*order).with_ordering_key("shop")).collect();
    Sql::new(database).append(&events).await;
    let untried = "outbox WHERE finished_at IS NULL AND handler_progress IS NULL";
    until("the events were tried", async || database.count(untried).await == 0).await;
    relay
}

async fn assert_counts_three(database: &TestDatabase, relay: RelayHandle) {
    for table in ["outbox", "outbox_deliveries"] {
        until(table, async || database.count(&format!("{table} WHERE finished_at IS NULL")).await == 0).await;
    }
    relay.shutdown().await.unwrap();
    assert_eq!(database.count("tickets").await, 3);
}

async fn a_catch_up_names_the_until_that_leaves_out_its_repeats(database: &TestDatabase) {
    deploy(database, old_build(), &[1, 2]).await.shutdown().await.unwrap();
    let relay = deploy(database, new_build(), &[3]).await;
    let catch_up = async |more: &[&str]| outbox(database, &[&CATCH_UP, more].concat()).await;
    let counted = catch_up(&["--dry-run", "--json"]).await.success().json();
    assert_eq!(json!([counted["count"], counted["repeats"], counted["until"]]), json!([3, 1, null]));
    let limit = counted["until_without_repeats"].as_str().unwrap();
    let advice = format!(
        "1 of them finished after the handler was subscribed, or were in an earlier catch-up. `--until {limit}`"
    );
    let text = catch_up(&["--dry-run"]).await.success().out;
    assert!(text.contains(&advice) && text.contains("suits a counter"), "{text}");
    catch_up(&[]).await.failed(1, &advice);
    catch_up(&["--yes"]).await.failed(1, "add `--repeat`");
    catch_up(&["--until", "8d"]).await.failed(2, "--until is before --since");
    let text = catch_up(&["--yes", "--until", limit]).await.success().out;
    assert!(text.contains("gets 2 events") && text.contains("finished any of them"), "{text}");
    assert!(text.contains("These keys have newer events"), "{text}");
    assert_counts_three(database, relay).await;
    catch_up(&["--yes", "--until", limit]).await.failed(1, "2 of them finished after");
    assert_eq!(catch_up(&["--yes", "--repeat", "--json"]).await.success().json()["repeats"], 3);
}

async fn the_printed_until_fails_for_an_event_that_an_old_replica_had_claimed(database: &TestDatabase) {
    deploy(database, old_build(), &[1]).await.shutdown().await.unwrap();
    let subject = Sql::new(database);
    // Event 3 only waits during the deploy, and the handler's transaction records that it has had it.
    let ids = subject.append(&[placed(2), placed(3)]).await;
    let (token, claimed) = claim(&subject, 1, at(0)).await;
    let relay = new_build().start(&database.db).await.unwrap();
    mark(&subject, token, &claimed, &Transition::Dispatched, None).await;
    until("3 is dispatched", async || database.count("outbox WHERE finished_at IS NULL").await == 0).await;

    let catch_up = async |more: &[&str]| outbox(database, &[&CATCH_UP, more].concat()).await;
    let counted = catch_up(&["--dry-run", "--json"]).await.success().json();
    let limit = counted["until_without_repeats"].as_str().unwrap();
    let text = catch_up(&["--yes", "--until", limit]).await.failed(1, "1 event left out").out;
    assert!(text.contains(&format!("left out: row {} (unrecorded)\n", ids[0])), "{text}");

    // The remedy of docs/independent.md.
    let finished_at = subject.rows().await[1].finished_at.unwrap().to_rfc3339();
    let only = ["--since", &finished_at, "--until", &finished_at, "--repeat", "--yes"];
    until("1 is counted", async || database.count("tickets").await == 2).await;
    outbox(database, &[&CATCH_UP[..3], &only].concat()).await.success();
    assert_counts_three(database, relay).await;
}

/// The time of a subscription precedes its commit. Until the commit, an old replica claims new events without the handler.
#[outbox_tests::test]
async fn a_catch_up_names_an_event_that_was_stored_during_the_registration() {
    let store = MemoryStore::default();
    let handlers = [(OrderPlaced::NAME, BTreeSet::new())].into();
    let old = Announcement {
        relay: "old",
        program: "shop",
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        schedules: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    store.announce(&old).await.unwrap();
    let (other, once) = (store.clone(), Once::new());
    let starting = Interposed::new(store.clone(), move |asked| {
        if matches!(asked, Asked::Announce) {
            once.call_once(|| drop(other.append_envelopes(&[placed(1)]).unwrap()));
        }
        None
    });
    let count = async |_: OrderPlaced| Ok::<_, HandlerError>(());
    let router = Router::builder().discover_only([]).on("sales.count", count).build().unwrap();
    let config = RelayConfig { program: "shop".to_owned(), ..fast() };
    let relay = Running::start(Relay::new(starting, router).with_config(config));
    let dispatched = || store.rows().iter().filter(|row| row.status == Status::Dispatched).count();
    until("1 is dispatched", async || dispatched() == 1).await;
    store.append_envelopes(&[placed(2)]).unwrap();
    until("2 is dispatched", async || dispatched() == 2).await;
    relay.stop().await;

    let mut request = CatchUp::new("sales.count", chrono::DateTime::UNIX_EPOCH);
    request.dry_run = true;
    let repeats = store.catch_up(&request, "ann", None).await.unwrap().repeats.count;
    // Without an earlier event, the command prints no `--until`.
    let registry = json!(store.control().await.unwrap().registry);
    let since = &registry["sales.count"]["events"][OrderPlaced::EVENT_TYPE]["since"]["1"];
    let since: chrono::DateTime<chrono::Utc> = since.as_str().unwrap().parse().unwrap();
    request.until = Some(since - chrono::TimeDelta::microseconds(1));
    let left_out = store.catch_up(&request, "ann", None).await.unwrap().left_out;
    let named: Vec<_> = left_out.rows.iter().map(|(id, _)| *id).collect();
    assert_eq!((repeats, named), (2, vec![store.rows()[0].id]));
}

async fn the_repeats_of_an_unnamed_program_are_unknown(database: &TestDatabase) {
    let relay = deploy(database, new_build().config(fast()), &[1]).await;
    let text = outbox(database, &[&CATCH_UP[..], &["--dry-run"]].concat()).await.success().out;
    assert!(text.contains("For 1 of them, it isn't recorded whether"), "{text}");
    outbox(database, &[&CATCH_UP[..], &["--yes"]].concat()).await.failed(1, "add `--repeat`");
    relay.shutdown().await.unwrap();
}

async fn assert_exact_catch_up(database: &TestDatabase, build: StartOptions) {
    deploy(database, old_build(), &[1, 2]).await.shutdown().await.unwrap();
    outbox(database, &["pause", "--handler", "sales.count"]).await.success();
    let relay = deploy(database, build, &[3]).await;
    let report = outbox(database, &[&CATCH_UP[..], &["--yes", "--json"]].concat()).await.success().json();
    assert_eq!(json!([report["repeats"], report["until_without_repeats"]]), json!([0, null]));
    outbox(database, &["resume", "--handler", "sales.count"]).await.success();
    assert_counts_three(database, relay).await;
    assert_eq!(database.count("tickets WHERE id = lock_version").await, 3, "in order");
}

async fn a_handler_that_is_paused_before_its_deploy_counts_each_event_once(database: &TestDatabase) {
    assert_exact_catch_up(database, new_build()).await;
}

async fn a_paused_independent_handler_counts_each_event_once(database: &TestDatabase) {
    assert_exact_catch_up(database, new_build().router(|router| router.independent("sales.*"))).await;
}

async fn the_command_catches_up_only_the_events_that_had_no_handler(database: &TestDatabase) {
    let missed = [1, 2].map(|order| placed(order).with_ordering_key("shop").without_handler());
    Sql::new(database).store().store_received("shop", &missed, &PositionChange::default()).await.unwrap();
    let relay = deploy(database, new_build(), &[3]).await;
    let arguments = [&CATCH_UP[..], &["--unhandled", "--yes", "--json"]].concat();
    for (count, keys) in [(2, json!([missed[0].ordering_key])), (0, json!([]))] {
        let report = outbox(database, &arguments).await.success().json();
        assert_eq!(json!([report["count"], report["newer_keys"]]), json!([count, keys]));
    }
    assert_counts_three(database, relay).await;
}

async fn the_command_and_the_console_refuse_a_part_of_a_key_with_waiting_deliveries(database: &TestDatabase) {
    Sql::new(database).append(&[placed(1).with_ordering_key("shop").with_header("tenant", "acme")]).await;
    deploy(database, old_build(), &[]).await.shutdown().await.unwrap();
    outbox(database, &["pause", "--handler", "sales.count"]).await.success();
    let relay = deploy(database, new_build().router(|router| router.independent("sales.*")), &[2]).await;
    relay.shutdown().await.unwrap();
    let arguments = [&CATCH_UP[..], &["--header", "tenant=acme", "--repeat", "--yes"]].concat();
    outbox(database, &arguments).await.failed(1, "has waiting deliveries");

    let request = Request::get("/catch-up?handler=sales.count&header=tenant%3Dacme");
    let request = request.extension(Operator::new("ann").may_act(true)).body(Body::empty()).unwrap();
    let page = Console::new(Sql::new(database).store().clone()).into_router().oneshot(request).await.unwrap();
    let page = String::from_utf8(to_bytes(page.into_body(), usize::MAX).await.unwrap().into()).unwrap();
    assert!(page.contains("Nothing can be sent") && !page.contains("Send 1 event"), "{page}");
    assert_eq!(database.count("outbox_deliveries").await, 1);
}
