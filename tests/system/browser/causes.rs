use super::{
    Service, ann,
    browser::Browser,
    console, database, event,
    looks::{assert_usable, size},
    shop,
};
use outbox_core::{Envelope, HandlerError, MessageId, OutboxOperator, Router, operate::Pause};
use outbox_tests::{
    database::TestDatabase,
    events::{OrderPlaced, placed, placed_many},
    for_each_database,
    handed_over::{handed_over, pass_until, relay},
    subject::{Sql, Subject},
    troubles::{many_names, outages},
};
use sea_orm::ConnectionTrait;
use serde_json::{Value, json};

for_each_database! {
    #[ignore = "needs Chromium"]
    an_outage_leads_to_the_events_that_wait,
}

/// Finds each link to a list that has a number, on the given pages and on the lists that it finds. Follows it, and counts the
/// rows of all its pages. Returns the number and the count for each link.
const LINKS: &str = r"const [start, done] = arguments;
    const pages = new Map();
    const read = async (url) => {
        const response = await fetch(url);
        if (!response.ok) throw new Error(response.status + ' ' + url);
        return new DOMParser().parseFromString(await response.text(), 'text/html');
    };
    const load = (url) => pages.get(url) ?? pages.set(url, read(url)).get(url);
    const target = (link, base) => new URL(link.getAttribute('href'), base).href;
    const count = async (url) => {
        const page = await load(url);
        const rows = page.querySelectorAll('table.events tbody tr, table.keys tbody tr').length;
        const next = [...page.querySelectorAll('.pages a')].find((link) => /Older events|Show the others/.test(link.textContent));
        if (!next) return rows;
        return (next.textContent.includes('Older') ? rows : 0) + await count(target(next, url));
    };
    (async () => {
        const found = [];
        const queue = new Set(start.map((path) => new URL(path, location.href).href));
        for (const url of queue) {
            for (const link of (await load(url)).querySelectorAll('a[href]:not(.id)')) {
                const list = target(link, url);
                const text = (link.querySelector('.value') ?? link).textContent.trim();
                const number = text.match(/(?:^| )([\d,]+)(?: |$)/)?.[1];
                if (!number || !/\/(events|keys)$/.test(new URL(list).pathname)) continue;
                const parts = link.closest('.finding')?.querySelector('div').childNodes ?? [];
                const finding = [...parts].map((part) => part.textContent).join(' ').replaceAll(',', '');
                const shown = Number(number.replaceAll(',', ''));
                const isStated = !finding || new RegExp(`(^|[ :a-z])${shown}( |;|$|[a-z])`).test(finding);
                found.push({ on: url, list, shown, listed: await count(list), isStated });
                queue.add(list);
            }
        }
        return found;
    })().then(done, (error) => done(String(error)));";

/// Asserts that each number equals its list, and returns the addresses of the lists.
async fn assert_counts(browser: &Browser, pages: &[&str]) -> String {
    let found = browser.0.execute_async(LINKS, vec![json!(pages)]).await.unwrap();
    let links = found.as_array().unwrap_or_else(|| panic!("{found}"));
    let is_wrong = |link: &&Value| link["shown"] != link["listed"] || link["isStated"] == false;
    let wrong: Vec<_> = links.iter().filter(is_wrong).map(Value::to_string).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    links.iter().map(|link| link["list"].as_str().unwrap()).collect::<Vec<_>>().join("\n")
}

