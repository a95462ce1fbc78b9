use super::{
    INVOICE, Service, ann,
    browser::{Browser, downloaded},
    console, database, shop,
};
use chrono::{DateTime, TimeDelta};
use fantoccini::Locator;
use outbox_core::{OutboxOperator, RowId, operate::Signals};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{database::TestDatabase, handed_over::handed_over};
use serde_json::json;
use std::{fs, path::Path};

/// Checks a page for barriers, by the rules of WCAG 2.2 A and AA.
const AXE: &str = "const done = arguments[arguments.length - 1];
    axe.run(document, { runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice'] })
        .then(found => done(found.violations.map(rule => rule.id + ': ' + rule.nodes.map(node => node.html + ' ' + node.failureSummary).join(' | '))))
        .catch(error => done([String(error)]));";

/// Selects an event, which shows a bar at the bottom. Then moves the focus, like the Tab key, and returns the controls
/// that something covers.
const HIDDEN: &str = "document.querySelector('input[name=id]')?.click();
    const hidden = [];
    for (const control of document.querySelectorAll('a[href], button, input, select, summary')) {
        if (!control.checkVisibility() || control.type === 'hidden') continue;
        control.focus();
        const box = control.getBoundingClientRect();
        const isSeen = [0.1, 0.5, 0.9].some((part) => {
            const top = document.elementFromPoint(box.x + box.width * part, box.y + box.height / 2);
            return top && (control.contains(top) || top.contains(control));
        });
        if (!isSeen) hidden.push(control.outerHTML);
    }
    return hidden";

/// On a phone: links of the navigation that are outside the screen, and controls that are too small for a finger.
const SMALL: &str = "return [...document.querySelectorAll('nav a, #find, main button:not(.link), main .button, .path a, td a, .check label')]
    .filter((control) => control.checkVisibility()).filter((control) => {
        const box = control.getBoundingClientRect();
        const least = control.matches('button, .button') ? 44 : control.matches('nav a, #find') ? 0 : 40;
        return box.left < 0 || box.right > innerWidth || box.height < least;
    }).map((control) => control.outerHTML)";

pub(super) async fn size(browser: &Browser, width: u32, height: u32, scheme: &str) {
    let size = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 700 });
    browser.chromium("Emulation.setDeviceMetricsOverride", size).await;
    let touch = json!({ "enabled": width < 700, "maxTouchPoints": 1 });
    browser.chromium("Emulation.setTouchEmulationEnabled", touch).await;
    let scheme = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
    browser.chromium("Emulation.setEmulatedMedia", scheme).await;
}

/// Checking its 50 rows takes long, and a shorter list has the same parts.
const LARGE: &str = "events";

