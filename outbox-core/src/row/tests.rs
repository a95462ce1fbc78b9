use super::*;
use crate::{event::MessageId, raise::Envelope, row::RowId};
use std::{assert_matches, time::Duration};

fn row(attempts: u32, progress: &[(&str, HandlerState)]) -> ClaimedRow {
    let envelope = Envelope::stored(MessageId::new(), "orders.order-placed".into(), 1, "{}".into());
    let progress = progress.iter().map(|(id, state)| ((*id).to_owned(), *state)).collect();
    ClaimedRow {
        id: RowId(1),
        envelope,
        attempts,
        claims: 1,
        crashes: 0,
        progress,
        replay: 0,
        time_left: None,
    }
}

fn ok(handler: &str) -> HandlerReport {
    HandlerReport { handler: Some(handler.into()), result: Ok(()) }
}

fn failed(handler: &str, class: ErrorClass) -> HandlerReport {
    HandlerReport { handler: Some(handler.into()), result: Err(Failure::new(class, "no")) }
}

fn decided(row: &ClaimedRow, reports: &[HandlerReport]) -> Transition {
    decide(row, reports, &RetryPolicy { max_attempts: 3, ..RetryPolicy::default() }, 1.0)
}

#[test]
fn dispatches_when_every_handler_succeeded_now_or_before() {
    assert_eq!(decided(&row(1, &[]), &[ok("a"), ok("b")]), Transition::Dispatched);
    assert_eq!(decided(&row(2, &[("a", HandlerState::Done)]), &[ok("b")]), Transition::Dispatched);
}

#[test]
fn retries_temporary_failures_and_remembers_final_results() {
    let reports = [ok("a"), failed("b", ErrorClass::Transient), failed("c", ErrorClass::Terminal)];
    let Transition::Retry { delay, outcome } = decided(&row(1, &[]), &reports) else { panic!() };
    assert_eq!(delay, Duration::from_secs(1));
    let progress = [("a".to_owned(), HandlerState::Done), ("c".to_owned(), HandlerState::Refused)];
    assert_eq!((outcome.progress, outcome.failed.len()), (progress.into(), 2));
    assert_eq!(outcome.last_error, Some((ErrorClass::Terminal, "no".to_owned())));
}

#[test]
fn a_rejected_row_is_dead_even_if_the_other_handlers_succeed_later() {
    let row = row(2, &[("c", HandlerState::Refused)]);
    // Nothing failed now, so the row keeps the rejection as its last error.
    assert_matches!(decided(&row, &[ok("b")]), Transition::Dead(outcome) if outcome.last_error.is_none());
    let again = decided(&row, &[failed("b", ErrorClass::Transient)]);
    assert_matches!(again, Transition::Retry { outcome, .. } if outcome.last_error.is_none());
}

#[test]
fn a_row_without_results_is_not_dispatched() {
    assert_matches!(decided(&row(1, &[]), &[]), Transition::Retry { .. });
    assert_matches!(decided(&row(3, &[]), &[]), Transition::Dead(outcome) if outcome.last_error.is_some());
    assert_eq!(decided(&row(1, &[("a", HandlerState::Done)]), &[]), Transition::Dispatched);
    let again = row(1, &[("a", HandlerState::Again)]);
    assert_eq!(decided(&again, &[ok("a")]), Transition::Dispatched);
    let Transition::Retry { outcome, .. } = decided(&again, &[]) else {
        panic!("its publication is missing")
    };
    assert_eq!(outcome.last_error.unwrap().0, ErrorClass::Unroutable);
}

#[test]
fn a_row_is_dead_after_its_last_attempt_or_a_rejection() {
    for class in [ErrorClass::Transient, ErrorClass::Panic, ErrorClass::Timeout] {
        assert_matches!(decided(&row(2, &[]), &[failed("a", class)]), Transition::Retry { .. });
        assert_matches!(decided(&row(3, &[]), &[failed("a", class)]), Transition::Dead { .. });
    }
    for class in [ErrorClass::Terminal, ErrorClass::Decode, ErrorClass::Uncertain] {
        assert_matches!(decided(&row(1, &[]), &[failed("a", class)]), Transition::Dead { .. });
    }
}

#[test]
fn unavailable_and_paused_handlers_use_no_attempt_and_leave_no_history() {
    for class in [ErrorClass::Unavailable, ErrorClass::Paused] {
        let Transition::Wait { outcome, .. } = decided(&row(3, &[]), &[ok("a"), failed("b", class)]) else {
            panic!()
        };
        assert_eq!(outcome.progress, [("a".to_owned(), HandlerState::Done)].into());
        let (stored, error) = outcome.last_error.unwrap();
        assert_eq!((outcome.failed, stored), (vec![], class));
        assert!(error.starts_with("b: "), "it names the handler: {error}");
    }
}

#[test]
fn a_row_is_released_if_no_handler_could_start() {
    let failure = Failure::new(ErrorClass::Unavailable, "busy");
    let not_started = HandlerReport { handler: None, result: Err(failure) };
    assert_eq!(decided(&row(1, &[]), std::slice::from_ref(&not_started)), Transition::Release);
    let Transition::Wait { delay, .. } =
        decided(&row(1, &[]), &[ok("a"), failed("b", ErrorClass::Paused), not_started])
    else {
        panic!()
    };
    assert_eq!(delay, Duration::ZERO, "it doesn't wait until the other handler is resumed");
}

#[test]
fn a_failure_counts_even_if_another_handler_is_unavailable() {
    let mut unavailable = failed("a", ErrorClass::Unavailable);
    let next_probe = Some(Duration::from_secs(77));
    unavailable.result = unavailable.result.map_err(|f| Failure { retry_after: next_probe, ..f });
    let reports = [unavailable, failed("b", ErrorClass::Transient)];
    let Transition::Retry { delay, outcome } = decided(&row(1, &[]), &reports) else { panic!() };
    assert_eq!((outcome.failed.len(), outcome.last_error.unwrap().0), (1, ErrorClass::Transient));
    assert_eq!(delay, Duration::from_secs(1), "the failure has its own backoff");
    assert_matches!(decided(&row(3, &[]), &reports), Transition::Dead(_));
}

#[test]
fn a_rejected_row_waits_for_handlers_that_are_unavailable() {
    let reports = [failed("a", ErrorClass::Terminal), failed("b", ErrorClass::Unavailable)];
    assert_matches!(decided(&row(3, &[]), &reports), Transition::Retry { .. } | Transition::Wait { .. });
}

#[test]
fn a_delay_that_the_handler_requests_replaces_the_backoff() {
    let mut report = failed("a", ErrorClass::Transient);
    report.result = report.result.map_err(|f| Failure { retry_after: Some(Duration::from_secs(77)), ..f });
    let Transition::Retry { delay, .. } = decided(&row(1, &[]), &[report]) else { panic!() };
    assert_eq!(delay, Duration::from_secs(77));
}

#[test]
fn stored_error_texts_have_no_nul_and_a_bounded_length() {
    let failure = Failure::new(ErrorClass::Transient, &format!("a\0b{}", "ü".repeat(5_000)));
    assert_eq!(failure.error.chars().count(), MAX_ERROR_CHARS);
    assert!(failure.error.starts_with("abü"));
}
