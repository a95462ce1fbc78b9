//! Claims of ordered rows, and the causes that block a key.
#![allow(missing_docs)] // The names describe the tests.

use super::{BESIDE, When, at, ids, mark, request};
use crate::{events::placed, subject::Subject};
use outbox_core::{
    Envelope, ErrorClass, MessageId, OutboxOperator, OutboxStore, RowId, Status,
    observe::ClaimedRow,
    operate::{BlockCause, BlockedKey, ListFilter, ListRequest, Progress, StateFilter},
    spi::{
        Announcement, AttemptOutcome, ClaimRequest, Claimed, FailedAttempt, LeaseToken, Recovery, Transition,
    },
};
use std::{collections::BTreeSet, time::Duration};

/// Stores one event for each ordering key in `keys`, in the given order.
async fn store(subject: &impl Subject, keys: &[&str]) -> Vec<Envelope> {
    let envelopes: Vec<_> = keys.iter().map(|key| placed(1).with_ordering_key(key)).collect();
    subject.append(&envelopes).await;
    envelopes
}

async fn claim_with(
    subject: &impl Subject,
    limit: u32,
    recovery: Recovery,
    second: i64,
) -> (LeaseToken, Claimed) {
    let request = request(limit);
    (request.token, subject.store().claim_ordered(&request, recovery).at(second).await.unwrap())
}

async fn claim(subject: &impl Subject, limit: u32, second: i64) -> (LeaseToken, Vec<ClaimedRow>) {
    let (token, claimed) = claim_with(subject, limit, BESIDE, second).await;
    (token, claimed.rows)
}

/// Returns a row's ordering key, without the prefix `=` with which explicitly set keys are stored.
fn key(row: &ClaimedRow) -> &str {
    row.envelope.ordering_key.as_deref().and_then(|key| key.strip_prefix('=')).unwrap()
}

fn keys(rows: &[ClaimedRow]) -> Vec<&str> {
    rows.iter().map(key).collect()
}

fn later(seconds: u64) -> Transition {
    Transition::Retry { delay: Duration::from_secs(seconds), outcome: AttemptOutcome::default() }
}

fn dead() -> Transition {
    let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
    Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]))
}

async fn id(subject: &impl Subject, envelope: &Envelope) -> RowId {
    subject.row(envelope).await.id
}

pub async fn a_key_is_claimed_from_its_first_row_without_a_gap(subject: &impl Subject) {
    let rows = store(subject, &["a", "b", "a", "a", "b"]).await;
    let (_, claimed) = claim(subject, 10, 0).await;
    assert_eq!(keys(&claimed), ["a", "b", "a", "a", "b"]);
    assert_eq!(claimed[0].id, id(subject, &rows[0]).await);
    assert!(claimed.windows(2).all(|pair| pair[0].id < pair[1].id));
    assert!(claimed.iter().all(|row| (row.attempts, row.claims) == (1, 1)));
    let row = subject.row(&rows[4]).await;
    assert_eq!((row.status, row.attempts, row.claims), (Status::Claimed, 1, 1));
}

pub async fn a_claim_is_spread_over_the_keys_and_never_more_than_asked_for(subject: &impl Subject) {
    store(subject, &["a", "b", "c", "b"]).await;
    store(subject, &["a"; 20]).await;
    let (_, claimed) = claim(subject, 6, 0).await;
    let count = |key: &str| keys(&claimed).into_iter().filter(|found| *found == key).count();
    assert_eq!((count("a"), count("b"), count("c")), (2, 2, 1));
}

pub async fn the_oldest_keys_are_claimed_first(subject: &impl Subject) {
    store(subject, &["e", "d"]).await;
    // The database's clock may be too coarse to tell consecutive rows apart.
    tokio::time::sleep(Duration::from_millis(2)).await;
    store(subject, &["c", "b", "a", "e"]).await;
    assert_eq!(keys(&claim(subject, 2, 0).await.1), ["e", "d"]);
    store(subject, &["a1"]).await;
    assert_eq!(keys(&claim(subject, 2, 0).await.1), ["c", "b"]);
    assert_eq!(keys(&claim(subject, 9, 0).await.1), ["a", "a1"]);
}

