use super::{Service, ann, browser::Browser, console, database, shop};
use serde_json::json;

/// The element with the focus: its text or id, whether the focus is visible, and whether something covers it.
const FOCUSED: &str = "const at = document.activeElement, box = at.getClientRects()[0], style = getComputedStyle(at);
    const top = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
    const isMarked = parseFloat(style.outlineWidth) > 0 && style.outlineStyle !== 'none' || style.boxShadow !== 'none';
    return [at.innerText || at.id, isMarked, !top || !(at.contains(top) || top.contains(at))];";

async fn press(browser: &Browser, key: &str, code: u32, text: &str) {
    for kind in ["keyDown", "keyUp"] {
        let event =
            json!({ "type": kind, "key": key, "code": key, "text": text, "windowsVirtualKeyCode": code });
        browser.chromium("Input.dispatchKeyEvent", event).await;
    }
}

/// Moves the focus to a link, button or field, and checks that it is visible all the way.
async fn tab_to(browser: &Browser, wanted: &str) {
    let mut passed = Vec::new();
    for _ in 0..100 {
        press(browser, "Tab", 9, "").await;
        let focused = browser.run(FOCUSED).await;
        let text = focused[0].as_str().unwrap_or_default().to_owned();
        assert!(focused[1] == json!(true) && focused[2] == json!(false), "the focus is hidden: {focused}");
        if text.contains(wanted) {
            return;
        }
        passed.push(text);
    }
    panic!("no way to {wanted:?}: {passed:?}");
}

async fn choose(browser: &Browser, wanted: &str) {
    tab_to(browser, wanted).await;
    press(browser, "Enter", 13, "\r").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium"]
async fn an_operator_needs_no_mouse() {
    let database = database("web::keyboard").await;
    let ids = shop(&database).await;
    let service = Service::start(console(&database), Some(ann())).await;
    let browser = Browser::open().await;
    browser.goto(&service.address).await;
    choose(&browser, "Show 120 dead letters").await;
    browser.sees("Replay all 120…").await;

    browser.goto(&service.url(&format!("events/{}", ids[3]))).await;
    choose(&browser, "Replay…").await;
    browser.sees("Nothing has been changed yet").await;
    choose(&browser, "Replay event").await;
    browser.sees("Replay 1 of this message, by ann").await;

    browser.goto(&service.url(&format!("events/{}", ids[4]))).await;
    choose(&browser, "Skip…").await;
    browser.sees("Skip event").await;
    choose(&browser, "Skip event").await;
    // The reason is missing, so its field has the focus.
    browser.chromium("Input.insertText", json!({ "text": "order cancelled" })).await;
    choose(&browser, "Skip event").await;
    browser.sees("“order cancelled”").await;
    browser.close().await;
    database.drop().await;
}
