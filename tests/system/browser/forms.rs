use super::{
    INVOICE, Service, ann,
    browser::Browser,
    console, database,
    http::{Filled, Replica},
    shop,
};
use axum::http::StatusCode;
use outbox_core::{HandlerError, OutboxOperator, OutboxTools, Router};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed},
    for_each_database,
    handed_over::{pass_until, relay},
    subject::{Sql, Subject},
};
use outbox_web::{Console, Operator};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

for_each_database! {
    two_replicas_send_past_events_once,
    a_submission_has_one_owner_until_it_expires,
    a_repeated_purge_deletes_nothing_more on [sqlite],
    a_form_acts_only_on_the_counted_values on [sqlite],
    each_action_answers_a_repeated_form_like_the_first on [sqlite],
    a_typo_shows_the_form_with_its_error on [sqlite],
    only_tenants_and_endpoints_are_selected_without_the_permission_for_payloads on [sqlite],
}

const RESEND: &str = "catch-up?handler=mail.send&header=tenant%3Dacme";

/// Dispatches three more events of the tenant `acme` to `mail.send`.
async fn three_orders(database: &TestDatabase) {
    let relay = relay(
        database,
        "shop",
        Router::builder().on("mail.send", async |_: OrderPlaced| Ok::<_, HandlerError>(())),
    );
    Sql::new(database).append(&[1, 2, 3].map(|id| placed(id).with_header("tenant", "acme"))).await;
    pass_until(database, &relay, "outbox WHERE finished_at IS NULL", 0).await;
}

async fn resend_form(replica: &Replica) -> Filled {
    let form = replica.get(RESEND).await.has("Send 3 events to mail.send").form();
    form.with("handler", "mail.send").with("reason", "lost").with("send", "1")
}

/// Submits one form to two replicas concurrently, and once more afterwards. The store has the events of `three_orders`.
pub(super) async fn assert_sent_once(console: impl Fn() -> Console) {
    let actions = Arc::new(Mutex::new(Vec::new()));
    let [first, second] = [actions.clone(), actions.clone()].map(|actions| {
        Replica::new(console().on_action(move |action| actions.lock().unwrap().push(action.verb)), ann())
    });
    let form = resend_form(&first).await;
    let (one, other) = tokio::join!(first.post("catch-up", &form), second.post("catch-up", &form));
    for shown in [&one, &other, &second.post("catch-up", &form).await, &second.get(&one.url).await] {
        shown.has("mail.send gets 3 events again");
    }
    assert_eq!(*actions.lock().unwrap(), ["catch-up"]);
}

async fn two_replicas_send_past_events_once(database: &TestDatabase) {
    three_orders(database).await;
    assert_sent_once(|| console(database)).await;
    assert_eq!(database.count("outbox_deliveries").await, 3);
}

pub(super) async fn assert_one_owner(store: &impl OutboxTools) {
    let (id, day) = (outbox_core::MessageId::new(), Duration::from_hours(24));
    for _expired in 0..2 {
        assert!(store.begin_submission(id, Duration::ZERO).await.unwrap());
    }
    for result in ["a \"b\" \\u0000", "2"] {
        assert!(store.begin_submission(id, day).await.unwrap());
        assert!(!store.begin_submission(id, day).await.unwrap());
        assert_eq!(store.submission_result(id).await.unwrap(), None);
        store.end_submission(id, Some(result)).await.unwrap();
        assert_eq!(store.submission_result(id).await.unwrap().as_deref(), Some(result));
        store.end_submission(id, None).await.unwrap();
    }
}

async fn a_submission_has_one_owner_until_it_expires(database: &TestDatabase) {
    assert_one_owner(Sql::new(database).store()).await;
}

async fn purge_form(replica: &Replica) -> Filled {
    let form = replica.get("purge?older-than=0s").await.form();
    form.with("typed-dispatched", "3").with("target", "dispatched")
}

async fn a_repeated_purge_deletes_nothing_more(database: &TestDatabase) {
    three_orders(database).await;
    let replica = Replica::new(console(database), Operator::new("ann").may_purge(true));
    let form = purge_form(&replica).await;
    replica.post("purge", &form).await.has("Deleted 3 dispatched events");
    three_orders(database).await;
    replica.post("purge", &form).await.has("Deleted 3 dispatched events");
    assert_eq!(database.count("outbox").await, 3);
}

async fn a_form_acts_only_on_the_counted_values(database: &TestDatabase) {
    three_orders(database).await;
    let replica = Replica::new(console(database), ann().may_purge(true));
    let changed = resend_form(&replica).await.with("since", "2h");
    let recounted = replica.post("catch-up", &changed).await;
    recounted.has("Nothing was sent");
    let longer = purge_form(&replica).await.with("older-than", "1h");
    replica.post("purge", &longer).await.has("Nothing was deleted").has("0 dispatched events");
    assert_eq!((database.count("outbox").await, database.count("outbox_deliveries").await), (3, 0));
    // The reason is kept.
    let confirmed = recounted.form().with("handler", "mail.send").with("send", "1");
    replica.post("catch-up", &confirmed).await.has("gets 3 events again");
}