pub async fn rows_behind_blocked_keys_cost_one_look(subject: &impl Subject) {
    store(subject, &["a"; 40]).await;
    let (token, first) = claim(subject, 1, 0).await;
    mark(subject, token, &first, &later(1000), at(0)).await;
    store(subject, &["b"; 3]).await;
    assert_eq!(keys(&claim(subject, 2, 1).await.1), ["b", "b"], "found behind 39 rows that can't run");
    let (_, found) = claim_with(subject, 2, BESIDE, 2).await;
    assert_eq!((found.rows, found.oldest.is_some()), (vec![], true), "the third row of b is next in its key");
    assert_eq!(
        keys(&claim(subject, 9, 1000).await.1),
        ["a", "a", "a", "a", "a", "b"],
        "the key goes on when its first row is due"
    );
}

pub async fn a_key_with_many_rows_hides_no_other(subject: &impl Subject) {
    let busy = vec!["busy"; 2_100];
    store(subject, &busy).await;
    store(subject, &["other", "other"]).await;
    assert_eq!(keys(&claim(subject, 1, 0).await.1), ["busy"]);
    assert_eq!(keys(&claim(subject, 9, 0).await.1), ["other", "other"]);
    assert_eq!(keys(&claim(subject, 9, 0).await.1), [""; 0]);
}

/// Checks that a claim doesn't flag rows as blocked when an earlier row with their ordering key has only just been
/// claimed. Writing those flags would cost more than the claims themselves.
pub async fn rows_behind_a_new_claim_keep_their_turns(subject: &impl Subject) {
    store(subject, &["a", "a", "b", "b", "a"]).await;
    assert_eq!(keys(&claim(subject, 2, 0).await.1), ["a", "b"]);
    assert_eq!(keys(&claim(subject, 9, 0).await.1), [""; 0]);
    let mut filter = ListFilter::default();
    filter.state = StateFilter::Blocked;
    let request = ListRequest { as_of: at(0), ..ListRequest::new(&filter) };
    assert_eq!(subject.store().list(&request).await.unwrap().rows, []);
}

pub async fn a_row_in_flight_holds_up_its_key_and_no_other(subject: &impl Subject) {
    store(subject, &["a", "a", "b", "b"]).await;
    let (token, first) = claim(subject, 2, 0).await;
    assert_eq!(keys(&first), ["a", "b"]);
    assert_eq!(claim(subject, 10, 1).await.1, []);
    mark(subject, token, &first[..1], &Transition::Dispatched, at(1)).await;
    assert_eq!(keys(&claim(subject, 10, 1).await.1), ["a"]);
}

pub async fn a_row_in_backoff_holds_up_its_key_and_no_other(subject: &impl Subject) {
    let rows = store(subject, &["a", "a", "b"]).await;
    let (token, first) = claim(subject, 3, 0).await;
    mark(subject, token, &first[..1], &later(100), at(0)).await;
    mark(subject, token, &first[1..], &Transition::Release, at(0)).await;
    assert_eq!(keys(&claim(subject, 10, 99).await.1), ["b"]);
    let (_, again) = claim(subject, 10, 100).await;
    assert_eq!(ids(&again), [id(subject, &rows[0]).await, id(subject, &rows[1]).await]);
    assert_eq!((again[0].attempts, again[1].attempts), (2, 1));
}

pub async fn a_row_that_no_relay_reads_blocks_its_key_and_no_other(subject: &impl Subject) {
    let unknown = Envelope::stored(MessageId::new(), "newer.event".into(), 1, "{}".into());
    let rows = store(subject, &["a"]).await;
    subject.append(&[unknown.clone().with_ordering_key("a")]).await;
    store(subject, &["a", "b"]).await;
    let (token, claimed) = claim(subject, 10, 0).await;
    assert_eq!(keys(&claimed), ["a", "b"]);
    assert_eq!(claimed[0].id, id(subject, &rows[0]).await);
    mark(subject, token, &claimed, &Transition::Dispatched, at(0)).await;
    assert_eq!(claim(subject, 10, 0).await.1, []);
    assert_eq!(subject.row(&unknown).await.attempts, 0);
    subject.store().skip(id(subject, &unknown).await, "ann", None).at(1).await.unwrap();
    assert_eq!(keys(&claim(subject, 10, 1).await.1), ["a"]);
}

