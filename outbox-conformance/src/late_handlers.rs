//! A handler that is deployed after its events, or takes a further event type, gets each once and in order.
#![allow(missing_docs)] // The names describe the tests.

use crate::{
    BESIDE, When, at,
    events::{OrderPlaced, OrderShipped, placed},
    mark, repeating, request,
    service::{COUNT, Calls, OrderEvent, config, old_build, placed_for, run, run_at, shipped_for},
    subject::Subject,
};
use chrono::DateTime;
use outbox_core::{
    Envelope, EventName, OutboxEvent, OutboxOperator, OutboxStore, RouterBuilder,
    operate::{
        CatchUp, CatchUpReport, Effect, EffectState, HandlerState, HeaderFilter, Omission, OperateError,
        Pause,
    },
    spi::{
        AttemptOutcome, ClaimRequest, EffectChange, Transition,
        catch_up::{Job, Reached, Step},
        delivery::queue_name,
    },
    testing::TestRelay,
};
use std::time::Duration;

fn everything() -> CatchUp<'static> {
    CatchUp::new(COUNT, DateTime::UNIX_EPOCH)
}

async fn catch_up(subject: &impl Subject, request: CatchUp<'_>) -> Result<CatchUpReport, OperateError> {
    subject.store().catch_up(&request, "ann", None).await
}

async fn count(subject: &impl Subject, mut request: CatchUp<'_>) -> CatchUpReport {
    request.dry_run = true;
    catch_up(subject, request).await.unwrap()
}

/// Dispatches events 1 and 2 of the tenant `acme`, and then deploys the handler.
async fn deploy_after_two(subject: &impl Subject) -> Calls {
    let calls = Calls::default();
    subject.append(&[1, 2].map(|number| placed_for("acme", number))).await;
    run(subject, old_build()).await;
    run(subject, calls.new_build()).await;
    calls
}

/// Hands events over while the handler is paused, so that its deliveries wait.
async fn queue(subject: &impl Subject, calls: &Calls, events: &[Envelope]) {
    let pause = Pause::Handler(COUNT.to_owned());
    subject.store().pause(&pause, "ann", None).await.unwrap();
    subject.append(events).await;
    run(subject, calls.new_build().independent(COUNT)).await;
    subject.store().resume(&pause).await.unwrap();
}

pub async fn a_catch_up_that_would_repeat_an_event_is_refused(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    subject.append(&[placed_for("acme", 3)]).await;
    run(subject, calls.new_build()).await;
    let refused = catch_up(subject, everything()).await.unwrap_err().to_string();
    assert!(refused.contains("--repeat"), "{refused}");
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [3]);

    assert_eq!(catch_up(subject, repeating(COUNT, at(0).unwrap())).await.unwrap().events, 0);

    let mut earlier = everything();
    earlier.until = count(subject, everything()).await.repeats.until;
    assert_eq!(catch_up(subject, earlier).await.unwrap().newer_keys.len(), 1);
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [1, 2]);
    let report = catch_up(subject, repeating(COUNT, DateTime::UNIX_EPOCH)).await.unwrap();
    run(subject, calls.new_build()).await;
    assert_eq!((report.repeats.count, report.newer_keys, calls.take()), (3, vec![], vec![1, 2, 3]));
}

/// The old build finishes an event that it had claimed before the new one started.
pub async fn a_handler_that_was_paused_before_its_deploy_has_had_no_event(subject: &impl Subject) {
    let (store, calls, pause) = (subject.store(), Calls::default(), Pause::Handler(COUNT.to_owned()));
    store.pause(&pause, "ann", None).await.unwrap();
    run(subject, old_build()).await;
    subject.append(&[placed_for("acme", 1)]).await;
    let request = request(9);
    let rows = store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    run(subject, calls.new_build()).await;
    mark(subject, request.token, &rows, &Transition::Dispatched, None).await;
    run(subject, calls.new_build()).await;
    assert_eq!(catch_up(subject, everything()).await.unwrap().events, 1);
    store.resume(&pause).await.unwrap();
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [1]);

    store.pause(&pause, "ann", None).await.unwrap();
    assert_eq!(count(subject, everything()).await.repeats.count, 1, "a later pause hides no repeat");
}

