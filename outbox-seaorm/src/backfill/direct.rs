//! Stores one page for the application, which keeps the position itself.

use super::{
    audience::Audience,
    locks::{ATTEMPTS_BEFORE_WAITING, Contention},
    obstacle::Obstacle,
    page::{PAGE_ROWS, Page, Position},
    source::Source,
    table::SourceTable,
};
use crate::store::{SeaOrmStore, control};
use outbox_core::{EventName, operate::LeftOutRow, spi::ReceiverIds};
use schemars::JsonSchema;
use sea_orm::Condition;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The number of transactions without progress after which a call leaves busy rows to the next one. The last two wait for a lock.
const MAX_STALLS: u32 = ATTEMPTS_BEFORE_WAITING + 2;

/// The delay before busy rows are tried again.
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// Where [`Backfill::store_page`](super::Backfill::store_page) continues. It can be a field of an event, and later releases can read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct BackfillCursor(Position);

/// The result of [`Backfill::store_page`](super::Backfill::store_page).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "rows are missed unless you continue with `next`"]
pub struct BackfillPage {
    /// The number of rows whose events were stored.
    pub rows: u64,
    /// The rows whose events couldn't be built. They are logged too.
    pub left_out: Vec<LeftOutRow>,
    /// The cursor for the next call, or `None` if no rows remain.
    pub next: Option<BackfillCursor>,
}

pub(super) async fn store_page(
    store: &SeaOrmStore,
    source: &Source,
    receivers: Option<&ReceiverIds>,
    filter: Condition,
    cursor: Option<BackfillCursor>,
) -> Result<BackfillPage, Obstacle> {
    let control = control::select(store).await?;
    // The relays of tests and of single passes don't announce themselves.
    let has_relay = |event: &EventName| control.is_read(event) != Some(false);
    let audience = Audience { control: &control, receivers, has_relay: &has_relay };
    let table = SourceTable::open(store, source, filter).await?;
    let is_first = cursor.is_none();
    let mut position = cursor.map_or_default(|cursor| cursor.0);
    table.check_keys(position.keys())?;
    // Outside the transaction, which would forbid the sort that a selective filter needs, and would hold SQLite's write lock.
    position.advance(&table, store, None, None, PAGE_ROWS).await?;

    let mut result = BackfillPage::default();
    if is_first {
        let keyless = Page::of_keyless_rows(store, &table).await?;
        keyless.report(store, &source.name);
        result.left_out = keyless.left_out;
    }
    let mut contention = Contention::default();
    while position.has_pending() && contention.stalls < MAX_STALLS {
        tokio::time::sleep(RETRY_DELAY * contention.stalls).await;
        let tx = contention.begin(store, &table).await?;
        let written = async {
            let mut page = Page::read(store, &table, &tx, &mut position).await?;
            page.insert(store, &tx, &audience).await.map(|()| page)
        };
        let page = match written.await {
            Ok(page) => page,
            Err(obstacle) => {
                // On MySQL, a dropped transaction would close the application's connection.
                drop(tx.rollback().await);
                return Err(obstacle);
            }
        };
        tx.commit().await?;

        page.report(store, &source.name);
        result.rows += page.rows;
        result.left_out.extend(page.left_out);
        contention.record(store, page.busy, page.has_progress).await?;
    }
    result.next = (!position.is_finished()).then_some(BackfillCursor(position));
    Ok(result)
}