pub async fn a_dead_letter_holds_up_its_key_until_it_is_skipped(subject: &impl Subject) {
    let rows = store(subject, &["a", "a", "b"]).await;
    let (token, first) = claim(subject, 2, 0).await;
    mark(subject, token, &first[..1], &dead(), at(0)).await;
    mark(subject, token, &first[1..], &Transition::Release, at(0)).await;
    assert_eq!(keys(&claim(subject, 10, 9).await.1), ["b"]);
    subject.store().skip(first[0].id, "ann", None).at(9).await.unwrap();
    assert_eq!(ids(&claim(subject, 10, 9).await.1), [id(subject, &rows[1]).await]);
}

pub async fn a_replay_goes_before_the_rows_that_its_dead_letter_holds_up(subject: &impl Subject) {
    let rows = store(subject, &["a", "a", "a"]).await;
    let (token, first) = claim(subject, 1, 0).await;
    mark(subject, token, &first, &dead(), at(0)).await;
    let new = subject.store().replay(first[0].id, "ann", None).await.unwrap();
    let (token, claimed) = claim(subject, 10, 1).await;
    assert_eq!(ids(&claimed), [new]);
    assert_eq!(claim(subject, 10, 1).await.1, [], "the others wait for it");
    mark(subject, token, &claimed, &later(10), at(1)).await;
    assert_eq!(claim(subject, 10, 5).await.1, [], "they wait while it is in backoff");
    let (token, claimed) = claim(subject, 10, 11).await;
    assert_eq!(ids(&claimed), [new]);
    mark(subject, token, &claimed, &Transition::Dispatched, at(11)).await;
    let (_, followers) = claim(subject, 10, 11).await;
    assert_eq!(ids(&followers), [id(subject, &rows[1]).await, id(subject, &rows[2]).await]);
}

pub async fn a_dead_letter_of_an_event_that_proceeds_holds_up_nothing(subject: &impl Subject) {
    store(subject, &["a", "a"]).await;
    let (token, first) = claim(subject, 1, 0).await;
    mark(subject, token, &first, &dead(), at(0)).await;
    assert_eq!(claim(subject, 10, 1).await.1, []);
    // A newer relay can announce that the event proceeds. It finds the key within ten minutes.
    let claim = ClaimRequest { proceed: &["orders.order-placed"], ..request(10) };
    let found = subject.store().claim_ordered(&claim, BESIDE).at(601).await.unwrap();
    assert_eq!(keys(&found.rows), ["a"]);
}

pub async fn keys_of_a_crashed_relay_are_claimed_again_in_their_order(subject: &impl Subject) {
    let rows = store(subject, &["a", "a", "b", "a"]).await;
    assert_eq!(claim(subject, 9, 0).await.1.len(), 4);
    assert_eq!(claim(subject, 9, 59).await.1, []);
    let (token, again) = claim(subject, 9, 61).await;
    let of_a = [id(subject, &rows[0]).await, id(subject, &rows[2]).await];
    assert_eq!(ids(&again), of_a, "the first row of each key was running, so it runs again on its own");
    assert!(again.iter().all(|row| (row.attempts, row.claims, row.crashes) == (2, 2, 1)));
    let history = subject.history().await;
    assert!(history.iter().all(|entry| entry.failed.class == ErrorClass::LeaseExpired));
    assert_eq!(history.len(), 2, "the others had not started");
    mark(subject, token, &again, &Transition::Dispatched, at(62)).await;
    let (_, others) = claim(subject, 9, 62).await;
    assert_eq!(ids(&others), [id(subject, &rows[1]).await, id(subject, &rows[3]).await]);
    assert!(others.iter().all(|row| (row.attempts, row.claims, row.crashes) == (1, 2, 0)));
}

