//! Received events without a handler are kept, and reach a later handler once: through a catch-up or as a copy.
#![allow(missing_docs)] // The names describe the tests.

use crate::{
    deliveries::purge,
    service::{COUNT, Calls, placed_for, run, shipped_for},
    subject::Subject,
};
use chrono::DateTime;
use outbox_core::{
    Envelope, OutboxOperator, Status,
    consume::{InboundStore, PositionChange},
    operate::{CatchUp, CatchUpReport, Erase, HandlerHistory, HandlerOutcome, OperateError, PurgeTarget},
};

async fn receive(subject: &impl Subject, events: &[Envelope]) -> u64 {
    subject.store().store_received("mail", events, &PositionChange::default()).await.unwrap().unwrap()
}

async fn try_catch_up(subject: &impl Subject, handler: &str) -> Result<CatchUpReport, OperateError> {
    let mut request = CatchUp::new(handler, DateTime::UNIX_EPOCH);
    request.only_unhandled = true;
    subject.store().catch_up(&request, "ann", None).await
}

async fn catch_up(subject: &impl Subject, handler: &str) -> CatchUpReport {
    try_catch_up(subject, handler).await.unwrap()
}

pub async fn a_catch_up_gives_each_new_handler_the_events_that_had_none_once(subject: &impl Subject) {
    let (store, calls, copies) = (subject.store(), Calls::default(), Calls::default());
    let missed = [shipped_for("acme", 1), shipped_for("globex", 2)];
    assert_eq!(receive(subject, &missed.clone().map(Envelope::without_handler)).await, 0);
    assert_eq!(
        (subject.row(&missed[0]).await.status, store.unfinished(9).await.unwrap()),
        (Status::Dispatched, 0)
    );
    receive(subject, &[placed_for("acme", 3)]).await;
    let build = || copies.add_to(calls.new_build(), "sales.copy");
    run(subject, build()).await;
    assert_eq!((calls.take(), copies.take()), (vec![3], vec![3]));
    let shown = store.show(subject.row(&missed[0]).await.id, false).await.unwrap();
    assert_eq!(HandlerHistory::read(store, &shown).await.unwrap()[0].outcome, HandlerOutcome::Skipped);

    for (handler, calls) in [(COUNT, &calls), ("sales.copy", &copies)] {
        let report = catch_up(subject, handler).await;
        assert_eq!((report.events, report.newer_keys), (2, Vec::from_iter(missed[0].ordering_key.clone())));
        run(subject, build()).await;
        assert_eq!(catch_up(subject, handler).await.events, 0);
        assert_eq!(receive(subject, &missed).await, 0, "the copies are duplicates now");
        run(subject, build()).await;
        let mut numbers = calls.take();
        numbers.sort_unstable();
        assert_eq!(numbers, [1, 2]);
    }
}

pub async fn a_catch_up_of_an_event_behind_an_unfinished_one_is_refused(subject: &impl Subject) {
    let calls = Calls::default();
    run(subject, calls.new_build()).await;
    let missed = |tenant, number| shipped_for(tenant, number).without_handler();
    receive(
        subject,
        &[placed_for("acme", 1), missed("acme", 2), missed("globex", 7), placed_for("globex", 8)],
    )
    .await;
    let refused = try_catch_up(subject, COUNT).await.unwrap_err().to_string();
    assert!(refused.contains("acme") && !refused.contains("globex"), "{refused}");
    let mut whole = CatchUp::new(COUNT, DateTime::UNIX_EPOCH);
    whole.repeat = true;
    let refused = subject.store().catch_up(&whole, "ann", None).await;
    assert!(matches!(refused, Err(OperateError::WaitingDeliveries { .. })), "{refused:?}");
    run(subject, calls.new_build()).await;
    assert_eq!(catch_up(subject, COUNT).await.events, 2);
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take().into_iter().filter(|number| *number < 7).collect::<Vec<_>>(), [1, 2]);
}

pub async fn an_event_without_a_handler_is_erased_and_purged_like_a_dispatched_one(subject: &impl Subject) {
    let (store, calls) = (subject.store(), Calls::default());
    let missed = [shipped_for("acme", 1), shipped_for("globex", 2), shipped_for("initech", 3)];
    receive(subject, &missed.map(Envelope::without_handler)).await;
    assert_eq!(store.erase(&Erase::by_header("tenant", "acme")).await.unwrap().events, 1);
    run(subject, calls.new_build()).await;
    assert_eq!(catch_up(subject, COUNT).await.events, 2);

    let globex = Erase::by_header("tenant", "globex");
    assert!(matches!(store.erase(&globex).await, Err(OperateError::Incomplete(_))), "its delivery waits");
    run(subject, calls.new_build()).await;
    assert_eq!((store.erase(&globex).await.unwrap().events, calls.take().len()), (1, 2));
    assert_eq!(purge(subject, PurgeTarget::Dispatched, 9).await.rows, 1);
    assert_eq!(subject.rows().await, []);
}

pub async fn a_copy_of_an_event_that_had_no_handler_is_delivered_once(subject: &impl Subject) {
    let (calls, missed) = (Calls::default(), shipped_for("acme", 1));
    for _ in 0..2 {
        receive(subject, &[missed.clone().without_handler()]).await;
    }
    assert_eq!(receive(subject, &[placed_for("acme", 2), missed.clone(), missed.clone()]).await, 2);
    run(subject, calls.new_build()).await;
    assert_eq!(receive(subject, &[missed.clone().without_handler(), missed]).await, 0);
    assert_eq!((catch_up(subject, COUNT).await.events, subject.rows().await.len()), (0, 2));
    assert_eq!(calls.take(), [2, 1]);
}

pub async fn an_event_without_a_handler_leaves_no_record_that_hides_its_copy(subject: &impl Subject) {
    subject.store().keep_records();
    let missed = shipped_for("acme", 1);
    receive(subject, &[missed.clone().without_handler()]).await;
    assert_eq!(receive(subject, &[missed]).await, 1);
}
