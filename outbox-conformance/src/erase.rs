//! Erasing the events about one person.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    When, at, claim,
    deliveries::{MAIL, SMS, claim_events, claim_queue, dead, handed_over, of_key, orders, reject_first},
    mark,
};
use crate::{
    events::{OrderPlaced, placed},
    subject::Subject,
    wait::until,
};
use outbox_core::{
    Envelope, OutboxOperator, OutboxStore, RowId, Scheduled,
    operate::{Effect, Erase, EraseReport, KeptReason, OperateError},
    spi::{EffectChange, Transition},
    testing::Inspect,
};
use std::{assert_matches, time::Duration};

/// Erases, and returns the number of deleted events and the rows that stay.
async fn erase(subject: &impl Subject, request: &Erase<'_>) -> (u64, Vec<(RowId, KeptReason)>) {
    let report: EraseReport = match subject.store().erase(request).await {
        Ok(report) if report.is_complete() || request.dry_run => report,
        Err(OperateError::Incomplete(report)) if !report.is_complete() => *report,
        other => panic!("{other:?}"),
    };
    (report.events, report.left.iter().map(|row| (row.id, row.reason)).collect())
}

fn customer() -> Erase<'static> {
    Erase::new("customer", "7")
}

async fn dispatched(subject: &impl Subject, events: &[Envelope]) -> Vec<RowId> {
    let ids = subject.append(events).await;
    let (token, rows) = claim(subject, 99, at(0)).await;
    mark(subject, token, &rows, &Transition::Dispatched, at(0)).await;
    ids
}

pub async fn an_aggregate_is_erased_everywhere_once_no_handler_is_owed_its_events(subject: &impl Subject) {
    // Both aggregates have the same ordering key.
    let of = |order, customer| of_key(order).with_aggregate("customer", customer);
    let store = subject.store();
    let events = [of(1, "7"), of(2, "7 ")];
    handed_over(subject, &events).await;
    let waiting = subject.append(&[of(3, "7")]).await[0];
    let letter = reject_first(subject, MAIL, 1).await;
    assert_eq!(claim_queue(subject, MAIL, 2).await.1, [], "the dead letter blocks its key");
    let call = Effect::started(SMS, 0, at(2).unwrap());
    let read = EffectChange { message_id: events[0].message_id, handler: SMS, from: None, to: None };
    store.change_effect(&EffectChange { to: Some(&call), ..read }).await.unwrap();
    let (token, held) = claim_queue(subject, SMS, 2).await;

    let mut request = customer();
    let (deleted, mut left) = erase(subject, &request).at(3).await;
    left.sort_by_key(|(id, reason)| (*reason, *id));
    let owed = [(held[0].id, KeptReason::Owed), (waiting, KeptReason::Owed)];
    assert_eq!((deleted, left), (0, [&owed[..], &[(letter, KeptReason::DeadLetter)]].concat()));
    request.delete_dead_letters = true;
    request.delete_scheduled = true;
    assert_eq!(erase(subject, &request).at(3).await, (0, vec![owed[1], owed[0]]));
    assert!(store.change_effect(&read).await.unwrap().is_some(), "the call isn't over");

    mark(subject, token, &held, &Transition::Deleted, at(3)).await;
    request.dry_run = true;
    assert_eq!((erase(subject, &request).at(3).await, subject.rows().await.len()), ((1, vec![owed[1]]), 3));
    request.dry_run = false;
    assert_eq!(erase(subject, &request).at(3).await, (1, vec![owed[1]]));
    assert_eq!((subject.rows().await.len(), store.all_deliveries().await.unwrap().len()), (2, 1));
    assert_eq!(store.change_effect(&read).await.unwrap(), None);
    assert_eq!(orders(&claim_queue(subject, MAIL, 4).await.1), [2]);
    assert_eq!(orders(&claim_events(subject, 9, 4).await.1), [3]);
}