pub async fn a_row_that_kills_its_relay_runs_alone_and_then_blocks_its_key(subject: &impl Subject) {
    let rows = store(subject, &["a", "a"]).await;
    for (crashes, second) in [(0, 0), (1, 100), (2, 200)] {
        assert_eq!(claim(subject, 9, second).await.1[0].crashes, crashes);
    }
    let (_, found) = claim_with(subject, 9, BESIDE, 300).await;
    assert_eq!((found.rows, found.needs_idle_relay), (vec![], true));
    let (_, alone) = claim_with(subject, 9, Recovery::Alone, 300).await;
    assert_eq!(ids(&alone.rows), [id(subject, &rows[0]).await]);
    let (token, found) = claim_with(subject, 9, BESIDE, 400).await;
    assert_eq!((ids(&found.rows), found.rows[0].crashes), (ids(&alone.rows), 4));
    mark(subject, token, &found.rows, &super::deliveries::dead(), at(400)).await;
    assert_eq!(claim(subject, 9, 401).await.1, []);
    subject.store().skip(alone.rows[0].id, "ann", None).at(402).await.unwrap();
    assert_eq!(ids(&claim(subject, 9, 402).await.1), [id(subject, &rows[1]).await]);
}

pub async fn a_row_in_the_middle_that_is_in_flight_ends_the_run(subject: &impl Subject) {
    store(subject, &["a", "a", "a", "a"]).await;
    let (token, rows) = claim(subject, 2, 0).await;
    // The first row is released while the second one is still claimed.
    mark(subject, token, &rows[..1], &Transition::Release, at(0)).await;
    assert_eq!(ids(&claim(subject, 4, 0).await.1), [rows[0].id]);
}

pub async fn rows_behind_a_lost_row_that_is_tried_again_wait_for_it(subject: &impl Subject) {
    // The mark arrives after the lease has expired. The first row waits, and the others are still claimed.
    store(subject, &["a", "a", "a"]).await;
    let (token, rows) = claim(subject, 3, 0).await;
    mark(subject, token, &rows[..1], &later(100), at(61)).await;
    assert_eq!(claim(subject, 9, 62).await.1, []);
    assert_eq!(ids(&claim(subject, 9, 161).await.1), ids(&rows));
}

pub async fn ordered_claims_at_the_same_instant_share_no_row_and_leave_no_gap(subject: &impl Subject) {
    let names: Vec<_> = (0..10).map(|n| format!("key-{n}")).collect();
    let keys: Vec<_> = (0..200).map(|n| names[n % 10].as_str()).collect();
    store(subject, &keys).await;
    let mut claims = tokio::task::JoinSet::new();
    for _ in 0..6 {
        let store = subject.store().clone();
        claims.spawn(async move {
            let mut claimed = Vec::new();
            for _ in 0..10 {
                claimed.extend(store.claim_ordered(&request(7), BESIDE).at(0).await.unwrap().rows);
            }
            claimed
        });
    }
    let claimed = claims.join_all().await.concat();
    let distinct: BTreeSet<_> = claimed.iter().map(|row| row.id).collect();
    assert_eq!(distinct.len(), claimed.len());
    // Each key was claimed only once, because its rows were in flight afterwards.
    let mut rows: Vec<_> = claimed.iter().collect();
    rows.sort_by_key(|row| row.id);
    for name in &names {
        let of_key = rows.iter().filter(|row| key(row) == name);
        let ids: Vec<_> = of_key.map(|row| row.id).collect();
        let first: Vec<_> =
            subject.ids_of_key(&format!("={name}")).await.into_iter().take(ids.len()).collect();
        assert_eq!(ids, first, "{name}");
        assert!(!ids.is_empty(), "{name}");
    }
}

