//! An outbox with deliveries, for the tests of the operator's tools.

use crate::{
    database::TestDatabase,
    events::{OrderPlaced, placed, route},
    subject::{Sql, Subject},
    wait::until,
};
use outbox_core::{
    HandlerError, OutboxStore, Relay, RelayConfig, Router, RouterBuilder, operate::HandlerSets,
    spi::Announcement,
};
use outbox_seaorm::SeaOrmStore;
use sea_orm::ConnectionTrait;
use std::time::Duration;

async fn succeed(_: OrderPlaced) -> Result<(), HandlerError> {
    Ok(())
}

/// The current build. Its `mail.send` was `mail.old`, and rejects the orders 1 and 2 until it is fixed.
pub fn shop(is_fixed: bool) -> RouterBuilder {
    let mail = move |order: OrderPlaced| async move {
        if is_fixed || order.order_id > 2 { Ok(()) } else { Err(HandlerError::terminal("no such address")) }
    };
    let router = Router::builder().on("ledger.book", succeed).on("mail.send", mail);
    router.independent("mail.send").formerly("mail.send", "mail.old")
}

/// A relay of a program, named `web-3`.
pub fn relay(database: &TestDatabase, program: &str, router: RouterBuilder) -> Relay<SeaOrmStore> {
    let config =
        RelayConfig { program: program.to_owned(), name: "web-3".to_owned(), ..RelayConfig::default() };
    Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap()).with_config(config)
}

/// Makes passes until so many rows match.
pub async fn pass_until(database: &TestDatabase, relay: &Relay<SeaOrmStore>, rows: &str, n: i64) {
    until(rows, || async {
        relay.pass().await.unwrap();
        database.count(rows).await == n
    })
    .await;
}

/// Announces a relay of the program `shop` that stays live.
pub async fn announce(database: &TestDatabase, relay: &str, ids: &[&str]) {
    let handlers: HandlerSets =
        [(route::<OrderPlaced>(), ids.iter().map(|id| (*id).to_owned()).collect())].into();
    let announcement = Announcement {
        schedules: &[],
        relay,
        program: "shop",
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        lasts: Duration::from_hours(24),
        is_new: true,
    };
    SeaOrmStore::new(database.db.clone()).announce(&announcement).await.unwrap();
}

/// Three dispatched orders of the customers 1, 2 and 3, in the rows 1, 2 and 3. `ledger.book` has had them all. `mail.send` has
/// two dead deliveries. `fax.send` of the program `office` no longer runs, and has three that wait.
pub async fn handed_over(database: &TestDatabase) {
    let fax = Router::builder().on("fax.send", succeed).independent("fax.send");
    relay(database, "office", fax).pass().await.unwrap();
    let shop = relay(database, "shop", shop(false));
    for id in 1..=3 {
        Sql::new(database).append(&[placed(id).with_aggregate("customer", &id.to_string())]).await;
        pass_until(database, &shop, "outbox_deliveries WHERE finished_at IS NULL", id.into()).await;
    }
    announce(database, "shop-1", &["ledger.book", "mail.old"]).await;
    assert_eq!(database.count("outbox_deliveries WHERE status = 'dead'").await, 2);
}

/// The ids of the deliveries of a handler, as operators write them.
pub async fn deliveries(database: &TestDatabase, handler: &str) -> Vec<String> {
    let sql = format!("SELECT id FROM outbox_deliveries WHERE event_type LIKE '@{handler}:%' ORDER BY id");
    let statement = sea_orm::Statement::from_string(database.db.get_database_backend(), sql);
    let rows = database.db.query_all_raw(statement).await.unwrap();
    rows.iter().map(|row| format!("-{}", row.try_get::<i64>("", "id").unwrap())).collect()
}