pub async fn a_store_erases_only_what_the_request_allows_under_its_locks(subject: &impl Subject) {
    let of = |order| placed(order).with_aggregate("customer", "7");
    let due = at(100).unwrap();
    let reminder = Envelope::new(&Scheduled::at(due, OrderPlaced { order_id: 5, total_cents: 1 })).unwrap();
    let events = [
        placed(1).with_aggregate("customer", "8"),
        of(2),
        of(3),
        of(4),
        reminder.with_aggregate("customer", "7"),
    ];
    dispatched(subject, &events[..1]).await;
    let letters = subject.append(&events[1..3]).await;
    let (token, rows) = claim(subject, 2, at(0)).await;
    mark(subject, token, &rows, &dead(), at(0)).await;
    subject.append(&events[3..]).await;
    // As if an operator had replayed it after the scan.
    subject.store().replay(letters[0], "ann", None).await.unwrap();

    let messages = events.each_ref().map(|event| event.message_id);
    let store = subject.store();
    assert_eq!(store.erase_messages(&customer(), &messages).at(1).await.unwrap(), 0);
    let mut request = customer();
    request.delete_scheduled = true;
    assert_eq!(store.erase_messages(&request, &messages).at(100).await.unwrap(), 0, "the reminder is due");
    assert_eq!(store.erase_messages(&request, &messages).at(99).await.unwrap(), 1);
    request.delete_dead_letters = true;
    assert_eq!(store.erase_messages(&request, &messages).at(99).await.unwrap(), 1);
    let left: Vec<_> = subject.rows().await.iter().map(|row| row.envelope.message_id).collect();
    assert_eq!(left, [0, 1, 3, 1].map(|index| messages[index]));
}

pub async fn an_erasure_by_a_header_stays_within_one_tenant(subject: &impl Subject) {
    let invoice =
        |id: i32| placed(id).with_aggregate("invoice", &id.to_string()).with_header("customer", "7");
    let events = [
        invoice(1).with_header("tenant", "acme"),
        invoice(2).with_header("tenant", "zeta"),
        invoice(3),
        placed(4).with_header("tenant", "acme"),
        placed(5).with_header("customer", "7 "),
    ];
    let ids = dispatched(subject, &events).await;
    let store = subject.store();
    let all = Erase::by_header("customer", "7");
    let refused = store.erase(&all).await.unwrap_err();
    assert_matches!(&refused, OperateError::Ambiguous { values, .. } if *values == ["acme", "zeta"]);
    let unset = store.erase(&Erase::by_header("customer", "")).await;
    assert_matches!(unset, Err(OperateError::Selection { .. }));

    let mut acme = all.with_header("tenant", "acme");
    assert_eq!(erase(subject, &acme).await, (1, vec![(ids[2], KeptReason::WithoutHeader)]));
    acme.delete_without_header = true;
    assert_eq!(erase(subject, &acme).await, (1, vec![]));
    let left: Vec<_> = subject.rows().await.iter().map(|row| row.id).collect();
    assert_eq!(left, [ids[1], ids[3], ids[4]]);
}

pub async fn an_erasure_waits_for_owed_events_but_not_behind_a_dead_letter(subject: &impl Subject) {
    let ids = subject.append(&[1, 2, 3].map(|order| of_key(order).with_aggregate("customer", "7"))).await;
    let (token, rows) = claim_events(subject, 9, 0).await;
    mark(subject, token, &rows[..1], &Transition::Dispatched, at(0)).await;
    let mut request = customer();
    request.wait = Duration::MAX;
    let relay = async {
        until("the first event is erased", async || subject.rows().await.len() == 2).await;
        mark(subject, token, &rows[1..2], &dead(), at(0)).await;
        mark(subject, token, &rows[2..], &Transition::Release, at(0)).await;
    };
    let (erased, ()) = tokio::join!(erase(subject, &request).at(0), relay);
    assert_eq!(erased, (1, vec![(ids[1], KeptReason::DeadLetter), (ids[2], KeptReason::Owed)]));
}

