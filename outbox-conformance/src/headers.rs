//! Lists, pauses and catch-ups select rows by a header.
#![allow(missing_docs)] // The names describe the tests.

use super::{
    at,
    deliveries::{MAIL, SMS, claim_queue, handed_over, of_key, orders},
    mark, repeating,
};
use crate::{events::placed, subject::Subject};
use chrono::DateTime;
use outbox_core::{
    OutboxOperator, OutboxStore, RowId,
    operate::{HeaderFilter, ListFilter, ListRequest, Pause},
    spi::Transition,
};

/// Returns headers that a loose comparison would confuse with each other, or that look like SQL or JSON syntax.
fn similar() -> Vec<HeaderFilter> {
    let long = "é".repeat(150);
    let values = [
        "acme",
        "Acme",
        "acme ",
        "acmé",
        "ac",
        "%",
        "1",
        "01",
        "a\"b\\c\n\u{1f}/😀",
        "' OR 1=1 --",
        "\\u0000",
        "b=c",
        &long,
    ];
    let names =
        [("Tenant", "acme"), ("tenant=b", "c"), ("$.\"a\".*", "acme"), ("other", "\"tenant\":\"acme\"")];
    let all = values.into_iter().map(|value| ("tenant", value)).chain(names);
    all.map(|(name, value)| HeaderFilter::new(name, value)).collect()
}

async fn listed(subject: &impl Subject, header: HeaderFilter) -> Vec<RowId> {
    let mut filter = ListFilter::default();
    filter.header = Some(header);
    let page = subject.store().list(&ListRequest::new(&filter)).await.unwrap();
    page.rows.iter().map(|row| row.id).collect()
}

pub async fn a_header_selects_only_the_rows_with_exactly_its_name_and_value(subject: &impl Subject) {
    let event =
        |header: &HeaderFilter| placed(1).with_header("a", "\0").with_header(header.name(), header.value());
    let events: Vec<_> = similar().iter().map(event).chain([placed(2)]).collect();
    for (header, id) in similar().into_iter().zip(subject.append(&events).await) {
        assert_eq!(listed(subject, header.clone()).await, [id], "{header:?}");
    }
    assert_eq!(listed(subject, HeaderFilter::new("a", "\0")).await, []);
}

pub async fn each_header_has_its_own_pause(subject: &impl Subject) {
    let store = subject.store();
    let mut pauses: Vec<_> = similar().into_iter().map(Pause::Header).collect();
    for pause in pauses.iter().chain(&pauses) {
        store.pause(pause, "ann", None).await.unwrap();
    }
    let mut stored: Vec<_> =
        store.control().await.unwrap().pauses.into_iter().map(|entry| entry.pause).collect();
    stored.sort();
    pauses.sort();
    assert_eq!(stored, pauses);
    for pause in &pauses {
        assert!(store.resume(pause).await.unwrap(), "{pause}");
    }
    assert_eq!(store.control().await.unwrap().pauses, []);
}

async fn catch_up_acme(subject: &impl Subject, handler: &str) -> u64 {
    let header = HeaderFilter::new("tenant", "acme");
    let mut request = repeating(handler, DateTime::UNIX_EPOCH);
    request.header = Some(&header);
    subject.store().catch_up(&request, "ann", None).await.unwrap().events
}

pub async fn a_catch_up_of_a_header_ends_on_the_newest_event_and_repeats_no_other(subject: &impl Subject) {
    let of = |order, tenant| placed(order).with_ordering_key(tenant).with_header("tenant", tenant);
    handed_over(subject, &[of(1, "acme"), of(2, "acme"), of(3, "globex")]).await;
    // The handler has processed events 1 and 3, and 2 is still pending.
    let (token, rows) = claim_queue(subject, MAIL, 1).await;
    let (waiting, done): (Vec<_>, Vec<_>) =
        rows.into_iter().partition(|row| orders(std::slice::from_ref(row)) == [2]);
    mark(subject, token, &done, &Transition::Deleted, at(1)).await;
    mark(subject, token, &waiting, &Transition::Release, at(1)).await;
    assert_eq!(catch_up_acme(subject, MAIL).await, 2);
    assert_eq!(orders(&claim_queue(subject, MAIL, 2).await.1), [1, 2]);
    assert_eq!(
        listed(subject, HeaderFilter::new("tenant", "globex")).await.len(),
        2,
        "its event, and a delivery to {SMS}"
    );
}

pub async fn a_catch_up_of_a_header_moves_no_delivery_behind_a_later_one_without_it(subject: &impl Subject) {
    handed_over(subject, &[of_key(1).with_header("tenant", "acme"), of_key(2)]).await;
    assert_eq!(catch_up_acme(subject, MAIL).await, 0);
    assert_eq!(orders(&claim_queue(subject, MAIL, 1).await.1), [1, 2]);
}