/// The old build has claimed events 2 and 3 when the new one starts, and hasn't finished 3 at the time of the catch-up.
pub async fn a_catch_up_until_the_deploy_names_the_events_that_the_old_build_had_claimed(
    subject: &impl Subject,
) {
    let calls = Calls::default();
    subject.append(&[placed_for("acme", 1)]).await;
    run(subject, old_build()).await;
    let claimed = subject.append(&[placed_for("globex", 2), placed_for("initech", 3)]).await;
    let request = request(9);
    let rows = subject.store().claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    run(subject, calls.new_build()).await;
    mark(subject, request.token, &rows[..1], &Transition::Dispatched, None).await;
    subject.append(&[placed_for("acme", 4)]).await;
    run(subject, calls.new_build()).await;

    let mut earlier = everything();
    earlier.until = count(subject, everything()).await.repeats.until;
    for report in [count(subject, earlier).await, catch_up(subject, earlier).await.unwrap()] {
        let named: Vec<_> = report.left_out.rows.iter().map(|(id, why)| (*id, why.as_str())).collect();
        assert_eq!(named, [(claimed[0], "unrecorded"), (claimed[1], "unrecorded")]);
        assert_eq!((report.events, report.left_out.count, report.is_complete()), (1, 2, false));
    }
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [4, 1]);
}

/// The old build has claimed events 2 and 3. A catch-up passes 2, which has no key, and waits for 3.
pub async fn a_catch_up_names_the_events_that_the_old_build_is_still_running(subject: &impl Subject) {
    let (store, calls) = (subject.store(), Calls::default());
    let [acme, globex] = ["acme", "globex"].map(|tenant| HeaderFilter::new("tenant", tenant));
    subject.append(&[placed_for("globex", 1)]).await;
    run(subject, old_build()).await;
    let claimed = subject.append(&[placed(2).with_header("tenant", "acme"), placed_for("acme", 3)]).await;
    let request = request(9);
    store.claim(&request).at(0).await.unwrap();
    let ordered = store.claim_ordered(&request, BESIDE).at(0).await.unwrap().rows;
    run(subject, calls.new_build()).await;
    let mut of_tenant = everything();
    of_tenant.header = Some(&acme);
    let named = catch_up(subject, of_tenant).await.unwrap().left_out.rows;
    assert_eq!(named, [(claimed[0], Omission::Unrecorded), (claimed[1], Omission::Unrecorded)]);

    // It opens the handler's queue.
    of_tenant.header = Some(&globex);
    assert!(catch_up(subject, of_tenant).await.unwrap().is_complete());
    let mut job = Job::new(COUNT, DateTime::UNIX_EPOCH, "ann");
    (job.header, job.skips_repeats) = (Some(acme), true);
    let mut step = Step::new(job, &store.control().await.unwrap());
    store.catch_up_step(&mut step).await.unwrap();
    assert_eq!((step.reached, step.job.left_out), (Reached::EndOfRound, 1));
    mark(subject, request.token, &ordered, &Transition::Dispatched, None).await;
    store.catch_up_step(&mut step).await.unwrap();
    assert_eq!((step.reached, step.job.left_out, step.job.events), (Reached::End, 2, 0));
}

pub async fn a_second_catch_up_counts_the_events_of_the_first_as_repeats(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    catch_up(subject, everything()).await.unwrap();
    assert_eq!(count(subject, everything()).await.repeats.count, 0, "its deliveries still wait");
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [1, 2]);
    assert_eq!(count(subject, everything()).await.repeats.count, 2);
    catch_up(subject, everything()).await.unwrap_err();
}

pub async fn a_catch_up_of_one_tenant_counts_only_for_that_tenant(subject: &impl Subject) {
    subject.append(&[placed_for("globex", 7)]).await;
    let calls = deploy_after_two(subject).await;
    let headers = ["acme", "globex"].map(|tenant| HeaderFilter::new("tenant", tenant));
    for (header, numbers) in headers.iter().zip([&[1, 2][..], &[7]]) {
        let mut request = everything();
        request.header = Some(header);
        catch_up(subject, request).await.unwrap();
        run(subject, calls.new_build()).await;
        assert_eq!(calls.take(), numbers);
        assert_eq!(count(subject, request).await.repeats.count, numbers.len() as u64);
    }
    assert_eq!(count(subject, everything()).await.repeats.unknown, 3);
}

pub async fn a_delivery_whose_transaction_has_committed_counts_as_a_repeat(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    queue(subject, &calls, &[placed_for("acme", 3)]).await;
    let routes = [EventName::stored(queue_name(COUNT, OrderPlaced::EVENT_TYPE), 1)];
    let request = ClaimRequest { routes: &routes, ..request(9) };
    let rows = subject.store().claim_ordered(&request, BESIDE).await.unwrap().rows;
    mark(subject, request.token, &rows, &committed_without_mark(), None).await;
    assert_eq!(count(subject, everything()).await.repeats.count, 1);
}