pub async fn keys_that_wait_are_listed_with_their_cause(subject: &impl Subject) {
    let unknown = Envelope::stored(MessageId::new(), "newer.event".into(), 1, "{}".into());
    let rows = store(subject, &["dead", "dead", "dead", "later", "later", "fine"]).await;
    let (token, claimed) = claim(subject, 3, 0).await;
    assert_eq!(keys(&claimed), ["dead", "later", "fine"]);
    mark(subject, token, &claimed[..1], &dead(), at(7)).await;
    mark(subject, token, &claimed[1..2], &later(100), at(7)).await;
    subject.append(&[unknown.clone().with_ordering_key("unknown")]).await;
    let blocked = async |second| {
        let blocked = subject.store().blocked_keys(9).at(second).await.unwrap();
        blocked.into_iter().map(|key| (key.key, key.head, key.cause, key.followers)).collect::<Vec<_>>()
    };
    let dead = ("=dead".to_owned(), id(subject, &rows[0]).await, BlockCause::Dead, 2);
    let until = at(107).unwrap();
    let backoff = ("=later".to_owned(), id(subject, &rows[3]).await, BlockCause::Backoff { until }, 1);
    let unroutable = ("=unknown".to_owned(), id(subject, &unknown).await, BlockCause::Unroutable, 0);
    assert_eq!(blocked(8).await, [dead.clone(), backoff.clone()], "no relay has announced what it reads");
    let handlers = [(outbox_core::EventName::new("orders.order-placed", 1), BTreeSet::new())].into();
    let lasts = Duration::from_hours(1);
    let announcement = Announcement {
        schedules: &[],
        program: "tests",
        relay: "one",
        handlers: &handlers,
        publications: &[],
        proceed: &[],
        lasts,
        is_new: true,
    };
    subject.store().announce(&announcement).at(0).await.unwrap();
    assert_eq!(blocked(8).await, [dead.clone(), backoff, unroutable.clone()]);
    assert_eq!(blocked(107).await, [dead, unroutable.clone()]);
    let since = subject.store().blocked_keys(1).at(8).await.unwrap()[0].since;
    assert_eq!(Some(since), at(7), "a dead letter blocks its key since it died");
    subject.store().skip(claimed[0].id, "ann", None).at(9).await.unwrap();
    assert_eq!(blocked(107).await, [unroutable]);
}

pub async fn a_key_names_the_newest_copy_of_its_dead_letter(subject: &impl Subject) {
    store(subject, &["k", "k"]).await;
    let (token, claimed) = claim(subject, 1, 0).await;
    mark(subject, token, &claimed, &dead(), at(1)).await;
    let first = claimed[0].id;
    let blocked = async || {
        let keys = subject.store().blocked_keys(9).at(9).await.unwrap();
        keys.into_iter().map(|key| (key.head, key.newest, key.cause, key.followers)).collect::<Vec<_>>()
    };
    assert_eq!(blocked().await, [(first, first, BlockCause::Dead, 1)]);
    let replay = subject.store().replay(first, "ann", None).await.unwrap();
    assert_eq!(blocked().await, [(first, replay, BlockCause::Replaying, 1)]);
    let (token, claimed) = claim(subject, 9, 2).await;
    assert_eq!(claimed.iter().map(|row| row.id).collect::<Vec<_>>(), [replay]);
    assert_eq!(blocked().await, [(first, replay, BlockCause::Replaying, 1)]);
    mark(subject, token, &claimed, &dead(), at(3)).await;
    assert_eq!(blocked().await, [(first, replay, BlockCause::Dead, 1)]);
    subject.store().skip(replay, "ann", None).at(4).await.unwrap();
    assert_eq!(blocked().await, []);
}

pub async fn rows_behind_a_key_are_counted_up_to_a_limit(subject: &impl Subject) {
    let most = usize::try_from(BlockedKey::MAX_FOLLOWERS).unwrap();
    store(subject, &["dead"]).await;
    let (token, claimed) = claim(subject, 1, 0).await;
    mark(subject, token, &claimed, &dead(), at(0)).await;
    let counted = async |more: usize| {
        store(subject, &vec!["dead"; more]).await;
        let blocked = subject.store().blocked_keys(9).at(1).await.unwrap();
        let all = subject.store().signals().at(1).await.unwrap().blocked;
        assert_eq!((blocked[0].followers, blocked[0].is_counted()), (all.followers, all.is_complete));
        (all.followers, all.is_complete)
    };
    assert_eq!(counted(most - 1).await, (BlockedKey::MAX_FOLLOWERS - 1, true));
    assert_eq!(counted(2).await, (BlockedKey::MAX_FOLLOWERS, false));
}
