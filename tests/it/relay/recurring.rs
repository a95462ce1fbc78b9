use super::builds::{relay, run};
use chrono::{DateTime, FixedOffset, TimeDelta, Utc};
use outbox_core::{
    HandlerError, OutboxStore, RelayConfig, Retention, Router, RouterBuilder, Status,
    publish::Publication,
    testing::{MemoryBroker, MemoryStore, TestRelay},
};
use outbox_seaorm::{SeaOrmStore, StartOptions, start_with};
use outbox_tests::{
    command::outbox,
    conformance::When,
    database::TestDatabase,
    events::NoteTaken,
    for_each_database, for_each_server,
    handed_over::announce,
    process::Process,
    running::Running,
    schedules::{self, NAME},
    subject::Sql,
    wait::until,
};
use sea_orm::ConnectionTrait;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::sleep;

for_each_database!(
    the_next_occurrence_is_listed_as_a_scheduled_event,
    doctor_reports_an_undeclared_schedule,
    doctor_reports_occurrences_beyond_the_limit
);
for_each_server!(three_processes_store_each_occurrence_once_through_kills_and_changes_of_the_time_zone);

macro_rules! on_sql {
    ($($name:ident,)+) => { $(
        for_each_database!($name);

        async fn $name(database: &TestDatabase) {
            schedules::$name(&Sql::new(database)).await;
        }
    )+ };
}

on_sql! {
    an_occurrence_of_outdated_zone_rules_is_replaced_and_not_doubled,
    a_corrected_function_replaces_the_stored_payload_but_revives_no_skipped_one,
    after_downtime_the_newest_occurrence_runs_if_the_stored_one_has_expired,
    without_overlap_one_occurrence_is_unfinished_and_a_dead_letter_ends_nothing,
    missed_occurrences_are_made_up_one_after_the_other,
    nothing_is_made_up_during_a_pause_or_after_a_skip,
}

async fn doctor_reports_an_undeclared_schedule(database: &TestDatabase) {
    schedules::doctor_reports_an_occurrence_that_no_live_relay_declares(&SeaOrmStore::new(
        database.db.clone(),
    ))
    .await;
    let is_reported = async || outbox(database, &["doctor"]).await.out.contains("schedule-undeclared");
    announce(database, "shop-1", &[]).await;
    assert!(is_reported().await);
}

async fn doctor_reports_occurrences_beyond_the_limit(database: &TestDatabase) {
    let store = SeaOrmStore::new(database.db.clone());
    schedules::only_the_newest_hundred_are_made_up_and_the_doctor_reports_the_others(&store).await;
}

pub(super) fn note(at: DateTime<FixedOffset>) -> NoteTaken {
    NoteTaken { text: at.to_rfc3339() }
}

/// The occurrences that a handler has received.
#[derive(Clone, Default)]
pub(super) struct Received(Arc<Mutex<Vec<DateTime<Utc>>>>);

impl Received {
    pub(super) fn router(&self, expression: &str, zone: &str) -> RouterBuilder {
        let received = self.0.clone();
        Router::builder().recurring(NAME, expression, zone, note).on(
            "reports.send",
            move |note: NoteTaken| {
                received.lock().unwrap().push(note.text.parse().unwrap());
                async { Ok::<(), HandlerError>(()) }
            },
        )
    }

    pub(super) fn take(&self) -> Vec<DateTime<Utc>> {
        let mut times = std::mem::take(&mut *self.0.lock().unwrap());
        times.sort();
        times
    }
}

/// An expression that fires once a day, half a day from now in UTC.
pub(super) fn daily() -> String {
    (Utc::now() + TimeDelta::hours(12)).format("0 %H * * *").to_string()
}

