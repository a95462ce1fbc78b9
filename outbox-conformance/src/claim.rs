//! Claims of unordered rows.
#![allow(missing_docs)] // The names describe the tests.

use super::{LEASE, When, at, claim, ids, mark, request};
use crate::{
    events::{OrderNumbered, OrderPlaced, placed, placed_many},
    subject::Subject,
};
use chrono::{DateTime, TimeDelta};
use outbox_core::{
    Envelope, EventName, OutboxOperator, OutboxStore, Scheduled, Status,
    spi::{AttemptOutcome, ClaimRequest, Transition},
};
use std::{collections::BTreeSet, time::Duration};

pub async fn a_claim_counts_the_attempt_and_sets_the_lease(subject: &impl Subject) {
    let envelope = placed(1);
    subject.append(std::slice::from_ref(&envelope)).await;
    let (token, rows) = claim(subject, 10, at(0)).await;
    assert_eq!((rows.len(), rows[0].attempts, rows[0].claims), (1, 1, 1));
    assert_eq!(rows[0].envelope.message_id, envelope.message_id);
    let row = subject.row(&envelope).await;
    let lease = row.lease.unwrap();
    assert_eq!((row.status, row.attempts, row.claims), (Status::Claimed, 1, 1));
    assert_eq!((lease.token, lease.claimed_by.as_str()), (token, "relay-1"));
    assert_eq!(Some(lease.expires_at), at(0).map(|now| now + TimeDelta::from_std(LEASE).unwrap()));
}

pub async fn rows_come_in_order_and_never_more_than_asked_for(subject: &impl Subject) {
    let rows = subject.append(&placed_many(25)).await;
    let (_, first) = claim(subject, 10, at(0)).await;
    let (_, second) = claim(subject, 10, at(0)).await;
    let (_, third) = claim(subject, 10, at(0)).await;
    assert_eq!([ids(&first), ids(&second), ids(&third)].concat(), rows);
}

pub async fn a_row_under_a_live_lease_is_not_claimed(subject: &impl Subject) {
    subject.append(&placed_many(3)).await;
    assert_eq!(claim(subject, 10, at(0)).await.1.len(), 3);
    assert_eq!(claim(subject, 10, at(59)).await.1.len(), 0);
}

pub async fn a_row_with_an_expired_lease_is_left_to_the_recovery(subject: &impl Subject) {
    subject.append(&placed_many(3)).await;
    claim(subject, 10, at(0)).await;
    assert_eq!(claim(subject, 10, at(600)).await.1.len(), 0);
}

pub async fn a_row_is_not_claimed_before_it_is_due(subject: &impl Subject) {
    subject.append(&placed_many(1)).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    let later = Transition::Retry { delay: Duration::from_secs(100), outcome: AttemptOutcome::default() };
    mark(subject, token, &rows, &later, at(0)).await;
    assert_eq!(claim(subject, 1, at(99)).await.1.len(), 0);
    assert_eq!(claim(subject, 1, at(100)).await.1[0].attempts, 2);
}

pub async fn a_scheduled_event_is_claimed_when_it_is_due(subject: &impl Subject) {
    let scheduled =
        |time| Envelope::new(&Scheduled::at(time, OrderPlaced { order_id: 1, total_cents: 1 })).unwrap();
    let due = at(100).unwrap();
    let rows = subject.append(&[scheduled(due), placed(2), scheduled(DateTime::UNIX_EPOCH)]).await;
    let times = async |id| {
        let row = subject.row_by_id(id).await;
        [row.available_at, row.turn_at, row.created_at]
    };
    assert_eq!(times(rows[0]).await[..2], [due, due]);
    let [available_at, turn_at, created_at] = times(rows[2]).await;
    assert_eq!([available_at, turn_at], [created_at; 2], "a time that has passed means now");
    assert_eq!(ids(&claim(subject, 9, at(99)).await.1), rows[1..]);
    let signals = subject.store().signals().at(99).await.unwrap();
    assert_eq!((signals.total(|event| event.scheduled), signals.lag()), (1, Duration::ZERO));
    assert_eq!(ids(&claim(subject, 9, at(100)).await.1), rows[..1]);
}

pub async fn only_names_and_versions_of_the_routes_are_claimed(subject: &impl Subject) {
    let stored = |name: &str, version| {
        Envelope::stored(outbox_core::MessageId::new(), name.into(), version, "{}".into())
    };
    let unknown =
        [stored("orders.order-placed", 2), stored("orders.order-placed-later", 1), stored("a.b", 1)];
    subject.append(&unknown).await;
    let known = subject.append(&placed_many(2)).await;
    let (_, rows) = claim(subject, 10, at(0)).await;
    assert_eq!(ids(&rows), known);
    for envelope in &unknown {
        let row = subject.row(envelope).await;
        assert_eq!((row.status, row.attempts, row.claims), (Status::Pending, 0, 0));
    }
}

pub async fn several_routes_share_a_claim(subject: &impl Subject) {
    let stored = |name: &str, version| {
        Envelope::stored(outbox_core::MessageId::new(), name.into(), version, "{}".into())
    };
    let mut rows = subject.append(&[stored("a.b", 1), stored("a.b", 2), stored("c.d", 7)]).await;
    rows.remove(1);
    let routes = [EventName::new("a.b", 1), EventName::new("c.d", 7)];
    let request = ClaimRequest { routes: &routes, ..request(9) };
    let claimed = subject.store().claim(&request).at(0);
    assert_eq!(ids(&claimed.await.unwrap().rows), rows);
    let request = ClaimRequest { routes: &[], ..request };
    let none = subject.store().claim(&request);
    assert_eq!(none.await.unwrap().rows, []);
}

