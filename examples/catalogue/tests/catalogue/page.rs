use super::{browser::Browser, replica::Site, until_drained};
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use serde_json::json;

for_each_empty_database! {
    #[ignore = "needs Chromium"]
    the_page_follows_changes_through_the_other_replica on [postgres],
    #[ignore = "needs Chromium"]
    hidden_tabs_hold_no_connection_and_catch_up_when_they_are_shown on [sqlite],
}

const HTML: &str = "<img src=x onerror=alert(1)> \"lamp\"";

async fn the_page_follows_changes_through_the_other_replica(database: &TestDatabase) {
    let site = Site::with_old_products(database, 120).await;
    let (shown, other) = (site.start(true).await, site.start(false).await);
    let browser = Browser::open().await;
    browser.goto(&shown.url).await;
    browser.sees("Rebuild finished: 120 products.").await;
    browser.sees("Oak kettle 120").await;

    other.change("<b>bob</b>", "PATCH /products/120", json!({ "name": HTML })).await;
    browser.sees(HTML).await;
    other
        .change("bob", "POST /products", json!({ "name": "Tin cup", "brand_id": 1, "price": 1, "stock": 0 }))
        .await;
    browser.sees("bargain").await;
    other.change("bob", "PATCH /brands/1", json!({ "name": "Aspen" })).await;
    browser.sees("Aspen").await;
    other.change("bob", "DELETE /products/121", json!(null)).await;
    until("the deleted product is gone", async || !browser.text().await.contains("Tin cup")).await;
    browser.click("onerror").await;
    browser.sees("<b>bob</b> updated it").await;
    assert_eq!(browser.run("return document.querySelectorAll('main img, main b').length").await, 0);

    until_drained(database).await;
    browser.write("#search", "\"steel\" lamp").await;
    browser.sees("Steel lamp 37").await;
    other.change("bob", "PATCH /products/100", json!({ "price": 450 })).await;
    browser.click("Steel lamp 100").await;
    browser.sees("is_bargain: false → true").await;
    browser
        .run("const form = document.forms.product; form.elements.stock.value = 0; form.requestSubmit()")
        .await;
    browser.sees("is_sold_out: false → true").await;
    assert_eq!(other.get("/products/100/history").await[3]["user_name"], "ann");
    assert_eq!(browser.errors().await, [] as [String; 0]);

    if std::env::var("OUTBOX_SCREENSHOTS").is_ok_and(|value| value == "overwrite") {
        take_picture(&browser).await;
    }
    browser.close().await;
    drop((shown, other));
    site.close().await;
}

async fn hidden_tabs_hold_no_connection_and_catch_up_when_they_are_shown(database: &TestDatabase) {
    let site = Site::with_old_products(database, 3).await;
    let replica = site.start(true).await;
    let browser = Browser::open().await;
    let first = browser.0.window().await.unwrap();
    // Over HTTP/1.1, a browser opens at most six connections to a server.
    for _ in 0..7 {
        browser.goto(&replica.url).await;
        browser.sees("Oak lamp 1").await;
        // A headless browser hides only the tabs of minimised windows.
        browser.0.minimize_window().await.unwrap();
        let window = browser.0.new_window(false).await.unwrap();
        browser.0.switch_to_window(window.handle).await.unwrap();
    }
    replica.change("bob", "PATCH /products/1", json!({ "name": "Tin cup" })).await;
    browser.0.switch_to_window(first).await.unwrap();
    browser.0.set_window_size(1280, 960).await.unwrap();
    browser.sees("Tin cup").await;
    replica.change("bob", "PATCH /products/2", json!({ "name": "Tin jug" })).await;
    browser.sees("Tin jug").await;
    browser.close().await;
    drop(replica);
    site.close().await;
}

async fn take_picture(browser: &Browser) {
    browser.run("const box = document.getElementById('search'); box.value = 'steel'; box.oninput()").await;
    browser.sees("Steel stool").await;
    browser.click("Steel lamp 100").await;
    browser.sees("is_sold_out: false → true").await;
    let size = json!({ "width": 1100, "height": 680, "deviceScaleFactor": 1, "mobile": false });
    browser.chromium("Emulation.setDeviceMetricsOverride", size).await;
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/recipes/catalogue.png");
    std::fs::write(path, browser.0.screenshot().await.unwrap()).unwrap();
}
