//! Signals: each row is counted once, by its state.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, LEASE, When, at, claim, mark, request};
use crate::{
    events::{OrderPlaced, placed, placed_many},
    subject::Subject,
    wait::until,
};
use outbox_core::{
    Envelope, ErrorClass, EventName, HandlerError, MessageId, OutboxEvent, OutboxOperator, OutboxStore,
    Relay, RelayConfig, Router, Scheduled,
    observe::ClaimedRow,
    operate::{EventSignals, HandlerFailures, ListRequest, Progress, Signals, Throughput},
    spi::{Announcement, AttemptOutcome, FailedAttempt, LeaseToken, Transition},
};
use std::{collections::BTreeSet, time::Duration};

fn failed(class: ErrorClass) -> AttemptOutcome {
    let failed = FailedAttempt { handler: None, class, error: "no".into() };
    AttemptOutcome::new(Progress::new(), vec![failed])
}

fn retry(seconds: u64) -> Transition {
    Transition::Retry { delay: Duration::from_secs(seconds), outcome: failed(ErrorClass::Timeout) }
}

fn later(seconds: u64) -> Transition {
    Transition::Retry { delay: Duration::from_secs(seconds), outcome: AttemptOutcome::default() }
}

fn dead(class: ErrorClass) -> Transition {
    Transition::Dead(failed(class))
}

fn unknown() -> Envelope {
    Envelope::stored(MessageId::new(), "newer.event".into(), 7, "{}".into())
}

async fn claim_ordered(subject: &impl Subject, limit: u32, second: i64) -> (LeaseToken, Vec<ClaimedRow>) {
    let request = request(limit);
    (request.token, subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap().rows)
}

async fn announce(subject: &impl Subject, proceed: &[&'static str]) {
    let handlers = [(EventName::new("orders.order-placed", 1), BTreeSet::new())].into();
    let lasts = Duration::from_hours(1);
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &[],
        proceed,
        lasts,
        is_new: true,
    };
    subject.store().announce(&announcement).at(0).await.unwrap();
}

async fn signals(subject: &impl Subject, second: i64) -> Signals {
    let signals = subject.store().signals().at(second).await.unwrap();
    assert_eq!(Some(signals.at), at(second));
    signals
}

/// Returns the backlog statistics of `orders.order-placed.v1`, and asserts that no other event type is reported.
async fn of_orders(subject: &impl Subject, second: i64) -> EventSignals {
    let signals = signals(subject, second).await;
    let [event] = &signals.events[..] else { panic!("{signals:?}") };
    assert_eq!(event.event_name(), "orders.order-placed.v1");
    event.clone()
}

pub async fn nothing_waits_in_an_empty_outbox(subject: &impl Subject) {
    let signals = signals(subject, 0).await;
    assert_eq!((signals.events.len(), signals.lag()), (0, Duration::ZERO));
    assert_eq!((signals.blocked.keys(), signals.blocked.is_complete), (0, true));
}

pub async fn every_row_is_counted_once_by_what_it_waits_for(subject: &impl Subject) {
    // The first row's relay crashes; the others end in different ways.
    subject.append(&placed_many(1)).await;
    claim(subject, 1, at(-120)).await;
    subject.append(&placed_many(7)).await;
    let (token, rows) = claim(subject, 7, at(0)).await;
    let ends = [
        retry(5),
        retry(100),
        later(100),
        dead(ErrorClass::Terminal),
        dead(ErrorClass::Decode),
        Transition::Dispatched,
    ];
    for (row, end) in rows.iter().zip(&ends) {
        mark(subject, token, std::slice::from_ref(row), end, at(0)).await;
    }
    let event = of_orders(subject, 20).await;
    let counts = |event: &EventSignals| {
        let EventSignals { ready, blocked, retrying, scheduled, claimed, expired, .. } = *event;
        [ready, blocked, retrying, scheduled, claimed, expired]
    };
    assert_eq!(counts(&event), [1, 0, 1, 1, 1, 1]);
    assert_eq!(event.ready_since, at(5), "a row that was not due was not late");
    assert_eq!(event.dead, [(ErrorClass::Terminal, 1), (ErrorClass::Decode, 1)].into());
    assert_eq!((event.dead_since, event.is_complete, event.is_routable), (at(0), true, None));
    let lag = signals(subject, 20).await.lag();
    assert_eq!(lag, Duration::from_secs(15));
    // All rows are due, and the second lease has expired.
    assert_eq!(counts(&of_orders(subject, 101).await), [3, 0, 0, 0, 0, 2]);
    assert_eq!(of_orders(subject, 4).await.ready_since, None);
    assert_eq!(signals(subject, 4).await.lag(), Duration::ZERO, "nothing is due");
}

