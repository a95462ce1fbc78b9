//! Recurring events.

use crate::{
    at,
    deliveries::{MAIL, claim_events, handing, of_key, open_queues, reject_first},
    events::placed,
    mark, request,
    subject::Subject,
};
use outbox_core::{
    OutboxStore,
    spi::{ScheduleAdvance, Transition},
};

const NAME: &str = "reports.nightly";

/// Checks that when two relays concurrently advance a recurring schedule from the same stored position, only one relay
/// stores the next scheduled event.
pub async fn an_occurrence_is_stored_only_with_the_expected_cursor(subject: &impl Subject) {
    let store = subject.store();
    for (from, to, rows) in [(None, r#"{"n":1}"#, 1), (Some(r#"{"n":1}"#), r#"{"n":2}"#, 2)] {
        let first =
            ScheduleAdvance { name: NAME, from, to, replaces: None, follows: None, event: &placed(1) };
        let second = ScheduleAdvance { event: &placed(2), ..first };
        let (first, second) = tokio::join!(store.advance_schedule(&first), store.advance_schedule(&second));
        assert_ne!(first.unwrap(), second.unwrap());
        assert_eq!(store.schedule_cursors().await.unwrap()[NAME], to);
        assert_eq!(subject.rows().await.len(), rows);
    }
}

/// Checks that changing a schedule deletes no event that a handler may have seen, and stores no id twice.
pub async fn only_an_occurrence_that_was_never_claimed_is_replaced(subject: &impl Subject) {
    let store = subject.store();
    let [claimed, outdated, next] = [1, 2, 3].map(placed);
    subject.append(&[claimed.clone(), outdated.clone()]).await;
    assert_eq!(store.claim(&request(1)).await.unwrap().rows.len(), 1);
    for (from, to, replaced) in [(None, "1", &claimed), (Some("1"), "2", &outdated)] {
        let advance = ScheduleAdvance {
            name: NAME,
            from,
            to,
            replaces: Some(replaced.message_id),
            follows: None,
            event: &next,
        };
        assert!(store.advance_schedule(&advance).await.unwrap());
    }
    let left: Vec<_> = subject.rows().await.iter().map(|row| row.envelope.message_id).collect();
    assert_eq!(left, [claimed.message_id, next.message_id]);
}

/// Checks that an occurrence without overlap waits for the deliveries of the one before, but not for its dead letters.
pub async fn an_occurrence_can_wait_for_all_rows_of_the_one_before(subject: &impl Subject) {
    let store = subject.store();
    let previous = of_key(1);
    let advance = ScheduleAdvance {
        name: NAME,
        from: None,
        to: "1",
        replaces: None,
        follows: Some(previous.message_id),
        event: &placed(2),
    };
    open_queues(subject).await;
    subject.append(&[previous]).await;
    assert!(!store.advance_schedule(&advance).await.unwrap());
    let (token, rows) = claim_events(subject, 1, 0).await;
    mark(subject, token, &rows, &handing(&[MAIL], Transition::Dispatched), at(0)).await;
    assert!(!store.advance_schedule(&advance).await.unwrap());
    assert_eq!((store.schedule_cursors().await.unwrap().len(), subject.rows().await.len()), (0, 1));
    reject_first(subject, MAIL, 1).await;
    assert!(store.advance_schedule(&advance).await.unwrap());
}