#[test]
fn mistakes_are_errors_of_the_router() {
    for (name, expression, zone, problem) in [
        ("a.b", "61 * * * *", "UTC", "\"61 * * * *\" is invalid"),
        ("a.b", "", "UTC", "is invalid"),
        ("a.b", "0 0 0 1 1 * 2020", "UTC", "is invalid"),
        ("a.b", "0 0 30 2 *", "UTC", "never fires"),
        ("a.b", "@daily", "Berlin", "did you mean \"Europe/Berlin\"?"),
        ("a.b", "@daily", "America/New York", "did you mean \"America/New_York\"?"),
        ("a.b", "@daily", "CEST", "use an IANA name"),
        ("a.b", "@daily", "UTC+1", "use an IANA name"),
        ("Nightly", "@daily", "UTC", "its name is invalid"),
        (NAME, "@daily", "UTC", "the same name"),
    ] {
        let router = Received::default()
            .router(" 0  2 * * mon-FRI\r\n", "UTC ")
            .recurring(name, expression, zone, note);
        let errors = router.build().unwrap_err();
        let text = errors.to_string();
        assert!(
            errors.errors().len() == 1 && text.contains(problem) && text.contains("recurring.rs"),
            "{text}"
        );
    }
}

#[test]
fn without_overlap_needs_its_schedule() {
    let errors =
        Received::default().router("@daily", "UTC").without_overlap("reports.other").build().unwrap_err();
    assert!(errors.to_string().contains("\"reports.other\" at tests/it/relay/recurring.rs"), "{errors}");
}