async fn an_outage_leads_to_the_events_that_wait(database: &TestDatabase) {
    outages(database).await;
    let (service, browser) = (Service::start(console(database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.address).await;
    let findings = "return [...document.querySelectorAll('.finding > div')].map(finding => finding.innerText.replace(/\\d+ min\\s+/, '| '))";
    assert_eq!(
        browser.run(findings).await,
        json!([
            "mail.send has failed for | 60 events are waiting. Last error: smtp: connection refused",
            "hooks.call for “acme” has failed for | 7 events are waiting, and 2 more behind them. Last error: it answered 503",
            "hooks.call for “bo`lt” has failed for | 3 events are waiting. Last error: it answered 500",
        ])
    );
    let lists = assert_counts(&browser, &["./", "doctor?all=1", "handler?id=hooks.call"]).await;
    for part in
        ["waits-for=mail.send", "tenant=acme", "tenant=bo%60lt", "failing-for=", "state=backlog&event="]
    {
        assert!(lists.contains(part), "{part}: {lists}");
    }
    browser.click("Show 60 events").await;
    browser.sees("Older events").await;
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn every_count_equals_the_list_that_it_links_to() {
    let browser = Browser::open().await;
    let database = database("web::counts").await;
    let dead = format!("events/{}", shop(&database).await[5]);
    let service = Service::start(console(&database), Some(ann())).await;
    browser.goto(&service.address).await;
    let pages = ["./", "doctor?all=1", "keys", "relays", &dead, "events?key=order/48120", "events?state=all"];
    let lists = assert_counts(&browser, &pages).await;
    for part in
        ["class=uncertain", "keys?cause=dead", "state=blocked", "state=unfinished", "state=retrying&event="]
    {
        assert!(lists.contains(part), "{part}: {lists}");
    }
    database.drop().await;

    // An event has deliveries, and rows in the outbox that no relay takes.
    let database = super::database("web::counts_of_deliveries").await;
    handed_over(&database).await;
    outbox_tests::running::run_program(Sql::new(&database).store(), "archive", "archive.store").await;
    Sql::new(&database).append(&[placed(4)]).await;
    let service = Service::start(console(&database), Some(ann())).await;
    browser.goto(&service.address).await;
    let lists = assert_counts(&browser, &["./", "doctor?all=1", "relays", "events?handler=mail.old"]).await;
    assert!(lists.contains("deliveries=no"), "{lists}");
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn the_worst_is_on_the_first_screen_among_400_event_names() {
    let database = database("web::many_names").await;
    outages(&database).await;
    many_names(&database, 400).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    size(&browser, 1280, 900, "light").await;
    let bottom = async |css: &str| {
        let script = format!("return document.querySelector('{css}').getBoundingClientRect().bottom");
        browser.run(&script).await.as_f64().unwrap()
    };
    browser.goto(&service.address).await;
    browser.sees("803 things need attention").await;
    browser.sees("398 event names with dead letters, 399 event names without a relay").await;
    assert!(browser.find(".finding").await.text().await.unwrap().starts_with("mail.send has failed"));
    assert!(bottom(".findings").await <= 900.0 && bottom("footer").await <= 3.0 * 900.0);
    assert!(
        browser.find("#unfinished tbody th").await.text().await.unwrap().starts_with("orders.order-placed")
    );
    browser.click("Show all 803").await;
    browser.sees("No relay handles area.event-399 v1").await;
    browser.goto(&service.url("doctor")).await;
    browser.sees("399 more of this kind").await;
    assert!(bottom(".finding:nth-of-type(4)").await <= 900.0, "the outages follow the only kind of error");
    assert_usable(&browser, &service, &["", "handler?id=hooks.call"].map(str::to_owned)).await;
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn no_stored_character_reverses_a_page_or_cuts_a_command() {
    let (database, text) = (database("web::hidden_characters").await, "a\u{202e}b\u{9b}c");
    outages(&database).await;
    let subject = Sql::new(&database);
    let id = subject.append(&[event("a.b", text)]).await[0];
    subject.append(&[Envelope::stored(MessageId::new(), "a.`b`".to_owned(), 1, "{}".to_owned())]).await;
    database.db.execute_unprepared(&format!("UPDATE outbox_attempts SET error = '{text}'")).await.unwrap();
    subject.store().pause(&Pause::Event(text.to_owned()), text, Some(text)).await.unwrap();
    let service = Service::start(console(&database), Some(ann().may_see_payloads(true))).await;
    let browser = Browser::open().await;
    for page in ["?all=1", "events?state=all", &format!("events/{id}?show=payload"), "doctor?all=1"] {
        browser.goto(&service.url(page)).await;
        browser.sees(r"a\u202eb\u009bc").await;
        assert!(!browser.text().await.contains(['\u{202e}', '\u{9b}']), "{page}");
    }
    let commands =
        browser.run("return [...document.querySelectorAll('.fix code')].map(code => code.innerText)").await;
    assert!(
        commands.as_array().unwrap().contains(&json!(r"outbox list --live --event $'a.\140b\140.v1'")),
        "{commands}"
    );
    // A form still sends the stored name.
    browser.goto(&service.url("relays")).await;
    browser.click("Resume…").await;
    browser.click("Resume event").await;
    browser.sees("relay running").await;
    assert_eq!(subject.store().signals().await.unwrap().pauses, []);
    browser.close().await;
    database.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn each_cause_of_each_handler_has_one_row() {
    let database = database("web::each_cause").await;
    let reject = |error: fn(i32) -> String| {
        move |order: OrderPlaced| async move { Err::<(), _>(HandlerError::terminal(error(order.order_id))) }
    };
    let router = Router::builder()
        .on(
            "audit.write",
            reject(
                |n| if n > 10 { format!("no such order {n}") } else { format!("u{n}@a.example is locked") },
            ),
        )
        .on("billing.charge", async |order: OrderPlaced| {
            Err::<(), _>(if order.order_id == 1 {
                HandlerError::uncertain("no answer")
            } else {
                HandlerError::terminal("card declined")
            })
        })
        .on(
            "crm.update",
            reject(|n| format!("unknown name {}", "x".repeat(1 + n.unsigned_abs() as usize % 21))),
        );
    Sql::new(&database).append(&placed_many(63)).await;
    pass_until(&database, &relay(&database, "shop", router), "outbox WHERE status = 'dead'", 63).await;
    let (service, browser) = (Service::start(console(&database), Some(ann())).await, Browser::open().await);
    browser.goto(&service.address).await;
    browser.sees("62 failed in billing.charge with “card declined”. 53 failed in audit.write with “no such order *”.").await;
    browser.click("Show 63 dead letters").await;
    browser.sees("All 21 causes").await;
    let script = "return [...document.querySelectorAll('#groups tbody tr')].slice(0, 4).map(row => [...row.cells].map(cell => cell.textContent).join('|'))";
    let expected = [
        "billing.charge|uncertain no answer|1",
        "billing.charge|terminal card declined|62",
        "audit.write|terminal no such order *|53",
        "audit.write|terminal * is locked|9", // The tenth is uncertain for `billing.charge`.
    ];
    assert_eq!(browser.run(script).await, json!(expected));
    assert!(
        assert_counts(&browser, &["events?newer-than=1h", "events?error=order+1"]).await.contains("cause=")
    );

    let locked = "handler=audit.write&cause=*+is+locked";
    browser.goto(&service.url(&format!("skip?{locked}&class=terminal"))).await;
    browser.sees("Skip 9 events?").await;
    browser.goto(&service.url(&format!("replay?{locked}"))).await;
    browser.sees("Also replay 1 uncertain event").await;
    browser.write("[name=reason]", "unlocked").await;
    browser.click("Replay 9 events").await;
    browser.sees("Replayed 9 dead letters").await;

    let post = "const body = new URLSearchParams([['reason', 'x'], ...Array.from({ length: 1001 }, (_, n) => ['id', n + 1])]);
        return Promise.all(['skip', 'replay', 'retry', 'release'].map(async (path) => (await fetch(path, { method: 'POST', body })).status))";
    assert_eq!(browser.run(post).await, json!([400, 400, 400, 400]));
    browser.close().await;
    database.drop().await;
}
