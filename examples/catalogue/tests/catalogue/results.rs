use super::{
    replica::{Replica, Site, send},
    until_rebuilt,
};
use catalogue::{
    audit::entry,
    live::counter,
    products::{brand, product},
    rules::BARGAIN_PRICE,
};
use futures_util::future::join_all;
use outbox_tests::{database::TestDatabase, for_each_empty_database, wait::until};
use sea_orm::{ConnectionTrait, EntityTrait, QueryOrder};
use serde_json::{Value, json};
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
};

for_each_empty_database! {
    index_caches_and_audit_log_are_right_after_a_kill_and_an_outage,
}

const OLD_PRODUCTS: i32 = 230;
/// The products that requests change, so that they meet. The others reach the index only through the backfill.
const BUSY_PRODUCTS: i32 = 40;
const REQUESTS: i32 = 240;

/// The user of a request follows from its number, and each value that it writes contains that number.
fn user_of(request: i64) -> String {
    format!("user{}", request % 7)
}

/// Returns a request and its body.
fn request(number: i32) -> (String, Value) {
    let mut random = fastrand::Rng::with_seed(number.unsigned_abs().into());
    let (id, brand_id) = (random.i32(1..=BUSY_PRODUCTS), random.i32(1..=5));
    let name = format!("name {number}");
    // A third of the prices are bargains, and a third of the stocks are 0.
    let price = number + if random.u8(..3) == 0 { 0 } else { 7_000 };
    let stock = if random.u8(..3) == 0 { 0 } else { number + 7_000 };
    let update = format!("PATCH /products/{id}");
    match random.u8(..40) {
        0 => (format!("PATCH /brands/{brand_id}"), json!({ "name": name })),
        1..=2 => (format!("DELETE /products/{id}"), Value::Null),
        3..=6 => (
            "POST /products".into(),
            json!({ "name": name, "brand_id": brand_id, "price": price, "stock": stock }),
        ),
        7..=12 => ("POST /restock".into(), json!({ "ids": [id, id + 1], "stock": number + 7_000 })),
        13..=19 => (update, json!({ "name": name, "brand_id": brand_id })),
        20..=29 => (update, json!({ "price": price })),
        _ => (update, json!({ "name": name, "stock": stock })),
    }
}

/// Sends the requests from four clients, to both replicas in turn. Returns the numbers of the requests that have succeeded.
async fn send_requests(urls: &RefCell<[String; 2]>, sent: &Cell<i32>) -> Vec<i32> {
    let client = async || {
        let mut succeeded = Vec::new();
        while sent.get() < REQUESTS {
            let number = sent.replace(sent.get() + 1) + 1;
            let ((line, body), urls) = (request(number), urls.borrow().clone());
            let url = &urls[usize::from(number % 2 == 0)];
            let reply = send(url, &user_of(number.into()), &line, &body).await;
            match reply.map(|(status, _)| status.as_u16()) {
                Some(200..300) => succeeded.push(number),
                // The product was deleted, or the replica was killed.
                Some(404) | None => {}
                Some(status) => panic!("{line} {body}: {status}"),
            }
            // Readers fill both caches again while changes arrive.
            for url in &urls {
                send(url, "", &format!("GET /products/{}", 1 + number % BUSY_PRODUCTS), &Value::Null).await;
            }
        }
        succeeded
    };
    join_all([client(), client(), client(), client()]).await.concat()
}

async fn index_caches_and_audit_log_are_right_after_a_kill_and_an_outage(database: &TestDatabase) {
    let site = Site::with_old_products(database, OLD_PRODUCTS).await;
    let old_rows = rows(database).await;
    let (first, second) = (site.start(true).await, site.start(false).await);
    let (urls, sent) = (RefCell::new([first.url.clone(), second.url.clone()]), Cell::new(0));
    let faults = async {
        until("requests arrive", async || sent.get() > REQUESTS / 6).await;
        urls.borrow_mut()[0].clone_from(&second.url);
        site.kill(first).await;
        let first = site.start(true).await;
        urls.borrow_mut()[0].clone_from(&first.url);
        site.index.execute_unprepared("ALTER TABLE documents RENAME TO unreachable").await.unwrap();
        first.change(&user_of(999), "PATCH /brands/1", json!({ "name": "name 999" })).await;
        let has_failed =
            async || database.count("outbox_deliveries WHERE error_class = 'unavailable'").await > 0;
        until("the index is missed", has_failed).await;
        site.index.execute_unprepared("ALTER TABLE unreachable RENAME TO documents").await.unwrap();
        first
    };
    let (succeeded, first) = tokio::join!(send_requests(&urls, &sent), faults);
    assert!(succeeded.len() > 150, "{succeeded:?}");
    until_rebuilt(database).await;

    site.assert_index_equals_tables().await;
    for replica in [&first, &second] {
        assert_cache_equals_rows(database, replica).await;
    }
    assert_log_rebuilds_rows(database, old_rows, &succeeded).await;
    assert_eq!(second.get("/rebuild").await["state"], "finished");
    drop((first, second));
    site.close().await;
}