fn pages(ids: &[RowId]) -> Vec<String> {
    let of = |path: &str| path.to_owned();
    vec![
        String::new(),
        LARGE.to_owned(),
        of("events?class=uncertain"),
        of("events?state=waiting"),
        format!("events/{}", ids[119]),
        of("keys?key=order/48120&cause=backoff"),
        of("relays"),
        of("doctor"),
        of("settings"),
        format!("replay?event={INVOICE}.v1"),
        format!("skip?id={}", ids[5]),
        of("purge?older-than=0s"),
        of("find?q=48120"),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn every_page_is_accessible_and_fits_on_a_phone() {
    let database = database("web::looks").await;
    let ids = shop(&database).await;
    let operator = ann().may_purge(true).may_see_payloads(true);
    let service = Service::start(console(&database), Some(operator)).await;
    let browser = Browser::open().await;
    assert_usable(&browser, &service, &pages(&ids)).await;
    let transferred = browser.run("return performance.getEntries().filter(e => e.name.startsWith('http') && new URL(e.name).host !== location.host).length").await;
    assert_eq!(transferred, json!(0), "no other host is needed");
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn handlers_and_deliveries_are_accessible_and_fit_on_a_phone() {
    let database = database("web::looks_of_deliveries").await;
    handed_over(&database).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    let pages = ["relays", "events?state=all&handler=fax.send", "events/1", "events/-1"].map(str::to_owned);
    assert_usable(&browser, &service, &pages).await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn a_phone_shows_the_whole_cause_on_a_card() {
    let database = database("web::cards").await;
    shop(&database).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    size(&browser, 360, 780, "light").await;
    browser.goto(&service.address).await;
    browser.sees("did not answer within").await;
    let cut = "return [...document.querySelectorAll('.finding p')].filter(text => text.scrollHeight > text.clientHeight).length";
    assert_eq!(browser.run(cut).await, json!(0));
    browser.close().await;
    database.drop().await;
}

pub(super) async fn assert_usable(browser: &Browser, service: &Service, pages: &[String]) {
    let axe = downloaded("axe");
    let mut problems = Vec::new();
    for (width, scheme) in [(1280, "light"), (360, "light"), (320, "dark")] {
        size(browser, width, 900, scheme).await;
        for page in pages {
            browser.goto(&service.url(page)).await;
            let wide = browser.run("return document.documentElement.scrollWidth - innerWidth").await;
            if wide.as_i64() > Some(0) {
                problems.push(format!("{page} at {width}: {wide} px too wide"));
            }
            if page.starts_with("events") {
                let hidden = browser.run(HIDDEN).await;
                if hidden != json!([]) {
                    problems.push(format!("{page} at {width}: covered when they have the focus: {hidden}"));
                }
            }
            if width < 700 {
                let small = browser.run(SMALL).await;
                if small != json!([]) {
                    problems.push(format!("{page} at {width}: outside or too small: {small}"));
                }
            }
            if width == 360 || page == LARGE {
                continue;
            }
            // Sticky bars cover whatever has scrolled under them. `HIDDEN` checks that this never has the focus.
            browser.run("for (const bar of document.querySelectorAll('header, .selection')) bar.style.position = 'static'").await;
            let found = browser.0.execute_async(&format!("{axe}; {AXE}"), Vec::new()).await.unwrap();
            let found = found.as_array().unwrap().iter();
            problems
                .extend(found.map(|rule| format!("{page} at {width}, {scheme}: {}", rule.as_str().unwrap())));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
    assert_eq!(browser.errors().await, Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn all_times_change_together() {
    let database = database("web::times").await;
    let ids = shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.chromium("Emulation.setTimezoneOverride", json!({ "timezoneId": "Asia/Kolkata" })).await;
    browser.goto(&service.url(&format!("events/{}", ids[0]))).await;
    for (minutes, shown, switch) in [(0, "UTC", "Show local time"), (330, "local in Asia/", "Show UTC")] {
        browser.sees(&format!("All times are {shown}")).await;
        let times = browser
            .run("return [...document.querySelectorAll('time')].map(time => [time.dateTime, time.innerText])")
            .await;
        let times: Vec<[String; 2]> = serde_json::from_value(times).unwrap();
        assert!(times.len() > 5, "{times:?}");
        for [at, text] in times {
            let at = DateTime::parse_from_rfc3339(&at).unwrap().to_utc() + TimeDelta::minutes(minutes);
            assert!(text.ends_with(&at.format("%H:%M:%S").to_string()), "{text} for {at}");
        }
        let path = format!("//footer//button[contains(., '{switch}')]");
        browser.0.find(Locator::XPath(&path)).await.unwrap().click().await.unwrap();
    }
    browser.sees("All times are UTC").await;
    // The shortcut, and that it can be turned off.
    browser.run("document.activeElement.blur()").await;
    browser.write("body", "/").await;
    assert_eq!(browser.0.active_element().await.unwrap().attr("id").await.unwrap().as_deref(), Some("find"));
    browser.close().await;
    database.drop().await;
}

/// Invents the figures of the last hour, which end with the current ones.
async fn record_an_hour(database: &TestDatabase, record: &impl Fn(&Signals)) {
    let now = SeaOrmStore::new(database.db.clone()).signals().await.unwrap();
    for sample in (1..240_i32).rev() {
        let mut signals = now.clone();
        // An outage that ended 25 minutes ago.
        let rest = u64::try_from(((200 - sample) * 9).min((sample - 10) * 10)).unwrap_or(0);
        signals.at = now.at - TimeDelta::seconds(i64::from(sample) * 15);
        for event in &mut signals.events {
            event.ready = rest;
            event.ready_since = Some(signals.at - TimeDelta::seconds(i64::try_from(rest).unwrap()));
            let share = u64::try_from(90 - sample.min(90)).unwrap();
            event.blocked = event.blocked * share / 90;
            event.dead.values_mut().for_each(|n| *n = *n * share / 90);
        }
        record(&signals);
    }
}

/// `OUTBOX_SCREENSHOTS=overwrite` makes the pictures of docs/console.md again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_docs_have_a_picture_of_each_main_page() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/console");
    let names = ["overview", "events", "event", "keys", "phone"];
    if std::env::var_os("OUTBOX_SCREENSHOTS").is_some() {
        let database = database("web::pictures").await;
        let ids = shop(&database).await;
        let console = console(&database).database("postgres://db.internal/shop");
        record_an_hour(&database, &console.record()).await;
        let service = Service::start(console, Some(ann().may_see_payloads(true))).await;
        let browser = Browser::open().await;
        let pages = [
            (String::new(), 1280, 900, "light"),
            (format!("events?event={INVOICE}.v1"), 1280, 900, "light"),
            (format!("events/{}", ids[119]), 1280, 1000, "light"),
            ("keys?key=order/48120".to_owned(), 1280, 800, "dark"),
            (format!("events?event={INVOICE}.v1"), 360, 780, "dark"),
        ];
        fs::create_dir_all(&directory).unwrap();
        for (name, (page, width, height, scheme)) in names.iter().zip(pages) {
            size(&browser, width, height, scheme).await;
            browser.goto(&service.url(&page)).await;
            if page.starts_with("events?") {
                for place in [0, 1, 3] {
                    let script = format!("document.querySelectorAll('input[name=id]')[{place}].click()");
                    browser.run(&script).await;
                }
            }
            fs::write(directory.join(format!("{name}.png")), browser.0.screenshot().await.unwrap()).unwrap();
        }
        browser.close().await;
        database.drop().await;
    }
    let page = fs::read_to_string(directory.with_extension("md")).unwrap();
    for name in names {
        assert!(directory.join(format!("{name}.png")).exists(), "{name}");
        assert!(page.contains(&format!("](console/{name}.png)")), "docs/console.md doesn't show {name}.png");
    }
}