pub async fn the_event_that_has_waited_longest_is_claimed_first(subject: &impl Subject) {
    let stored = |name: &str| Envelope::stored(outbox_core::MessageId::new(), name.into(), 1, "{}".into());
    let routes = ["a.b", "c.d", "e.f"].map(|event_type| EventName::new(event_type, 1));
    let mut rows = Vec::new();
    for name in ["e.f", "a.b", "c.d", "e.f"] {
        rows.extend(subject.append(&[stored(name)]).await);
        // The database's clock may be too coarse to tell consecutive rows apart.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let claim = async |limit| {
        let request = ClaimRequest { routes: &routes, ..request(limit) };
        ids(&subject.store().claim(&request).at(0).await.unwrap().rows)
    };
    assert_eq!(claim(3).await, [rows[0], rows[1], rows[3]], "all of the first event, then the next");
    assert_eq!(claim(3).await, [rows[2]]);
}

pub async fn an_ordered_row_is_never_claimed_as_if_it_were_unordered(subject: &impl Subject) {
    let ordered = Envelope::new(&OrderNumbered { number: 1 }).unwrap().with_aggregate("order", "1");
    let keyed = placed(1).with_ordering_key("a key");
    subject.append(&[ordered, keyed]).await;
    let routes = [EventName::new("orders.order-numbered", 1), EventName::new("orders.order-placed", 1)];
    let request = ClaimRequest { routes: &routes, ..request(9) };
    let claimed = subject.store().claim(&request).at(0);
    assert_eq!(claimed.await.unwrap().rows, []);
}

pub async fn a_page_of_unclaimable_rows_does_not_hold_up_later_ones(subject: &impl Subject) {
    let stored = |_| Envelope::stored(outbox_core::MessageId::new(), "newer.event".into(), 1, "{}".into());
    subject.append(&(0..30).map(stored).collect::<Vec<_>>()).await;
    subject.append(&placed_many(30)).await;
    claim(subject, 10, at(0)).await;
    claim(subject, 10, at(100)).await;
    assert_eq!(claim(subject, 10, at(100)).await.1.len(), 10);
}

pub async fn one_event_takes_no_more_than_its_share(subject: &impl Subject) {
    let stored = |name: &str| Envelope::stored(outbox_core::MessageId::new(), name.into(), 1, "{}".into());
    subject.append(&["a.b"; 20].map(stored)).await;
    let late = subject.append(&["c.d"; 5].map(stored)).await;
    let routes = ["a.b", "c.d"].map(|event_type| EventName::new(event_type, 1));
    let request = ClaimRequest { routes: &routes, event_limit: 7, ..request(10) };
    let claimed = ids(&subject.store().claim(&request).at(0).await.unwrap().rows);
    assert_eq!((claimed.len(), &claimed[7..]), (10, &late[..3]));
}

pub async fn a_claim_stops_at_its_payload_bytes_but_takes_one_row(subject: &impl Subject) {
    let stored = |length| {
        let payload = format!("{:?}", "x".repeat(length));
        Envelope::stored(outbox_core::MessageId::new(), "orders.order-placed".into(), 1, payload)
    };
    let rows = subject.append(&[100, 100, 9000, 100, 9000].map(stored)).await;
    let claim = async |max_bytes| {
        let request = ClaimRequest { max_bytes, ..request(10) };
        ids(&subject.store().claim(&request).at(0).await.unwrap().rows)
    };
    assert_eq!(claim(1000).await, rows[..3]);
    assert_eq!(claim(1).await, rows[3..4]);
    assert_eq!(claim(1).await, rows[4..]);
}

pub async fn a_claim_can_begin_at_a_later_row(subject: &impl Subject) {
    let rows = subject.append(&placed_many(3)).await;
    let (token, claimed) = claim(subject, 3, at(0)).await;
    for (row, seconds) in claimed.iter().zip([10, 20, 30]) {
        let later =
            Transition::Retry { delay: Duration::from_secs(seconds), outcome: AttemptOutcome::default() };
        mark(subject, token, std::slice::from_ref(row), &later, at(0)).await;
    }
    let request = ClaimRequest { since: at(20), ..request(9) };
    let claimed = subject.store().claim(&request).at(60).await.unwrap();
    assert_eq!((ids(&claimed.rows), claimed.oldest), (rows[1..].to_vec(), at(20)));
}

pub async fn claims_at_the_same_instant_share_no_row(subject: &impl Subject) {
    subject.append(&placed_many(200)).await;
    let mut claims = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let store = subject.store().clone();
        claims.spawn(async move {
            let mut rows = Vec::new();
            loop {
                let claimed = store.claim(&request(7)).at(0).await.unwrap().rows;
                if claimed.is_empty() {
                    break rows;
                }
                rows.extend(claimed.into_iter().map(|row| row.id));
            }
        });
    }
    let rows = claims.join_all().await.concat();
    // A claim finds nothing while others lock the last rows, so this claims the rest.
    let leftover = ids(&claim(subject, 200, at(0)).await.1);
    let rows = [rows, leftover].concat();
    assert_eq!(rows.len(), 200);
    assert_eq!(rows.iter().collect::<BTreeSet<_>>().len(), 200);
}