/// Rows as JSON, by their entity and id.
type Rows = BTreeMap<(String, String), Value>;

async fn rows(database: &TestDatabase) -> Rows {
    let products = product::Entity::find().all(&database.db).await.unwrap();
    let brands = brand::Entity::find().all(&database.db).await.unwrap();
    let products = products.iter().map(|row| (("product".to_owned(), row.id.to_string()), json!(row)));
    products.chain(brands.iter().map(|row| (("brand".to_owned(), row.id.to_string()), json!(row)))).collect()
}

async fn assert_cache_equals_rows(database: &TestDatabase, replica: &Replica) {
    let last = counter::Entity::find().one(&database.db).await.unwrap().unwrap().last;
    until("the replica has polled", async || replica.get("/products").await["position"] == last).await;
    let rows = rows(database).await;
    for id in 1..=BUSY_PRODUCTS {
        let mut card = rows.get(&("product".to_owned(), id.to_string())).cloned().unwrap_or_default();
        if !card.is_null() {
            card["brand"] = rows[&("brand".to_owned(), card["brand_id"].to_string())]["name"].clone();
        }
        assert_eq!(replica.get(&format!("/products/{id}")).await, card);
    }
}

/// Returns the number of the request that has written these fields, unless a handler has written them.
fn request_of(fields: &Value) -> Option<i64> {
    let of_name = fields["name"]["to"].as_str().and_then(|name| name.strip_prefix("name ")?.parse().ok());
    of_name.or(fields["price"]["to"].as_i64().or(fields["stock"]["to"].as_i64()).map(|value| value % 7_000))
}

/// Returns the change for which a handler has switched a flag. The flag's nth switch follows the nth change that requires one.
fn cause_of<'a>(flag: &str, entry: &entry::Model, earlier: &'a [entry::Model]) -> &'a entry::Model {
    let (followed, limit) = if flag == "is_bargain" { ("price", BARGAIN_PRICE.into()) } else { ("stock", 1) };
    let of_row = || earlier.iter().filter(|own| (&own.entity, &own.row_id) == (&entry.entity, &entry.row_id));
    let switches = of_row().filter(|own| own.action == "updated" && own.fields.get(flag).is_some()).count();
    let is_set = |own: &entry::Model, side: &str| {
        own.fields[followed][side].as_i64().is_some_and(|value| value < limit)
    };
    of_row()
        .filter(|own| is_set(own, "from") != is_set(own, "to"))
        .nth(switches)
        .unwrap_or_else(|| panic!("{entry:?} has no cause"))
}

async fn assert_log_rebuilds_rows(database: &TestDatabase, mut rebuilt: Rows, succeeded: &[i32]) {
    let log = entry::Entity::find().order_by_asc(entry::Column::Id).all(&database.db).await.unwrap();
    let mut by_handlers = BTreeMap::<_, usize>::new();
    for (index, entry) in log.iter().enumerate() {
        let key = (entry.entity.clone(), entry.row_id.clone());
        let row = rebuilt.entry(key.clone()).or_default();
        for (name, values) in entry.fields.as_object().unwrap() {
            assert_eq!(row[name], values["from"], "{entry:?}");
            row[name] = values["to"].clone();
        }
        let users: Vec<_> = if entry.action == "deleted" {
            rebuilt.remove(&key);
            let deletes = |number: &i32| request(*number).0 == format!("DELETE /products/{}", entry.row_id);
            (1..=REQUESTS).filter(deletes).map(|number| Some(user_of(number.into()))).collect()
        } else if let Some(number) = request_of(&entry.fields) {
            vec![Some(user_of(number))]
        } else {
            let flag = if entry.fields.get("is_bargain").is_some() { "is_bargain" } else { "is_sold_out" };
            *by_handlers.entry(flag).or_default() += 1;
            vec![cause_of(flag, entry, &log[..index]).user_name.clone()]
        };
        assert!(entry.user_name.is_some() && users.contains(&entry.user_name), "{entry:?}: {users:?}");
    }
    let rows = rows(database).await;
    assert_eq!(rebuilt, rows);
    assert_eq!(by_handlers.len(), 2, "both handlers have made changes");
    for (_, row) in rows.iter().filter(|((entity, _), _)| entity == "product") {
        assert_eq!(row["is_sold_out"], row["stock"] == 0, "{row}");
        assert_eq!(row["is_bargain"], row["price"].as_i64() < Some(BARGAIN_PRICE.into()), "{row}");
    }
    let logged: Vec<_> = log.iter().filter_map(|entry| request_of(&entry.fields)).collect();
    for &number in succeeded.iter().filter(|number| !request(**number).1.is_null()) {
        assert!(logged.contains(&number.into()), "{:?} has no entry", request(number));
    }
}