/// Returns a transition after which a row looks as if the handler's transaction had committed, and its mark were lost.
fn committed_without_mark() -> Transition {
    let outcome = AttemptOutcome::new([(COUNT.to_owned(), HandlerState::Done)].into(), Vec::new());
    Transition::Wait { delay: Duration::ZERO, outcome }
}

/// The command is killed after its first step. An event is handled before another process continues.
pub async fn a_pass_finishes_an_abandoned_catch_up_without_repeats(subject: &impl Subject) {
    let (store, calls) = (subject.store(), deploy_after_two(subject).await);
    let mut job = Job::new(COUNT, DateTime::UNIX_EPOCH, "ann");
    job.skips_repeats = true;
    subject.append(&[placed_for("acme", 3)]).await;
    let control = store.control().await.unwrap();
    let mut step = Step::new(job, &control);
    step.only_stores = true;
    store.catch_up_step(&mut step).when(control.at).await.unwrap();
    run_at(subject, calls.new_build(), Some(control.at)).await;
    let mut relay = TestRelay::new(store.clone(), calls.new_build().build().unwrap()).with_config(config());
    relay.advance(Duration::from_mins(1));
    relay.drain().await.assert_all_dispatched();
    assert_eq!((calls.take(), store.control().await.unwrap().catch_ups), (vec![3, 1, 2], vec![]));
}

pub async fn a_handler_that_was_retired_and_is_back_may_have_had_the_earlier_events(subject: &impl Subject) {
    let calls = Calls::default();
    subject.append(&[placed_for("acme", 1)]).await;
    run(subject, calls.new_build()).await;
    subject.store().retire(COUNT, None, "ann").await.unwrap();
    run(subject, calls.new_build()).await;
    assert_eq!(count(subject, everything()).await.repeats.unknown, 1);
    catch_up(subject, everything()).await.unwrap_err();
}

/// Runs a catch-up one row at a time, and the build after each step. Returns the calls before the last step.
///
/// The build's clock stays at the time of the step. On a slow machine, its relay would otherwise take over the catch-up.
async fn catch_up_slowly(
    subject: &impl Subject,
    job: Job,
    calls: &Calls,
    build: impl Fn() -> RouterBuilder,
) -> Vec<i32> {
    let store = subject.store();
    // It opens the handler's queue.
    catch_up(subject, repeating(COUNT, at(0).unwrap())).await.unwrap();
    let mut step = Step::new(job, &store.control().await.unwrap());
    step.rows = 1;
    loop {
        let now = Some(store.control().await.unwrap().at);
        store.catch_up_step(&mut step).when(now).await.unwrap();
        match step.reached {
            Reached::Row | Reached::EndOfRound => run_at(subject, build(), now).await,
            Reached::End => break,
            Reached::TakenOver => panic!("the relay has taken over a catch-up that makes progress"),
        }
    }
    let before_the_end = calls.take();
    let mut relay = TestRelay::new(store.clone(), build().build().unwrap()).with_config(config());
    relay.drain().await.assert_all_dispatched();
    before_the_end
}

pub async fn waiting_deliveries_come_after_the_older_events_of_a_catch_up(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    let without_key = placed(9);
    queue(subject, &calls, &[placed_for("acme", 3), placed_for("acme", 4), without_key]).await;
    let job = Job::new(COUNT, DateTime::UNIX_EPOCH, "ann");
    let early = catch_up_slowly(subject, job, &calls, || calls.new_build().independent(COUNT)).await;
    assert!(!early.is_empty() && early.iter().all(|number| *number == 9), "{early:?}");
    assert_eq!(calls.take(), [1, 2, 3, 4]);
}

pub async fn a_new_event_waits_for_a_catch_up_of_its_tenant_and_others_go_on(subject: &impl Subject) {
    let (calls, audited) = (deploy_after_two(subject).await, Calls::default());
    subject.append(&[placed_for("acme", 3), placed_for("globex", 7)]).await;
    let mut job = Job::new(COUNT, DateTime::UNIX_EPOCH, "ann");
    job.header = Some(HeaderFilter::new("tenant", "acme"));
    let build = || audited.add_to(calls.new_build(), "audit.copy");
    assert_eq!(catch_up_slowly(subject, job, &calls, build).await, [7]);
    assert_eq!((calls.take(), audited.take().len()), (vec![1, 2, 3], 2));
}

