use outbox_core::{Relay, Router, RouterBuilder, testing::MemoryStore};
use outbox_tests::{
    conformance::When,
    log::Log,
    running::Running,
    schedules::{NAME, SampleDue, time},
};
use std::time::Duration;
use tokio::time::sleep;
use tracing::Level;

fn relay(store: &MemoryStore, router: RouterBuilder) -> Relay<MemoryStore> {
    Relay::new(store.clone(), router.ignore::<SampleDue>().build().unwrap())
}

fn schedule(expression: &str) -> RouterBuilder {
    Router::builder().recurring(NAME, expression, "Europe/Berlin", |_| SampleDue { text: String::new() })
}

fn lines_with(log: &Log, part: &str) -> Vec<String> {
    log.text().lines().filter(|line| line.contains(part)).map(str::to_owned).collect()
}

#[outbox_tests::test(start_paused = true)]
async fn a_schedule_is_logged_once_and_so_is_its_occurrence_after_its_removal() {
    let (log, _guard) = Log::start(Level::INFO);
    let store = MemoryStore::default();
    for router in [schedule("0 0 9 29 2 ?"), Router::builder()] {
        let running = Running::start(relay(&store, router));
        sleep(Duration::from_mins(5)).await;
        running.stop().await;
    }
    let [declared, removed] = &lines_with(&log, NAME)[..] else { panic!("{}", log.text()) };
    let parts =
        ["INFO", "At 09:00", "February", "zone=\"Europe/Berlin\"", "rules=\"20", "-02-29T09:00:00+01:00"];
    assert!(parts.iter().all(|part| declared.contains(part)), "{declared}");
    assert!(removed.contains("WARN") && removed.contains("`outbox skip 1`"), "{removed}");
}

#[outbox_tests::test(start_paused = true)]
async fn the_forms_of_other_schedulers_are_refused_at_the_start() {
    for (expression, spelling) in [("0 0 9 1-7 * MON", "MON#1"), ("0 0 9 ? * 2-6", "MON-FRI")] {
        let refused = relay(&MemoryStore::default(), schedule(expression)).run(async {}).await;
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("cron-ambiguous") && error.contains(spelling), "{error}");
    }
}

#[outbox_tests::test(start_paused = true)]
async fn the_occurrences_that_downtime_has_skipped_are_counted() {
    let (log, _guard) = Log::start(Level::WARN);
    let relay = relay(&MemoryStore::default(), schedule("0 * * * *"));
    // 10:00 was stored, and 14:00 runs in its place.
    for at in ["01 09:50", "01 14:05", "01 14:05", "01 15:00"] {
        relay.pass().when(time(at)).await.unwrap();
    }
    let lines = lines_with(&log, "were skipped");
    assert!(lines.len() == 1 && lines[0].contains("skipped=3"), "{lines:?}");
}
