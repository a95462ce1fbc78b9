//! The replays of an ordering key keep their order among each other, in the outbox and in the deliveries.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    BESIDE, When, at,
    deliveries::{MAIL, dead, handed_over, orders, queue},
    mark, request,
};
use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
};
use outbox_core::{
    Envelope, EventName, OutboxEvent, OutboxOperator, OutboxStore, RowId,
    observe::ClaimedRow,
    operate::{ListFilter, Repair, Repeat, ReplayPlan},
    spi::{AttemptOutcome, ClaimRequest, Claimed, LeaseToken, Transition},
};
use std::time::Duration;

/// The rows of one table, whose dead letters don't block their keys.
struct Rows<'a, S> {
    subject: &'a S,
    routes: [EventName; 1],
}

/// Returns events whose ordering key is the first digit of their number.
fn events(numbers: &[i32]) -> Vec<Envelope> {
    numbers.iter().map(|number| placed(*number).with_ordering_key(&(number / 10).to_string())).collect()
}

fn later(seconds: u64) -> Transition {
    Transition::Retry { delay: Duration::from_secs(seconds), outcome: AttemptOutcome::default() }
}

impl<'a, S: Subject> Rows<'a, S> {
    async fn of_outbox(subject: &'a S, numbers: &[i32]) -> Self {
        subject.append(&events(numbers)).await;
        Self { subject, routes: [OrderPlaced::NAME] }
    }

    async fn try_claim(&self, limit: u32, second: i64) -> (LeaseToken, Claimed) {
        let proceed = &[OrderPlaced::EVENT_TYPE];
        let request = ClaimRequest { routes: &self.routes, proceed, ..request(limit) };
        (request.token, self.subject.store().claim_ordered(&request, BESIDE).at(second).await.unwrap())
    }

    async fn claim(&self, limit: u32, second: i64) -> (LeaseToken, Vec<ClaimedRow>) {
        let (token, claimed) = self.try_claim(limit, second).await;
        (token, claimed.rows)
    }

    /// Claims the rows that are due, and gives all the same result. Returns their numbers.
    async fn finish(&self, limit: u32, transition: &Transition, second: i64) -> Vec<i32> {
        let (token, rows) = self.claim(limit, second).await;
        mark(self.subject, token, &rows, transition, at(second)).await;
        orders(&rows)
    }

    /// Turns all rows into dead letters, and returns their ids.
    async fn die(&self) -> Vec<RowId> {
        let (token, rows) = self.claim(99, 0).await;
        mark(self.subject, token, &rows, &dead(), at(0)).await;
        super::ids(&rows)
    }

    async fn replay(&self, dead: &[RowId]) -> Vec<RowId> {
        let replay = Repair::Replay { repeat: Repeat::UncertainCalls, by: "ann", reason: None };
        let reports = self.subject.store().repair(replay, dead).await.unwrap();
        reports.into_iter().map(|report| report.result.unwrap()).collect()
    }

    async fn assert_order(&self) {
        self.replay(&self.die().await).await;
        let (token, first) = self.claim(2, 1).await;
        assert_eq!(orders(&first), [11, 21]);
        assert_eq!(orders(&self.claim(9, 1).await.1), [0; 0], "the first replay of each key is claimed");

        mark(self.subject, token, &first[..1], &later(100), at(1)).await;
        mark(self.subject, token, &first[1..], &Transition::Deleted, at(1)).await;
        assert_eq!(self.finish(9, &Transition::Deleted, 2).await, [22]);
        assert_eq!(self.finish(9, &Transition::Deleted, 100).await, [0; 0], "11 waits for its retry");
        assert_eq!(self.finish(1, &dead(), 101).await, [11]);
        assert_eq!(self.finish(9, &Transition::Deleted, 101).await, [12, 13]);
    }
}

pub async fn the_replays_of_a_key_wait_for_each_other(subject: &impl Subject) {
    Rows::of_outbox(subject, &[11, 12, 13, 21, 22]).await.assert_order().await;
}

pub async fn the_replayed_deliveries_of_a_key_wait_for_each_other(subject: &impl Subject) {
    handed_over(subject, &events(&[11, 12, 13, 21, 22])).await;
    Rows { subject, routes: queue(MAIL) }.assert_order().await;
}