pub async fn an_erasure_refuses_a_second_tenant_that_appears_while_it_waits(subject: &impl Subject) {
    let of = |tenant| placed(1).with_aggregate("customer", "7").with_header("tenant", tenant);
    dispatched(subject, &[of("acme")]).await;
    subject.append(&[of("acme")]).await;
    let (token, rows) = claim(subject, 1, at(0)).await;
    let mut request = customer();
    request.wait = Duration::MAX;
    let relay = async {
        until("the first event is erased", async || subject.rows().await.len() == 1).await;
        dispatched(subject, &[of("zeta")]).await;
        mark(subject, token, &rows, &Transition::Deleted, at(0)).await;
    };
    let (refused, ()) = tokio::join!(subject.store().erase(&request), relay);
    assert_matches!(refused, Err(OperateError::Ambiguous { .. }));
    assert_eq!(subject.rows().await.len(), 1);
}

pub async fn a_uuid_is_erased_in_each_spelling(subject: &impl Subject) {
    const ID: &str = "0198c0de-7a3b-7c11-9f00-5e1fa11ab0de";
    const TENANT: &str = "f00dcafe-0000-4000-8000-00000000beef";
    let spellings = |id: &str| [id.to_owned(), id.to_uppercase(), id.replace('-', "")];
    let other = ID.replace("0198", "0199");
    dispatched(subject, &[placed(1).with_aggregate("customer", &other).with_header("customer", &other)])
        .await;
    let (capitals, braces) = (ID.to_uppercase(), format!("{{{ID}}}"));
    for request in [
        Erase::by_header("customer", &capitals),
        Erase::by_header("customer", &braces),
        Erase::by_header("customer", ID).with_header("tenant", &TENANT.to_uppercase()),
        Erase::new("customer", &capitals),
    ] {
        let of = |(id, tenant): (String, String)| {
            placed(2)
                .with_aggregate("customer", &id)
                .with_header("customer", id)
                .with_header("tenant", tenant)
        };
        let events: Vec<_> = spellings(ID).into_iter().zip(spellings(TENANT)).map(of).collect();
        dispatched(subject, &events).await;
        assert_eq!(erase(subject, &request).await, (3, vec![]), "{request:?}");
        assert_eq!(subject.rows().await.len(), 1);
    }
}

pub async fn an_erasure_fails_if_only_another_spelling_is_stored(subject: &impl Subject) {
    const EMAIL: &str = "Jürgen_O\"Neil@x.example";
    let event = placed(1).with_aggregate("customer", "a7").with_header("email", EMAIL);
    dispatched(subject, &[event.with_header("tenant", "acme")]).await;
    for (request, stored) in [
        (Erase::new("customer", "A7"), "customer/a7"),
        (Erase::new("Customer", "a7 "), "customer/a7"),
        (Erase::new("customer", "a7").with_header("tenant", "Acme"), "tenant=acme"),
        (Erase::by_header("email", &EMAIL.to_lowercase()), "Neil@x.example"),
        (Erase::by_header("Email", EMAIL), "email="),
        (Erase::by_header("tenant", "'acme'"), "tenant=acme"),
    ] {
        let error = subject.store().erase(&request).await.unwrap_err().to_string();
        assert!(error.contains("nothing was erased") && error.contains(stored), "{error}");
    }
    for request in [
        Erase::new("order", "a7"),
        Erase::new("customer", "a7").with_header("tenant", "zeta"),
        Erase::by_header("tenant", "ac-me"),
        Erase::by_header("ant", "acme"),
    ] {
        assert_eq!(erase(subject, &request).await, (0, vec![]), "{request:?}");
    }
    assert_eq!(erase(subject, &Erase::by_header("email", EMAIL)).await, (1, vec![]));
}