pub async fn rows_of_blocked_keys_are_not_late_and_show_as_blocked(subject: &impl Subject) {
    let of = |key: &str| placed(1).with_ordering_key(key);
    let rows = ["dead", "dead", "dead", "later", "later", "fine", "busy", "busy"].map(of);
    subject.append(&rows).await;
    let (token, claimed) = claim_ordered(subject, 4, 0).await;
    mark(subject, token, &claimed[..1], &dead(ErrorClass::Terminal), at(1)).await;
    mark(subject, token, &claimed[1..2], &retry(100), at(1)).await;
    mark(subject, token, &claimed[2..3], &retry(1), at(1)).await;
    assert_eq!(claim_ordered(subject, 9, 1).await.1, [], "this takes the turn from rows of blocked keys");
    subject.append(&[unknown().with_ordering_key("unknown"), unknown().with_ordering_key("unknown")]).await;
    announce(subject, &[]).await;
    let found = signals(subject, 12).await;
    let [newer, orders] = &found.events[..] else { panic!("{found:?}") };
    assert_eq!((newer.event_name(), newer.unroutable()), (EventName::new("newer.event", 7), 2));
    assert_eq!((newer.is_routable, orders.is_routable), (Some(false), Some(true)));
    // `fine` is due again since 2, and the second of `busy` only waits its turn.
    assert_eq!((orders.ready, orders.blocked, orders.retrying, orders.claimed), (2, 3, 1, 1));
    assert_eq!(orders.dead_letters(), 1);
    let blocked = &found.blocked;
    assert_eq!((blocked.dead, blocked.backoff, blocked.unroutable, blocked.followers), (1, 1, 1, 4));
    assert!(blocked.since <= at(1), "since the unknown row was stored");
    // A row that waits for its turn isn't late, so the lag is that of the ready one.
    mark(subject, token, &claimed[3..4], &Transition::Dispatched, at(12)).await;
    let (token, next) = claim_ordered(subject, 1, 12).await;
    mark(subject, token, &next, &Transition::Dispatched, at(12)).await;
    assert_eq!(next[0].envelope.message_id, rows[7].message_id);
    assert_eq!(signals(subject, 12).await.lag(), Duration::from_secs(10));
}

pub async fn a_handler_that_fails_is_named_with_its_last_error(subject: &impl Subject) {
    let fails = |error: &str| Transition::Retry {
        delay: Duration::from_secs(5),
        outcome: AttemptOutcome::new(
            Progress::new(),
            vec![FailedAttempt {
                handler: Some("mail.send".into()),
                class: ErrorClass::Transient,
                error: error.into(),
            }],
        ),
    };
    subject.append(&placed_many(2)).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    mark(subject, token, &rows[..1], &fails("no answer"), at(0)).await;
    mark(subject, token, &rows[1..], &fails("refused"), at(1)).await;
    let expected = HandlerFailures {
        handler: "mail.send".into(),
        events: 2,
        event: OrderPlaced::NAME,
        class: ErrorClass::Transient,
        error: "refused".into(),
        since: at(0).unwrap(),
        last: at(1).unwrap(),
    };
    assert_eq!(signals(subject, 2).await.failures, [expected]);
    assert_eq!(signals(subject, 601).await.failures, [], "that was too long ago");
    let (token, rows) = claim(subject, 2, at(7)).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(7)).await;
    assert_eq!(signals(subject, 8).await.failures, [], "the events are delivered");
}

