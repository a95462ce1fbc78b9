//! The records of calls that mustn't repeat.

use crate::{at, claim, events::placed, mark, subject::Subject};
use outbox_core::{
    ErrorClass, OutboxOperator, OutboxStore,
    operate::{Effect, EffectState, HandlerState, Repeat},
    spi::{AttemptOutcome, EffectChange, FailedAttempt, Transition},
};
use std::time::Duration;

/// Creates the record of a step that hasn't finished.
pub(crate) fn step(handler: &str, settles_after: Option<Duration>, result: Option<&str>) -> Effect {
    let mut effect = Effect::started(handler, 0, at(0).unwrap());
    effect.state = EffectState::Uncertain;
    effect.token = Effect::step_token(settles_after);
    effect.receipt = result.map(str::to_owned);
    effect
}

/// The clock of a store is the one with which it stamps rows.
pub async fn the_clock_is_that_of_the_rows(subject: &impl Subject) {
    let before = subject.store().clock().await.unwrap();
    let id = subject.append(&[placed(1)]).await[0];
    let after = subject.store().clock().await.unwrap();
    assert!((before..=after).contains(&subject.row_by_id(id).await.created_at));
}

/// A plain replay deletes only a record with which its handler can't continue.
pub async fn a_replay_deletes_only_the_records_that_its_consent_covers(subject: &impl Subject) {
    let store = subject.store();
    let records = [
        step("a.asks", Some(Duration::from_mins(5)), None),
        step("b.has-result", None, Some(&"😀".repeat(2_000))),
        step("c.is-uncertain", None, None),
        step("d.is-handed-over", None, Some("1")),
    ];
    let states = [HandlerState::Refused, HandlerState::Refused, HandlerState::Refused, HandlerState::Done];
    let progress = records.iter().map(|record| record.handler.clone()).zip(states).collect();
    let failed = FailedAttempt { handler: None, class: ErrorClass::Uncertain, error: "no answer".to_owned() };
    let dead = Transition::Dead(AttemptOutcome::new(progress, vec![failed]));

    let (mut ids, events) = (Vec::new(), [placed(1), placed(2)]);
    for event in &events {
        for record in &records {
            let change = EffectChange {
                message_id: event.message_id,
                handler: &record.handler,
                from: None,
                to: Some(record),
            };
            store.change_effect(&change).await.unwrap();
        }
        ids.extend(subject.append(std::slice::from_ref(event)).await);
    }
    let (token, rows) = claim(subject, 9, at(1)).await;
    mark(subject, token, &rows, &dead, at(1)).await;

    for (id, (repeat, kept)) in
        ids.into_iter().zip([(Repeat::UncertainCalls, &[0, 1, 3][..]), (Repeat::AllCalls, &[3])])
    {
        store.replay_repeating(id, repeat, "ann", None).await.unwrap();
        let kept: Vec<_> = kept.iter().map(|index| records[*index].clone()).collect();
        assert_eq!(store.show(id, true).await.unwrap().effects, kept, "{repeat:?}");
        let hidden = store.show(id, false).await.unwrap().effects;
        assert!(hidden.iter().filter_map(|effect| effect.receipt.as_deref()).all(str::is_empty));
    }
}
