//! Backfills of the table `products`, with the default names of tables. `tests/upgrades/backfills.rs` checks their runs.

use crate::{
    Service,
    shop::{Failure, Mail},
};
use outbox_seaorm::{Backfill, RelayHandle, StartOptions, State, prelude::*};
use std::time::Duration;

/// The rows of a page. The table has three pages.
const PAGE: u16 = 5;

mod product {
    #![allow(unreachable_pub, reason = "the derives of SeaORM need it")]

    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "products")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
    }
}

#[on_save(entity = product, name = "product")]
fn product_events(_: Change<'_, product::Model>, _: &mut EventBuffer<product::Model>) {}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.product-found", version = 1)]
struct ProductFound {
    label: String,
}

/// An event without a handler, so a run waits instead of storing a page with it.
#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "shop.product-withheld", version = 1)]
struct ProductWithheld {}

/// With `Mail::Fail`, it handles only the first page of the run `running`.
async fn index(event: ProductFound, State(service): State<Service>) -> Result<(), HandlerError> {
    let id = event.label.strip_prefix("running/").map(str::parse::<u16>).transpose()?;
    if service.mail == Mail::Fail && id > Some(PAGE) {
        return Err(HandlerError::transient("no answer"));
    }
    Ok(service.record(&service.db, "index", &event.label).await?)
}

/// Starts a relay and both runs. With `Mail::Fail`, the run `running` can't store its third page.
async fn start(service: &Service) -> Result<(RelayHandle, [Backfill; 2]), Failure> {
    let backfill = |name: &'static str| {
        let stalls = name == "running" && service.mail == Mail::Fail;
        Backfill::new(format!("shop.{name}"), move |row: &product::Model, events| {
            if stalls && row.id > i32::from(2 * PAGE) {
                events.raise(ProductWithheld {});
            }
            events.raise(ProductFound { label: format!("{name}/{}", row.id) });
        })
        .deliver_to(["shop.index"])
    };
    let backfills = [backfill("finished"), backfill("running").rows_per_second(PAGE.into())];
    let options = service.options().router(|router| router.on("shop.index", index).independent("shop.index"));
    let relay = backfills.iter().cloned().fold(options, StartOptions::backfill).start(&service.db).await?;
    Ok((relay, backfills))
}

/// Leaves a finished run, and a running one with a handled page, an unhandled page and an unread page.
pub(crate) async fn write(service: &Service) -> Result<(), Failure> {
    let service = &Service { mail: Mail::Fail, ..service.clone() };
    let (relay, [finished, running]) = start(service).await?;
    let has_calls =
        async |pages| Ok(service.number("SELECT COUNT(*) FROM calls").await? == i64::from(pages * PAGE));
    finished.start_once(&service.db).await?;
    until(async || has_calls(3).await).await?;
    running.start_once(&service.db).await?;
    until(async || has_calls(4).await).await?;
    until(async || {
        let run = running.latest_run(&service.db).await?;
        Ok(run.is_some_and(|run| run.rows == u64::from(2 * PAGE) && run.wait.is_some()))
    })
    .await?;
    Ok(relay.shutdown().await?)
}

/// Calls `start_once` as a replica does at each start, and returns when both runs are finished and handled.
pub(crate) async fn finish(service: &Service) -> Result<(), Failure> {
    let (relay, backfills) = start(service).await?;
    for backfill in backfills {
        backfill.start_once(&service.db).await?;
        until(async || Ok(backfill.latest_run(&service.db).await?.is_some_and(|run| !run.is_running())))
            .await?;
    }
    for table in ["outbox", "outbox_deliveries"] {
        let live = format!("SELECT COUNT(*) FROM {table} WHERE finished_at IS NULL");
        until(async || Ok(service.number(&live).await? == 0)).await?;
    }
    Ok(relay.shutdown().await?)
}

async fn announce(event: ProductFound, State(service): State<Service>) -> Result<(), HandlerError> {
    Ok(service.record(&service.db, "announce", &event.label).await?)
}

/// Runs a relay with the backfill `named`, whose event has a further handler that isn't a receiver.
pub(crate) async fn serve(service: &Service, starts_run: bool) -> Result<(), Failure> {
    let backfill = Backfill::new("shop.named", |row: &product::Model, events| {
        events.raise(ProductFound { label: format!("named/{}", row.id) });
    })
    .deliver_to(["shop.index"]);
    if starts_run {
        backfill.start_once(&service.db).await?;
    }
    let options =
        service.options().router(|router| router.on("shop.index", index).on("shop.announce", announce));
    service.serve_with(options.backfill(backfill)).await
}

/// It has no timeout, because the test that runs this program has one.
async fn until(holds: impl AsyncFn() -> Result<bool, Failure>) -> Result<(), Failure> {
    while !holds().await? {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