pub async fn rows_that_no_relay_reads_are_counted_and_not_late(subject: &impl Subject) {
    subject.append(&[unknown(), unknown()]).await;
    let found = signals(subject, 0).await;
    assert_eq!(found.total(EventSignals::unroutable), 0, "unknown while no relay runs");
    assert!(found.lag() > Duration::ZERO);
    announce(subject, &[]).await;
    let found = signals(subject, 0).await;
    assert_eq!((found.total(EventSignals::unroutable), found.lag()), (2, Duration::ZERO));
    assert!(found.lag_of(&found.events[0]) > Duration::ZERO, "the lag of the event includes them");
}

/// Checks that a row counts toward the reported lag while its handler is unavailable. Otherwise a broker outage would
/// go unnoticed if few events wait for the broker.
pub async fn a_row_whose_handler_is_unavailable_is_late(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    let outcome = failed(ErrorClass::Unavailable);
    mark(subject, token, &rows, &Transition::Wait { delay: Duration::from_hours(1), outcome }, at(0)).await;
    let event = of_orders(subject, 100).await;
    assert_eq!((event.ready, event.retrying, event.ready_since), (0, 1, at(0)));
}

pub async fn a_row_that_was_never_tried_shows_for_as_long_as_it_waits(subject: &impl Subject) {
    let old = placed(1);
    subject.append(&[old.clone(), placed(2)]).await;
    let since = subject.row(&old).await.available_at;
    let year = 365 * 24 * 3_600;
    let event = of_orders(subject, year).await;
    assert_eq!((event.ready, event.ready_since, event.oldest), (2, Some(since), Some(since)));
    // The row stays visible while newer rows are being handled.
    let (token, rows) = claim(subject, 2, at(0)).await;
    mark(subject, token, &rows[..1], &Transition::Release, at(0)).await;
    mark(subject, token, &rows[1..], &Transition::Dispatched, at(0)).await;
    assert_eq!(of_orders(subject, year).await.ready_since, Some(since));
}

pub async fn a_dead_letter_counts_until_it_is_replayed_or_skipped(subject: &impl Subject) {
    subject.append(&placed_many(2)).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    mark(subject, token, &rows, &dead(ErrorClass::Terminal), at(3)).await;
    assert_eq!(of_orders(subject, 9).await.dead_letters(), 2);
    subject.store().replay(rows[0].id, "ann", None).await.unwrap();
    let event = of_orders(subject, 9).await;
    assert_eq!((event.dead_letters(), event.ready), (1, 1), "the replay isn't finished");
    let (token, replayed) = claim(subject, 1, at(9)).await;
    mark(subject, token, &replayed, &dead(ErrorClass::Timeout), at(9)).await;
    let event = of_orders(subject, 9).await;
    assert_eq!(event.dead, [(ErrorClass::Terminal, 1), (ErrorClass::Timeout, 1)].into());
    for row in [rows[1].id, replayed[0].id] {
        subject.store().skip(row, "ann", None).at(9).await.unwrap();
    }
    assert_eq!(signals(subject, 9).await.events, []);
}

pub async fn a_replay_is_late_though_its_key_is_blocked(subject: &impl Subject) {
    let rows = [placed(1).with_ordering_key("k"), placed(2).with_ordering_key("k")];
    subject.append(&rows).await;
    let (token, claimed) = claim_ordered(subject, 1, 0).await;
    mark(subject, token, &claimed, &dead(ErrorClass::Terminal), at(0)).await;
    assert_eq!(claim_ordered(subject, 1, 0).await.1, [], "this takes the turn from the blocked row");
    subject.store().replay(claimed[0].id, "ann", None).await.unwrap();
    let event = of_orders(subject, 0).await;
    assert_eq!((event.ready, event.blocked), (1, 1));
    assert!(event.ready_since.is_some());
}

pub async fn a_dead_letter_of_an_event_that_proceeds_blocks_nothing(subject: &impl Subject) {
    let rows = [placed(1).with_ordering_key("k"), placed(2).with_ordering_key("k")];
    subject.append(&rows).await;
    let (token, claimed) = claim_ordered(subject, 1, 0).await;
    mark(subject, token, &claimed, &dead(ErrorClass::Terminal), at(0)).await;
    announce(subject, &[]).await;
    assert_eq!(signals(subject, 0).await.blocked.dead, 1);
    announce(subject, &[OrderPlaced::EVENT_TYPE]).await;
    let found = signals(subject, 0).await;
    assert_eq!((found.blocked.keys(), found.blocked.followers), (0, 0));
    assert_eq!((found.events[0].ready, found.events[0].dead_letters()), (1, 1));
    assert_eq!(subject.store().blocked_keys(9).at(0).await.unwrap(), []);
}