pub async fn a_catch_up_of_a_part_of_a_key_with_waiting_deliveries_is_refused(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    let mut third = shipped_for("acme", 3);
    third.headers.clear();
    queue(subject, &calls, &[third]).await;
    let header = HeaderFilter::new("tenant", "acme");
    let mut parts = [everything(); 3];
    parts[0].event = Some(OrderPlaced::EVENT_TYPE);
    parts[1].header = Some(&header);
    parts[2].until = subject.rows().await[1].finished_at;
    for part in parts {
        let refused = catch_up(subject, part).await.unwrap_err().to_string();
        assert!(refused.contains("waiting deliveries") && refused.contains("acme"), "{refused}");
    }
    let mut nothing_older = everything();
    nothing_older.event = Some(OrderShipped::EVENT_TYPE);
    catch_up(subject, nothing_older).await.unwrap();
    catch_up(subject, everything()).await.unwrap();
    run(subject, calls.new_build()).await;
    assert_eq!(calls.take(), [1, 2, 3]);
}

fn addressed(number: i32, receivers: &[&str]) -> Envelope {
    let mut event = placed_for("acme", number);
    event.set_receivers(&receivers.iter().copied().collect());
    event
}

pub async fn an_event_for_other_receivers_is_no_repeat_and_no_newer_event(subject: &impl Subject) {
    let calls = deploy_after_two(subject).await;
    subject.append(&[addressed(3, &["audit.record"])]).await;
    run(subject, calls.new_build()).await;
    let report = catch_up(subject, everything()).await.unwrap();
    assert_eq!((report.events, report.newer_keys), (2, vec![]));
    subject.append(&[addressed(4, &[COUNT])]).await;
    run(subject, calls.new_build()).await;
    assert_eq!((calls.take(), count(subject, everything()).await.repeats.count), (vec![1, 2, 4], 3));
}

/// The progress of a row lists the handlers that its receivers omit, as if they had had it.
pub async fn an_event_for_other_receivers_keeps_no_earlier_one_from_a_handler(subject: &impl Subject) {
    let others = addressed(2, &["audit.record", "sales.count-all"]);
    let events = [placed_for("acme", 1), others, addressed(3, &["audit.record", COUNT])];
    let ids = subject.append(&events).await;
    let request = request(9);
    let rows = subject.store().claim_ordered(&request, BESIDE).await.unwrap().rows;
    let first = [(events[0].ordering_key.clone().unwrap(), ids[0])];
    for row in [2, 1] {
        mark(subject, request.token, &rows[row..=row], &committed_without_mark(), None).await;
        assert_eq!(subject.store().next_handled(COUNT, &first).await.unwrap()[&ids[0]], ids[2]);
    }
}

/// The old build's handler takes only placed orders. Its relay crashes after the handler had the third event of a key, before any mark.
pub async fn a_crash_gives_a_handler_no_added_event_after_a_later_one(subject: &impl Subject) {
    let (store, calls) = (subject.store(), Calls::default());
    let (old, new) = (calls.clone(), calls.clone());
    let old = move |event: OrderPlaced, _: outbox_core::Step| old.record(OrderEvent::Placed(event));
    let new = move |event: OrderEvent, _: outbox_core::Step| new.record(event);
    run(subject, old_build().on(COUNT, old)).await;
    let events = |tenant, first: i32| {
        [shipped_for(tenant, first), shipped_for(tenant, first + 1), placed_for(tenant, first + 2)]
    };
    let [recorded, committed, untouched] = [events("a", 11), events("b", 21), events("c", 31)];
    subject.append(&[recorded.clone(), committed.clone(), untouched].concat()).await;
    let routes = [OrderPlaced::NAME, OrderShipped::NAME];
    let request = ClaimRequest { routes: &routes, ..request(99) };
    let mut rows = store.claim_ordered(&request, BESIDE).await.unwrap().rows;
    assert_eq!(rows.len(), 9);

    // A `Step` leaves a record of its call, and `Tx` the progress of its row.
    let mut call = Effect::started(COUNT, 0, chrono::Utc::now());
    call.state = EffectState::Done;
    let change =
        EffectChange { message_id: recorded[2].message_id, handler: COUNT, from: None, to: Some(&call) };
    store.change_effect(&change).await.unwrap();
    rows.retain(|row| row.envelope.message_id == committed[2].message_id);
    mark(subject, request.token, &rows, &committed_without_mark(), None).await;

    subject.append(&[shipped_for("a", 14), shipped_for("b", 24)]).await;
    let deployed = old_build().on_set(COUNT, new).build().unwrap();
    TestRelay::new(store.clone(), deployed).with_config(config()).drain().await.assert_all_dispatched();
    let mut calls = calls.take();
    calls.sort_by_key(|number| number / 10);
    assert_eq!(calls, [14, 24, 31, 32, 33]);
}
