use outbox_core::{EventBuffer, dropped_events};
use outbox_tests::{events::NoteTaken, log::logged};
use tracing::Level;

/// A buffer with this number of events, whose payload must not be logged.
fn raised(events: usize) -> EventBuffer<u64> {
    let mut buffer = EventBuffer::default();
    (0..events).for_each(|_| buffer.raise(NoteTaken { text: "alice".into() }));
    buffer
}

#[outbox_tests::test]
fn dropped_events_are_counted_and_logged_once() {
    // Other tests may drop events at the same time.
    let before = dropped_events();
    let log = logged(Level::DEBUG, || drop(raised(3)));
    assert!(dropped_events() >= before + 3);
    assert_eq!(log.lines().count(), 1, "{log}");
    assert!(log.contains("DEBUG") && log.contains("events=3") && log.contains(r#"model="u64""#), "{log}");
    assert!(
        log.contains(
            "an aggregate was dropped without a save, so neither its changes nor its events are stored"
        ),
        "{log}"
    );
    assert!(!log.contains("alice"), "{log}");
}

#[outbox_tests::test]
fn a_request_that_fails_before_its_save_logs_no_warning() {
    let request = || {
        let _order = raised(1);
        "out of stock".parse::<u32>()
    };
    assert_eq!(logged(Level::INFO, || assert!(request().is_err())), "");
}

#[outbox_tests::test]
fn events_raised_with_a_closure_are_counted_when_dropped() {
    let mut buffer = raised(1);
    buffer.raise_with(|saved: &u64| NoteTaken { text: saved.to_string() });
    let log = logged(Level::DEBUG, || drop(buffer));
    assert!(log.contains("events=2"), "{log}");
}

#[outbox_tests::test]
fn dropping_a_discarded_or_empty_buffer_logs_nothing() {
    let log = logged(Level::DEBUG, || {
        let mut buffer = raised(3);
        buffer.discard();
        assert!(buffer.is_empty());
        drop(buffer);
        drop(EventBuffer::<u64>::default());
    });
    assert_eq!(log, "");
    let mut buffer = raised(1);
    buffer.discard();
    buffer.raise(NoteTaken { text: "raised after it".into() });
    assert!(logged(Level::DEBUG, || drop(buffer)).contains("events=1"));
}
