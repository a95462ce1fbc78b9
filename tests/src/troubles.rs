//! Outages and many small problems, for the tests of the operator's tools.

use crate::{
    database::{Backend, TestDatabase},
    events::{NoteTaken, OrderPlaced, placed},
    subject::{Sql, Subject},
    wait::until,
};
use chrono::{TimeDelta, Utc};
use outbox_core::{
    Envelope, EventName, HandlerError, MessageContext, MessageId, OutboxStore, Relay, RelayConfig, Router,
    operate::HandlerSets, spi::Announcement,
};
use sea_orm::ConnectionTrait;
use std::time::Duration;

/// A time some minutes from now, as SQL.
pub fn minutes_from_now(database: &TestDatabase, minutes: i64) -> String {
    let format = if database.backend == Backend::MySql { "'%F %T'" } else { "'%FT%T.000000+00:00'" };
    (Utc::now() + TimeDelta::minutes(minutes)).format(format).to_string()
}

async fn execute(database: &TestDatabase, sql: &str) {
    database.db.execute_unprepared(sql).await.unwrap_or_else(|error| panic!("{sql}: {error}"));
}

fn note(tenant: &str) -> Envelope {
    Envelope::new(&NoteTaken { text: String::new() }).unwrap().with_header("tenant", tenant)
}

/// Two outages that began 20 minutes ago, as a relay leaves them.
///
/// 60 orders wait for `mail.send`; a few have failed, and its circuit is open. `hooks.call` is unavailable for the tenant `acme`
/// with 7 notes, one of which has 2 more behind it. It fails for `` bo`lt `` with 3, and has worked for `fine`.
///
/// # Panics
///
/// If the database fails.
pub async fn outages(database: &TestDatabase) {
    let subject = Sql::new(database);
    let mail = async |_: OrderPlaced| Err::<(), _>(HandlerError::transient("smtp: connection refused"));
    let hook = async |_: NoteTaken, message: MessageContext| match message.header("tenant") {
        Some("acme") => Err(HandlerError::unavailable("it answered 503")),
        Some("fine") => Ok(()),
        _ => Err(HandlerError::transient("it answered 500")),
    };
    let router = Router::builder().on("mail.send", mail).on("hooks.call", hook);
    let router = router.circuit_by("hooks.call", |message| message.header("tenant").map(str::to_owned));
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    let relay = Relay::new(subject.store().clone(), router.build().unwrap()).with_config(config);
    let notes = [("acme", 6), ("bo`lt", 3), ("fine", 1)].map(|(tenant, n)| (0..n).map(|_| note(tenant)));
    let ordered = || note("acme").with_ordering_key("k");
    subject
        .append(
            &notes.into_iter().flatten().chain([ordered()]).chain((0..15).map(placed)).collect::<Vec<_>>(),
        )
        .await;
    until("the relay has claimed each event", async || {
        relay.pass().await.unwrap();
        database.count("outbox WHERE finished_at IS NULL AND last_error IS NULL").await == 0
    })
    .await;
    subject.append(&(15..60).map(placed).chain([ordered(), ordered()]).collect::<Vec<_>>()).await;
    let (then, later) = (minutes_from_now(database, -20), minutes_from_now(database, 30));
    execute(database, &format!("UPDATE outbox_attempts SET first_failed_at = {then}")).await;
    // The mails are due again, and no relay claims them while the circuit is open.
    for (event, due) in [("=", &then), ("<>", &later)] {
        let times = format!("failing_since = {then}, available_at = {due}, turn_at = {due}");
        let rows = format!("failing_since IS NOT NULL AND event_type {event} 'orders.order-placed'");
        execute(database, &format!("UPDATE outbox SET {times} WHERE {rows}")).await;
    }
    let events = [
        (crate::events::route::<OrderPlaced>(), "mail.send"),
        (crate::events::route::<NoteTaken>(), "hooks.call"),
    ];
    let handlers: HandlerSets = events.map(|(event, id)| (event, [id.to_owned()].into())).into();
    let announcement = Announcement {
        schedules: &[],
        relay: "shop-1",
        program: "shop",
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        lasts: Duration::from_hours(1),
        is_new: true,
    };
    subject.store().announce(&announcement).await.unwrap();
}

/// Adds event names that sort before the names of [`outages`]. Each has a dead letter, and an event that no relay handles.
///
/// # Panics
///
/// If the database fails.
pub async fn many_names(database: &TestDatabase, names: usize) {
    let event = |n, payload: &str| {
        let EventName { name, version } = EventName::stored(format!("area.event-{n}"), 1);
        let mut event = Envelope::stored(MessageId::new(), name.into_owned(), version, payload.to_owned());
        event.occurred_at = Utc::now();
        event
    };
    let events: Vec<_> = (0..names).flat_map(|n| [event(n, "{}"), event(n, "[1]")]).collect();
    crate::subject::append(&database.db, &events).await;
    let dead = format!(
        "status = 'dead', error_class = 'terminal', last_error = 'no', finished_at = {}",
        minutes_from_now(database, -1)
    );
    execute(
        database,
        &format!("UPDATE outbox SET {dead} WHERE event_type LIKE 'area.%' AND payload_bytes = 3"),
    )
    .await;
}
