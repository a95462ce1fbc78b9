//! What large backlogs cost.

use super::{OrderShipped, checked, nothing, start};
use crate::Size;
use outbox_benches::{Backlog, append, drain, fill, table_bytes, usage};
use outbox_core::{
    HandlerError, OutboxOperator, RelayConfig,
    operate::{ListFilter, ListRequest, StateFilter},
};
use sea_orm::DatabaseConnection;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// How fast a relay is while a million ordered events wait, and how much room they take.
pub(crate) async fn large_backlog(db: &DatabaseConnection, size: Size) -> String {
    let rows = size.of(1_000_000);
    fill(db, Backlog::Keys(rows / 10), rows).await;
    let bytes = table_bytes(db).await / i64::try_from(rows).expect("a number of rows");
    let rate = drain(db, 1, size.of(20_000)).await;
    format!("{rows} waiting events take {bytes} bytes each, and are handled at {rate:.0} a second")
}

/// The memory of a relay that comes to events of 900 kB after many small ones.
pub(crate) async fn large_events(db: &DatabaseConnection, size: Size) -> String {
    fill(db, Backlog::Unordered, size.of(30_000)).await;
    append(db, Backlog::Unordered, size.of(500), 900_000).await;
    let before = usage::memory();
    let relay =
        start(db, RelayConfig::default(), nothing, |_: OrderShipped| async { Ok::<(), HandlerError>(()) });
    let mut most = before;
    let started = Instant::now();
    let mut filter = ListFilter::default();
    filter.state = StateFilter::Live;
    let store = checked(db).await;
    while !store
        .list(&ListRequest { limit: 1, ..ListRequest::new(&filter) })
        .await
        .expect("a list")
        .rows
        .is_empty()
    {
        for _ in 0..20 {
            most = most.max(usage::memory());
            sleep(Duration::from_millis(10)).await;
        }
    }
    relay.abort();
    format!(
        "events of 900 kB: {} MB more than before, drained in {:.0} s",
        most - before,
        started.elapsed().as_secs_f64()
    )
}
