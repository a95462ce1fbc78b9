//! What waits for what.

use super::{OrderShipped, delays, nothing, start};
use crate::Size;
use outbox_benches::{Backlog, OrderPlaced, fill, usage};
use outbox_core::{HandlerError, RelayConfig};
use sea_orm::{ConnectionTrait, DatabaseConnection};
use std::{
    collections::HashSet,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::mpsc, task::JoinHandle, time::sleep};

/// Keys whose first event is due in an hour: an idle relay, and events of others.
pub(crate) async fn blocked_keys(db: &DatabaseConnection, size: Size) -> String {
    let keys = size.of(50_000);
    fill(db, Backlog::Keys(keys), keys * 2).await;
    let hour = "now() + interval '1 hour'";
    let later = format!(
        "UPDATE outbox SET available_at = {hour}, turn_at = {hour} WHERE id <= (
            SELECT id FROM (SELECT id FROM outbox ORDER BY id LIMIT 1 OFFSET {}) AS last)",
        keys - 1
    );
    db.execute_unprepared(&later).await.expect("rows that are due later");
    let (sender, receiver) = mpsc::unbounded_channel();
    let shipped = move |order: OrderShipped| {
        let _ = sender.send(order.order_id);
        async { Ok::<(), HandlerError>(()) }
    };
    let relay = start(db, RelayConfig::default(), nothing, shipped);
    let started = Instant::now();
    let first = delays(db, receiver, 50).await;
    // Each waiting row is looked at once.
    while started.elapsed() < Duration::from_secs(30) {
        sleep(Duration::from_secs(1)).await;
    }
    let (before, time) = (usage::cpu(), Instant::now());
    sleep(Duration::from_secs(10)).await;
    let used = (usage::cpu() - before) / time.elapsed().as_secs_f64() * 100.0;
    relay.abort();
    format!(
        "{keys} keys: others wait {:?} in the median, {:?} at most; then an idle relay uses {used:.2} % of a core",
        first.0, first.1
    )
}

/// Events that are handled in a millisecond beside 3,000 that take a second.
pub(crate) async fn slow_events(db: &DatabaseConnection, size: Size) -> String {
    fill(db, Backlog::Unordered, size.of(3_000)).await;
    let slow = |_: OrderPlaced| async {
        sleep(Duration::from_secs(1)).await;
        Ok::<(), HandlerError>(())
    };
    let (sender, receiver) = mpsc::unbounded_channel();
    let shipped = move |order: OrderShipped| {
        let sender = sender.clone();
        async move {
            sleep(Duration::from_millis(1)).await;
            let _ = sender.send(order.order_id);
            Ok::<(), HandlerError>(())
        }
    };
    let relay = start(db, RelayConfig::default(), slow, shipped);
    sleep(Duration::from_secs(3)).await;
    let (median, longest) = delays(db, receiver, 100).await;
    relay.abort();
    format!("fast events wait {median:?} in the median, {longest:?} at most")
}

/// Two relays with handlers of 100 ms, one of which is killed after a third of the time.
pub(crate) async fn killed_relay(db: &DatabaseConnection, size: Size) -> String {
    let rows = size.of(4_000);
    let without = drain_slowly(db, rows, Duration::MAX).await;
    let with = drain_slowly(db, rows, without / 3).await;
    let limit = LEASE + without.mul_f64(1.3);
    format!("{rows} events take {without:.1?}, and {with:.1?} if a relay is killed; the limit is {limit:.1?}")
}

const LEASE: Duration = Duration::from_secs(5);

async fn drain_slowly(db: &DatabaseConnection, rows: usize, kill_after: Duration) -> Duration {
    fill(db, Backlog::Unordered, rows).await;
    let handled = Arc::new(Mutex::new(HashSet::new()));
    let relay = || {
        let handled = handled.clone();
        let handle = move |order: OrderPlaced| {
            let handled = handled.clone();
            async move {
                sleep(Duration::from_millis(100)).await;
                handled.lock().expect("no panic").insert(order.order_id);
                Ok::<(), HandlerError>(())
            }
        };
        let shipped = |_: OrderShipped| async { Ok::<(), HandlerError>(()) };
        start(db, RelayConfig { lease: LEASE, ..RelayConfig::default() }, handle, shipped)
    };
    let (started, relays) = (Instant::now(), [relay(), relay()]);
    while handled.lock().expect("no panic").len() < rows {
        if started.elapsed() > kill_after {
            relays[0].abort();
        }
        sleep(Duration::from_millis(10)).await;
    }
    relays.iter().for_each(JoinHandle::abort);
    started.elapsed()
}