pub async fn replays_have_the_order_of_their_events(subject: &impl Subject) {
    let rows = Rows::of_outbox(subject, &[11, 12, 13]).await;
    let dead_letters = rows.die().await;
    // The newest dead letter now belongs to the oldest event.
    let again = rows.replay(&dead_letters[..1]).await[0];
    assert_eq!(rows.finish(9, &dead(), 1).await, [11]);
    rows.replay(&[dead_letters[1], dead_letters[2], again]).await;
    assert_eq!(rows.finish(9, &Transition::Dispatched, 2).await, [11]);
    assert_eq!(rows.finish(9, &Transition::Dispatched, 2).await, [12, 13]);
    assert!(subject.rows().await.iter().all(|row| row.last_error.is_none() || row.resolved_at.is_some()));
}

pub async fn a_plan_takes_a_failed_replay_in_the_turn_of_its_event(subject: &impl Subject) {
    let (store, rows) = (subject.store(), Rows::of_outbox(subject, &[11, 12, 13]).await);
    let mut dead_letters = rows.die().await;
    for second in [1, 2] {
        dead_letters[1] = rows.replay(&dead_letters[1..2]).await[0];
        assert_eq!(rows.finish(9, &dead(), second).await, [12]);
    }
    let mut filter = ListFilter::default();
    let plan = ReplayPlan::find(store, &filter, 9).await.unwrap();
    filter.only_replays = true;
    let failed = ReplayPlan::find(store, &filter, 9).await.unwrap();
    assert_eq!(Vec::from_iter(failed.rows().iter().map(|row| row.id)), dead_letters[1..2]);
    let reports = plan.execute(store, "ann", None).await.unwrap();
    assert_eq!(Vec::from_iter(reports.iter().map(|report| report.dead_letter)), dead_letters);
}

pub async fn a_waiting_replay_holds_up_only_later_replays_until_it_is_skipped(subject: &impl Subject) {
    let rows = Rows::of_outbox(subject, &[11, 12, 13, 14]).await;
    let replays = rows.replay(&rows.die().await).await;
    assert_eq!(rows.finish(1, &later(1_000), 1).await, [11]);
    subject.append(&events(&[15])).await;
    assert_eq!(rows.finish(9, &Transition::Dispatched, 2).await, [15]);
    assert_eq!(rows.try_claim(9, 2).await.1.oldest, None, "claims don't scan the waiting replays again");

    for id in &replays[..2] {
        subject.store().skip(*id, "ann", None).at(3).await.unwrap();
    }
    assert_eq!(rows.finish(9, &Transition::Dispatched, 3).await, [13, 14]);
}

pub async fn the_replays_of_a_crashed_relay_are_claimed_again_in_their_order(subject: &impl Subject) {
    let rows = Rows::of_outbox(subject, &[11, 12, 13]).await;
    rows.replay(&rows.die().await).await;
    let (lost, first) = rows.claim(9, 1).await;
    assert_eq!(first.len(), 3);
    assert_eq!(rows.finish(9, &Transition::Dispatched, 62).await, [11], "only the first was running");
    assert_eq!(mark(subject, lost, &first, &Transition::Dispatched, at(62)).await.lost, 3);
    let (_, others) = rows.claim(9, 62).await;
    assert_eq!((orders(&others), others[0].crashes), (vec![12, 13], 0));
}

pub async fn no_replay_is_marked_after_a_lost_one_of_its_key(subject: &impl Subject) {
    let rows = Rows::of_outbox(subject, &[11, 12, 21]).await;
    rows.replay(&rows.die().await).await;
    let (token, claimed) = rows.claim(9, 1).await;
    mark(subject, token, &claimed[..1], &Transition::Release, at(1)).await;
    assert_eq!(mark(subject, token, &claimed, &Transition::Dispatched, at(1)).await.lost, 2);
    let resolved = subject.rows().await.into_iter().map(|row| row.resolved_at.is_some());
    assert_eq!(resolved.take(3).collect::<Vec<_>>(), [false, false, true]);
    assert_eq!(orders(&rows.claim(9, 1).await.1), [11, 12]);
}
