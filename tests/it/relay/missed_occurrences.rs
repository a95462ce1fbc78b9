use super::{
    builds::relay,
    recurring::{Received, daily, note},
};
use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    HandlerError, OutboxOperator, Router, RouterBuilder,
    operate::Pause,
    testing::{MemoryStore, TestRelay},
};
use outbox_tests::{
    conformance::When,
    events::NoteTaken,
    running::Running,
    schedules::{self, NAME},
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

#[outbox_tests::test(start_paused = true)]
async fn three_relays_make_up_for_an_outage_in_order_and_without_long_gaps() {
    let store = MemoryStore::default();
    let expression = daily();
    let runs = Arc::new(Mutex::new(Vec::new()));
    let router = || {
        let runs = runs.clone();
        let send = move |note: NoteTaken| {
            runs.lock().unwrap().push((note.text, tokio::time::Instant::now()));
            async {
                sleep(Duration::from_secs(3)).await;
                Ok::<_, HandlerError>(())
            }
        };
        Router::builder().recurring(NAME, &expression, "UTC", note).on("reports.send", send)
    };
    relay(&store, "shop", router()).pass().await.unwrap();
    sleep(Duration::from_hours(10 * 24)).await;
    let relays = [(); 3].map(|()| Running::start(relay(&store, "shop", router())));
    sleep(Duration::from_mins(2)).await;
    for relay in relays {
        relay.stop().await;
    }
    let runs = runs.lock().unwrap();
    let follows = |pair: &[(String, tokio::time::Instant)]| {
        pair[0].0 < pair[1].0 && pair[1].1 - pair[0].1 >= Duration::from_secs(3)
    };
    assert!(runs.len() == 10 && runs.windows(2).all(follows), "{runs:?}");
}

#[outbox_tests::test]
async fn the_interval_or_a_choice_decides_whether_missed_occurrences_are_made_up() {
    type Choice = fn(RouterBuilder) -> RouterBuilder;
    let cases: [(&str, Choice, usize); 10] = [
        ("0 * * * *", |router| router, 72),
        ("30 8,17 * * *", |router| router, 6),
        ("0,30 0 * * *", |router| router, 1),
        ("* 0 2 * * *", |router| router, 1),
        ("*/59 * * * *", |router| router, 1),
        ("0,30 0 * * *", |router| router.make_up_missed(NAME), 6),
        ("0 2 * * *", |router| router.skip_missed(NAME), 1),
        ("0 2 * * *", |router| router.without_overlap(NAME), 1),
        ("0 2 * * *", |router| router.without_overlap(NAME).make_up_missed(NAME), 3),
        ("0 2 * * *", |router| router.make_up_missed(NAME).without_overlap(NAME), 3),
    ];
    for (case, (expression, choose, runs)) in cases.into_iter().enumerate() {
        let received = Received::default();
        let relay = relay(&MemoryStore::default(), "shop", choose(received.router(expression, "UTC")));
        for at in ["01 00:40", "04 00:40"] {
            while relay.pass().when(schedules::time(at)).await.unwrap().claimed > 0 {}
        }
        assert_eq!(received.take().len(), runs, "case {case}");
    }
}

#[outbox_tests::test]
async fn each_missed_occurrence_is_made_up_once_across_a_change_of_the_clocks() {
    for (expression, start, runs) in [
        ("30 2 * * *", "2090-03-24", 4),
        ("30 2 * * *", "2090-10-27", 4),
        ("0 * * * *", "2090-03-24", 96),
        ("0 * * * *", "2090-10-27", 96),
    ] {
        let received = Received::default();
        let relay = relay(&MemoryStore::default(), "shop", received.router(expression, "Europe/Berlin"));
        let start: DateTime<Utc> = format!("{start}T12:10:00Z").parse().unwrap();
        for at in [start, start + TimeDelta::days(4)] {
            while relay.pass().when(at).await.unwrap().claimed > 0 {}
        }
        assert_eq!(received.take().len(), runs, "{expression} {start}");
    }
}

#[outbox_tests::test]
async fn a_missed_occurrence_expires_as_if_it_had_been_stored_in_time() {
    let store = MemoryStore::default();
    let router = Router::builder()
        .recurring(NAME, "*/10 * * * *", "UTC", |_| schedules::SampleDue { text: String::new() })
        .make_up_missed(NAME)
        .ignore::<schedules::SampleDue>();
    let mut relay = TestRelay::new(store.clone(), router.build().unwrap());
    relay.advance((schedules::time("01 00:05") - relay.now()).to_std().unwrap());
    relay.drain().await;
    relay.advance(Duration::from_hours(24));
    let report = relay.drain().await.report;
    assert_eq!((report.too_late, report.dispatched), (1, 3));
    for row in store.rows() {
        assert_eq!((row.give_up_at.unwrap() - row.envelope.occurred_at).num_minutes(), 30, "{row:?}");
    }
}

#[outbox_tests::test]
async fn a_missing_or_paused_handler_keeps_no_missed_occurrence_from_the_others() {
    for is_paused in [false, true] {
        let (store, received) = (MemoryStore::default(), Received::default());
        let router = || received.router("0 2 * * *", "UTC");
        let other = async |_: NoteTaken| Ok::<_, HandlerError>(());
        let both = || router().on("reports.keep", other).independent("reports.keep");
        relay(&store, "shop", both()).pass().when(schedules::time("01 00:00")).await.unwrap();
        if is_paused {
            store.pause(&Pause::Handler("reports.keep".to_owned()), "ann", None).await.unwrap();
        }
        let relay = relay(&store, "shop", if is_paused { both() } else { router() });
        while relay.pass().when(schedules::time("03 09:00")).await.unwrap().claimed > 0 {}
        assert_eq!((received.take().len(), store.deliveries().len()), (3, 3), "{is_paused}");
    }
}