#[outbox_tests::test(start_paused = true)]
async fn a_published_occurrence_has_its_own_time_by_the_current_rules_of_its_zone() {
    for (expression, zone, first) in [
        ("0 9 * * *", "America/Vancouver", "01 16:00"),
        ("0 9 * * *", "America/Edmonton", "01 15:00"),
        ("0 9 * * *", "Africa/Casablanca", "01 09:00"),
        ("0 9 * * *", "europe/berlin", "01 08:00"),
        ("0 0/5 * * * ?", "utc", "01 00:05"),
    ] {
        let broker = MemoryBroker::default();
        let publication = Publication::new("broker.notes", broker.clone()).event::<NoteTaken>();
        let relay = relay(
            &MemoryStore::default(),
            "shop",
            Router::builder().recurring(NAME, expression, zone, note).publish(publication),
        );
        for at in ["01 00:00", first] {
            relay.pass().when(schedules::time(at)).await.unwrap();
        }
        let times: Vec<_> =
            broker.messages().iter().map(|message| message.attributes["time"].parse().ok()).collect();
        assert_eq!(times, [Some(schedules::time(first))], "{zone}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn without_overlap_slow_runs_follow_each_other_in_three_relays() {
    let store = MemoryStore::default();
    let runs = Arc::new(Mutex::new(Vec::new()));
    let router = || {
        let runs = runs.clone();
        Router::builder().recurring(NAME, "*/10 * * * * *", "UTC", note).without_overlap(NAME).on(
            "reports.send",
            move |_: NoteTaken| {
                runs.lock().unwrap().push(tokio::time::Instant::now());
                async {
                    sleep(Duration::from_secs(25)).await;
                    Ok::<_, HandlerError>(())
                }
            },
        )
    };
    let relays = [(); 3].map(|()| Running::start(relay(&store, "shop", router())));
    sleep(Duration::from_mins(5)).await;
    for relay in relays {
        relay.stop().await;
    }
    let gaps: Vec<_> = runs.lock().unwrap().windows(2).map(|pair| (pair[1] - pair[0]).as_secs()).collect();
    assert!(gaps.len() >= 8 && gaps.iter().all(|gap| (25..=36).contains(gap)), "{gaps:?}");
}

#[outbox_tests::test]
async fn an_expression_that_other_schedulers_read_differently_is_a_risk() {
    let db = sea_orm::Database::connect("sqlite::memory:").await.unwrap();
    let options = |expression: &'static str| {
        let schedule = move |router: RouterBuilder| router.recurring(NAME, expression, "UTC", note);
        StartOptions::new().router(|router| schedule(router.discover_only([""; 0])))
    };
    for (expression, spelling) in [("0 0 9 1-7 * MON", "MON#1"), ("0 0 9 ? * 2-6", "MON-FRI")] {
        let error = options(expression).start(&db).await.unwrap_err().to_string();
        assert!(error.contains("cron-ambiguous:reports.regular") && error.contains(spelling), "{error}");
        options(expression).accept_risk("cron-ambiguous:reports.regular").test_relay(&db).await.unwrap();
    }
    options("0 9 * * 1-5").test_relay(&db).await.unwrap();
}

#[outbox_tests::test(start_paused = true)]
async fn restarts_skip_and_repeat_nothing_with_a_retention_of_zero() {
    let store = MemoryStore::default();
    let received = Received::default();
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    for _ in 0..3 {
        let relays = [(); 3].map(|()| {
            let config = RelayConfig { retention, ..RelayConfig::default() };
            Running::start(
                relay(&store, "shop", received.router("*/10 * * * * *", "UTC")).with_config(config),
            )
        });
        sleep(Duration::from_mins(1)).await;
        for relay in relays {
            relay.stop().await;
        }
        sleep(Duration::from_secs(45)).await;
    }
    let times = received.take();
    assert!(
        times.len() >= 26 && times.windows(2).all(|pair| (pair[1] - pair[0]).num_seconds() == 10),
        "{times:?}"
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_drain_makes_up_for_the_newest_hundred_occurrences_that_a_test_has_skipped_over() {
    let received = Received::default();
    let mut relay = TestRelay::new(MemoryStore::default(), received.router(&daily(), "UTC").build().unwrap());
    for (days, occurrences) in [(0, 0), (1, 1), (3, 3), (0, 0), (101, 101), (150, 101), (1, 1)] {
        relay.advance(Duration::from_hours(24 * days));
        relay.drain().await.assert_all_dispatched();
        assert_eq!(received.take().len(), occurrences, "after {days} days");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn a_clock_that_is_set_back_repeats_no_occurrence() {
    let received = Received::default();
    let retention = Retention { dispatched: Some(Duration::ZERO), ..Retention::default() };
    let relay = relay(&MemoryStore::default(), "shop", received.router(&daily(), "UTC"));
    let relay = relay.with_config(RelayConfig { retention, ..RelayConfig::default() });
    for days in [0, 1, 0, 1] {
        relay.pass().when(Utc::now() + TimeDelta::days(days)).await.unwrap();
    }
    assert_eq!(received.take().len(), 1);
}

#[outbox_tests::test(start_paused = true)]
async fn a_deploy_and_its_rollback_replace_the_next_occurrence_once_the_other_relay_has_stopped() {
    let store = MemoryStore::default();
    let expression = daily();
    let start = |zone| run(&store, "shop", Received::default().router(&expression, zone));
    let stored_after_a_minute = async || {
        sleep(Duration::from_mins(1)).await;
        let rows = store.rows();
        assert_eq!(rows.len(), 1);
        (rows[0].id, rows[0].available_at)
    };
    let mut old = start("UTC").await;
    for (zone, hours) in [("Asia/Dubai", -4), ("UTC", 4)] {
        let before = stored_after_a_minute().await;
        let new = start(zone).await;
        assert_eq!(stored_after_a_minute().await, before);
        std::mem::replace(&mut old, new).stop().await;
        assert_eq!(stored_after_a_minute().await.1, before.1 + TimeDelta::hours(hours));
    }
    old.stop().await;
}

#[outbox_tests::test(start_paused = true)]
async fn neither_a_failing_handler_nor_a_broken_schedule_stops_occurrences() {
    let store = MemoryStore::default();
    let router = Router::builder()
        .recurring("reports.broken", "@daily", "UTC", |_| -> NoteTaken { panic!("it has a bug") })
        .recurring(NAME, "* * * * *", "UTC", note)
        .on("reports.send", async |_: NoteTaken| Err::<(), _>(HandlerError::transient("it is down")));
    let (sender, errors) = std::sync::mpsc::channel();
    let relay = Running::start(relay(&store, "shop", router).observe(move |seen| {
        if let outbox_core::observe::Observed::StoreFailed { error, .. } = seen {
            sender.send(error.to_string()).unwrap();
        }
    }));
    sleep(Duration::from_secs(301)).await;
    relay.stop().await;
    assert!(store.rows().iter().filter(|row| row.status == Status::Pending).count() >= 6);
    assert!(
        errors.try_recv().unwrap().contains("\"reports.broken\": its function has panicked: it has a bug")
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_new_time_that_passes_during_the_deploy_is_not_lost() {
    let store = MemoryStore::default();
    let received = Received::default();
    let old = run(&store, "shop", received.router(&daily(), "UTC")).await;
    until("it is stored", async || store.rows().len() == 1).await;
    let soon = (Utc::now() + TimeDelta::minutes(2)).format("%M %H * * *").to_string();
    let new = run(&store, "shop", received.router(&soon, "UTC")).await;
    for relay in [old, new] {
        sleep(Duration::from_mins(5)).await;
        relay.stop().await;
    }
    assert_eq!((received.take().len(), store.rows().len()), (1, 2));
}

#[outbox_tests::test(start_paused = true)]
async fn a_drain_ends_although_the_handler_keeps_failing() {
    let fail = async |_: NoteTaken| Err::<(), _>(HandlerError::transient("it is down"));
    let router = Router::builder().recurring(NAME, &daily(), "UTC", note).on("reports.send", fail);
    let mut relay = TestRelay::new(MemoryStore::default(), router.build().unwrap());
    relay.drain().await;
    relay.advance(Duration::from_hours(24));
    // The next occurrence becomes due during the retries.
    relay.drain().await.assert_dead(2);
}

async fn the_next_occurrence_is_listed_as_a_scheduled_event(database: &TestDatabase) {
    let add = |router: RouterBuilder| router.recurring(NAME, &daily(), "UTC", note).ignore::<NoteTaken>();
    let relay = start_with(&database.db, add).await.unwrap();
    until("it is stored", async || database.count("outbox").await == 1).await;
    relay.shutdown().await.unwrap();
    let list = outbox(database, &["list", "--header", "outbox-schedule=reports.regular"]).await.success().out;
    assert!(list.contains("notes.note-taken") && list.contains("pending, due"), "{list}");
}

/// The processes share a clock that moves through the night in which daylight saving ends in Berlin. Then a deploy changes the zone.
async fn three_processes_store_each_occurrence_once_through_kills_and_changes_of_the_time_zone(
    database: &TestDatabase,
) {
    let execute = async |sql: &str| database.db.execute_unprepared(sql).await.unwrap();
    let mut now: DateTime<Utc> = "2091-10-27T23:00:00Z".parse().unwrap();
    execute("CREATE TABLE occurrences (utc VARCHAR(5))").await;
    execute("CREATE TABLE clock (seconds BIGINT)").await;
    execute(&format!("INSERT INTO clock VALUES ({})", now.timestamp())).await;
    let store = SeaOrmStore::new(database.db.clone());
    let due = async |name: &str| {
        let cursor: serde_json::Value = store.schedule_cursors().await.unwrap().get(name)?.parse().unwrap();
        cursor["due"].as_str()?.parse::<DateTime<Utc>>().ok()
    };
    let mut processes = Vec::new();
    for (mode, nightly) in [("recurring-Europe/Berlin", "00:30"), ("recurring-Atlantic/Cape_Verde", "03:30")]
    {
        processes.clear();
        processes.extend([(); 3].map(|()| Process::start(&[mode, &database.url])));
        until("the zone applies", async || {
            due("tests.nightly").await.is_some_and(|at| at.format("%H:%M").to_string() == nightly)
        })
        .await;
        for step in 0..6 {
            now += TimeDelta::minutes(30);
            execute(&format!("UPDATE clock SET seconds = {}", now.timestamp())).await;
            sleep(Duration::from_millis(fastrand::u64(..60))).await;
            processes[step % 3] = Process::start(&[mode, &database.url]);
            until("the next ones are stored", async || {
                due("tests.hourly").await.min(due("tests.nightly").await) > Some(now)
            })
            .await;
        }
    }
    // The leases of killed processes end.
    execute("UPDATE clock SET seconds = seconds + 600").await;
    until("only the next occurrences are left", async || database.count("outbox").await == 2).await;
    for utc in ["00:00", "00:30", "01:00", "02:00", "03:00", "03:30", "04:00", "05:00"] {
        assert_eq!(database.count(&format!("occurrences WHERE utc = '{utc}'")).await, 1, "{utc}");
    }
    assert_eq!(database.count("occurrences").await, 8);
}
