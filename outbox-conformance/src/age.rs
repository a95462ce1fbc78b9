//! The age of a row, which determines when a failing webhook becomes a dead letter.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    When, at,
    deliveries::{MAIL, claim_queue, dead, handed_over, of_key, reject_first},
    mark, repeating,
};
use crate::subject::Subject;
use chrono::DateTime;
use outbox_core::{OutboxOperator, OutboxStore, RowId, spi::Transition};
use std::time::Duration;

pub async fn a_replay_and_a_catch_up_start_the_age_of_a_row_anew(subject: &impl Subject) {
    let store = subject.store();
    let age = async |id, second| store.age_of(id).at(second).await.unwrap();
    let event = handed_over(subject, &[of_key(1)]).await[0];
    let stored_at = subject.row_by_id(event).await.created_at;
    assert_eq!(age(event, 9).await, (at(9).unwrap() - stored_at).to_std().ok());
    assert_eq!(age(RowId(999), 9).await, None);

    let delivery = reject_first(subject, MAIL, 1).await;
    assert_eq!(age(delivery, 9).await, age(event, 9).await);
    let replay = store.replay(delivery, "ann", None).await.unwrap();
    let replayed_at = store.show(replay, false).await.unwrap().row.created_at;
    assert_eq!(age(replay, 9).await, (at(9).unwrap() - replayed_at).to_std().ok());

    store.catch_up(&repeating(MAIL, DateTime::UNIX_EPOCH), "ann", None).await.unwrap();
    let (token, rows) = claim_queue(subject, MAIL, 2).await;
    assert_eq!(age(rows[0].id, 9).await, Some(Duration::ZERO));
    let Transition::Dead(outcome) = dead() else { unreachable!() };
    mark(subject, token, &rows, &Transition::Wait { delay: Duration::ZERO, outcome }, at(2)).await;
    assert_eq!(age(rows[0].id, 9).await, Some(Duration::from_secs(7)));
}