pub async fn leases_count_by_their_end(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    claim(subject, 1, at(0)).await;
    let lease = i64::try_from(LEASE.as_secs()).unwrap();
    let event = of_orders(subject, lease - 1).await;
    assert_eq!((event.claimed, event.expired), (1, 0));
    let event = of_orders(subject, lease).await;
    assert_eq!((event.claimed, event.expired, event.ready_since), (0, 1, None));
}

pub async fn rows_of_the_last_minute_are_the_throughput(subject: &impl Subject) {
    assert_eq!(signals(subject, 0).await.throughput, Throughput::default());
    subject.append(&placed_many(4)).await;
    for (second, end) in
        [(0, Transition::Dispatched), (30, Transition::Dispatched), (40, dead(ErrorClass::Terminal))]
    {
        let (token, rows) = claim(subject, 1, at(second)).await;
        mark(subject, token, &rows, &end, at(second)).await;
    }
    for (second, last_minute) in [(50, 2), (60, 1), (89, 1), (90, 0)] {
        let expected = Throughput { last_minute, last: at(30) };
        assert_eq!(signals(subject, second).await.throughput, expected, "after {second} s");
    }
    assert_eq!(signals(subject, 50).await.events[0].last_dead, at(40));
}

pub async fn an_outage_counts_the_rows_that_its_filter_lists(subject: &impl Subject) {
    let store = subject.store();
    let call = async |order: OrderPlaced| {
        Err::<(), _>(HandlerError::unavailable(format!("down {}", order.order_id)))
    };
    let router = Router::builder().on("hooks.call", call).on("mail.send", call).independent("hooks.call");
    let router = router.circuit_by("hooks.call", |message| message.header("tenant").map(str::to_owned));
    let config = RelayConfig { program: "shop".to_owned(), ..RelayConfig::default() };
    let relay = Relay::new(store.clone(), router.build().unwrap()).with_config(config);
    // A case-insensitive collation or a `LIKE` pattern could treat these tenants as equal.
    subject.append(&["a%", "a%", "A%", "ab"].map(|tenant| placed(1).with_header("tenant", tenant))).await;
    let counts = async || {
        let outages = store.signals().await.unwrap().outages;
        outages
            .iter()
            .filter(|outage| outage.tenant.is_some())
            .map(|outage| outage.backlog)
            .collect::<Vec<_>>()
    };
    until("each tenant has failed", async || {
        relay.pass().await.unwrap();
        counts().await == [2, 1, 1]
    })
    .await;
    let outages = store.signals().await.unwrap().outages;
    assert_eq!((outages.len(), &*outages[0].handler, outages[0].backlog), (4, "mail.send", 4));
    for outage in outages {
        let rows = store.list(&ListRequest::new(&outage.filter)).await.unwrap().rows;
        assert_eq!((rows.len() as u64, &*outage.error), (outage.backlog, "down 1"), "{outage:?}");
    }
}

pub async fn only_rows_from_a_clock_that_was_ahead_are_made_due(subject: &impl Subject) {
    let scheduled = Scheduled::after(Duration::from_mins(1), OrderPlaced { order_id: 1, total_cents: 1 });
    subject.append(&[placed(1)]).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    mark(subject, token, &rows, &retry(5), at(0)).await;
    let ids = subject
        .append(&[placed(2), placed(3).with_ordering_key("k"), Envelope::new(&scheduled).unwrap()])
        .await;
    let stored = subject.row_by_id(ids[0]).await.created_at;
    let before = stored - Duration::from_hours(1);
    assert_eq!(subject.store().correct_due_times().when(stored - Duration::from_secs(1)).await.unwrap(), 0);
    assert_eq!(subject.store().correct_due_times().when(before).await.unwrap(), 2);
    let due: Vec<_> = subject.rows().await.iter().map(|row| row.turn_at < stored).collect();
    assert_eq!(due, [false, true, true, false]);
}
