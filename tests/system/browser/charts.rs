use super::{
    HANDLER, INVOICE, Service, ann, announce,
    browser::Browser,
    console, database, event,
    looks::{assert_usable, size},
};
use chrono::TimeDelta;
use outbox_core::{
    OutboxOperator,
    operate::{EventSignals, Signals},
};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    subject::{Sql, Subject, append},
};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};

for_each_database! {
    #[ignore = "needs Chromium"]
    a_backlog_beyond_the_snapshot_gets_its_time_too,
}

/// For each chart: its caption, its labels, its size, the smallest font, and the values at both ends of its first line. These
/// are read from the picture, by the positions of the labels.
const CHARTS: &str = "return [...document.querySelectorAll('.chart')].map((chart) => {
    const labels = (part) => [...chart.querySelectorAll(part + ' span')];
    const middle = (label) => { const box = label.getBoundingClientRect(); return box.y + box.height / 2; };
    const [top, , zero] = labels('.values');
    const line = chart.querySelector('path.line');
    const ends = [0, line.getTotalLength()].map((length) => line.getPointAtLength(length).matrixTransform(line.getScreenCTM()));
    const box = chart.querySelector('svg').getBoundingClientRect();
    return {
        caption: chart.querySelector('figcaption').textContent,
        values: labels('.values').map((label) => label.textContent),
        times: labels('.times').map((label) => label.textContent),
        isReadable: box.width >= 200 && box.height >= 120 && box.right <= innerWidth && parseFloat(getComputedStyle(top).fontSize) >= 12,
        heights: ends.map((end) => Math.round(10 * (middle(zero) - end.y) / (middle(zero) - middle(top)))),
        places: ends.map((end) => Math.round(10 * (end.x - box.x) / box.width)),
    };
})";

/// Invoices that have been due for 50 minutes.
async fn backlog(database: &TestDatabase, rows: usize) -> Signals {
    let subject = Sql::new(database);
    announce(subject.store(), "shop-1").await;
    let unordered = |_| {
        let mut envelope = event(INVOICE, "any");
        envelope.ordering_key = None;
        envelope
    };
    let events: Vec<_> = (0..rows).map(unordered).collect();
    append(&database.db, &events).await;
    let then = chrono::Utc::now() - TimeDelta::minutes(50);
    let then = then.format(if database.backend == Backend::MySql { "%F %T" } else { "%FT%T.000000+00:00" });
    database.db.execute_unprepared(&format!("UPDATE outbox SET turn_at = '{then}'")).await.unwrap();
    subject.store().signals().await.unwrap()
}

/// The same signals some seconds before, with another backlog.
fn earlier(now: &Signals, seconds: i64, ready: u64) -> Signals {
    let mut signals = now.clone();
    signals.at -= TimeDelta::seconds(seconds);
    let shared = signals.handlers.iter_mut().flat_map(|handler| &mut handler.shared);
    for event in signals.events.iter_mut().chain(shared) {
        (event.ready, event.is_complete) = (ready, true);
    }
    signals
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn charts_have_scales_and_tell_when_the_backlog_is_gone() {
    let database = database("web::charts").await;
    let (browser, now, console) = (Browser::open().await, backlog(&database, 300).await, console(&database));
    // 600 events were handled in the last 24 minutes.
    for minutes in (1..=24).rev() {
        console.record()(&earlier(&now, minutes * 60, 300 + minutes.unsigned_abs() * 25));
    }
    let service = Service::start(console, Some(ann())).await;
    for width in [1280, 320] {
        size(&browser, width, 900, "light").await;
        browser.goto(&service.url("")).await;
        for page in ["the overview", HANDLER] {
            browser.sees("The backlog of 300 events shrinks by 2").await;
            browser.sees("At this rate it is gone in about 1").await;
            let charts = browser.run(CHARTS).await;
            let backlog = json!({
                "caption": "Backlog 300", "values": ["1,000", "500", "0"], "times": ["30 min ago", "15 min ago", "now"],
                "isReadable": true, "heights": [9, 3], "places": [2, 10],
            });
            assert_eq!(charts[0], backlog, "{page} at {width}");
            let part = |chart: usize| {
                [&charts[chart]["caption"], &charts[chart]["values"], &charts[chart]["isReadable"]]
                    .map(Value::clone)
            };
            assert_eq!(part(1), [json!("Lag 50 min"), json!(["1 h", "30 min", "0 s"]), json!(true)]);
            assert_eq!(part(2), [json!("Failures 0 dead, 0 retrying"), json!(["2", "1", "0"]), json!(true)]);
            if page != HANDLER {
                browser.click(&format!("{HANDLER}: gone in")).await;
                browser.is_at(&service.url(&format!("handler?id={HANDLER}"))).await;
            }
        }
    }
    assert_usable(&browser, &service, &[String::new(), format!("handler?id={HANDLER}")]).await;
    browser.goto(&service.url("handler?id=search.index-order")).await;
    browser.sees("There is no backlog.").await;
    browser.goto(&service.url("handler?id=<b>")).await;
    browser.sees("There is no handler \"<b>\"").await;
    browser.close().await;
    database.drop().await;
}

async fn a_backlog_beyond_the_snapshot_gets_its_time_too(database: &TestDatabase) {
    let (browser, console) = (Browser::open().await, console(database));
    let now = backlog(database, EventSignals::MAX_COUNTED as usize + 500).await;
    assert!(!now.events[0].is_complete);
    console.record()(&earlier(&now, 60, 10_100));
    let service = Service::start(console, Some(ann())).await;
    browser.goto(&service.url("")).await;
    browser.sees("The backlog of 10,500 events grows by").await;
    browser.lacks("At least, where counting stopped").await;
    browser.close().await;
}