async fn each_action_answers_a_repeated_form_like_the_first(database: &TestDatabase) {
    let ids = shop(database).await;
    let actions = Arc::new(Mutex::new(0));
    let hook = actions.clone();
    let replica = Replica::new(console(database).on_action(move |_| *hook.lock().unwrap() += 1), ann());
    for (page, path, result, changes) in [
        (format!("replay?id={}", ids[3]), "replay", "Replay 1 of this message", 1),
        (format!("replay?id={}&id={}", ids[4], ids[5]), "replay", "2 events replayed", 2),
        (format!("skip?id={}&id={}", ids[6], ids[7]), "skip", "2 events skipped", 2),
        ("keys?cause=backoff".to_owned(), "retry", "Retry requested", 1),
    ] {
        let form = replica.get(&page).await.form().with("reason", "a&b = ü");
        for _ in 0..2 {
            replica.post(path, &form).await.has(result);
        }
        assert_eq!(std::mem::take(&mut *actions.lock().unwrap()), changes, "{page}");
    }
    assert_eq!(database.count("outbox WHERE operator_reason = 'a&b = ü'").await, 5);
    let all = format!("replay?event={INVOICE}.v1");
    let form = replica.get(&all).await.form().with("reason", "back");
    let first_step = replica.post(&all, &form).await;
    first_step.has("100 done");
    replica.post(&all, &form).await.has("already been submitted").has("100 done, 0 refused, 13 left");
    assert_eq!(database.count("outbox WHERE operator_reason = 'back'").await, 100);
    let next = first_step.form();
    replica.post(&all, &next).await.has("Replayed 113 dead letters");
    replica.post(&all, &next).await.has("already been submitted").has("113 done, 0 refused.");
    for page in ["pause?all=1", "resume?handler=search.index-order"] {
        assert!(replica.get(page).await.html.contains("name=\"submission\""), "{page}");
    }
}

async fn a_typo_shows_the_form_with_its_error(database: &TestDatabase) {
    shop(database).await;
    let replica = Replica::new(console(database), ann().may_purge(true));
    for (page, error, kept) in [
        ("events?key=order/7&older-than=3+dys", "older-than must be a number and a unit", "3 dys"),
        ("events?key=order/7&class=timeuot", "class must be an error class", "timeuot"),
        ("events?key=order/7&clas=timeout", "is not accepted here", "order/7"),
        ("purge?older-than=3+dys", "The age must be", "3 dys"),
        ("catch-up?header=tenant%3Dacme&since=yesterdy", "since must be a time", "yesterdy"),
    ] {
        let shown = replica.get(page).await;
        shown.has(error).lacks("This address does not work").lacks("Replay all");
        assert!(
            shown.status.is_client_error() && shown.html.contains(&format!("value=\"{kept}\"")),
            "{page}"
        );
    }
    // The form has a field for each condition of the list.
    assert!(
        replica.get("events?state=all&dead-since=2h").await.html.contains("name=\"dead-since\" value=\"2h\"")
    );
}

async fn only_tenants_and_endpoints_are_selected_without_the_permission_for_payloads(
    database: &TestDatabase,
) {
    three_orders(database).await;
    let plain = Replica::new(console(database), ann());
    let trusted = Replica::new(console(database), ann().may_see_payloads(true));
    for page in
        ["events?", "replay?", "skip?", "retry?state=retrying&", "replays?before=1h&", "catch-up?", "pause?"]
    {
        for header in ["email%3Da", "tenant%3Dacme", "X-Tenant-Id%3Dacme", "webhook-endpoint%3D7"] {
            let url = format!("{page}header={header}");
            assert_eq!(
                plain.get(&url).await.status == StatusCode::FORBIDDEN,
                header.starts_with("email"),
                "{url}"
            );
            assert_ne!(trusted.get(&url).await.status, StatusCode::FORBIDDEN, "{url}");
        }
    }
    let form = resend_form(&plain).await.with("header", "email=a");
    assert_eq!(plain.post("catch-up", &form).await.status, StatusCode::FORBIDDEN);
    let pause = outbox_core::operate::Pause::Header("email=a".parse().unwrap());
    Sql::new(database).store().pause(&pause, "ben", None).await.unwrap();
    plain.post("resume", &plain.get("resume?header=email%3Da").await.form()).await;
    assert_eq!(database.count("outbox_control WHERE set_by = 'ben'").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn enter_counts_the_shown_period_and_a_double_click_sends_once() {
    let database = database("web::enter").await;
    three_orders(&database).await;
    let (service, browser) =
        (Service::start(console(&database), Some(ann().may_purge(true))).await, Browser::open().await);
    browser.goto(&service.url(RESEND)).await;
    browser.write("#reason", "lost").await;
    browser.write("#until", "12h\n").await;
    browser.sees("No such event of that period is kept").await;
    assert_eq!(database.count("outbox_deliveries").await, 0);

    browser.goto(&service.url(RESEND)).await;
    browser.write("#reason", "lost").await;
    browser.run("const send = document.querySelector('[name=send]'); send.click(); setTimeout(() => send.click(), 1)").await;
    browser.sees("mail.send gets 3 events again").await;
    browser.0.refresh().await.unwrap();
    browser.sees("mail.send gets 3 events again").await;

    browser.goto(&service.url("purge?older-than=0s")).await;
    browser.write("#typed-dispatched", "3\n").await;
    browser.sees("Deleted 3 dispatched events").await;
    browser.close().await;
    database.drop().await;
}
