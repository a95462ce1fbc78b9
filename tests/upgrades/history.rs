//! What the events and deliveries of `tests/upgrades/programs/history.rs` mean, on either store and for every release that wrote them.
//!
//! `tests/mongodb` uses this module too.

use outbox_core::{
    OutboxOperator, RowId,
    operate::{HandlerHistory, HandlerOutcome, ListFilter, ListRequest, ListedRow, Pause, StateFilter},
};

/// The releases, oldest first.
pub(super) fn releases() -> std::str::Lines<'static> {
    include_str!("releases/list").lines()
}

pub(super) fn releases_from(first: &'static str) -> impl Iterator<Item = &'static str> {
    assert!(releases().any(|release| release == first), "{first} is no release");
    releases().skip_while(move |release| *release != first)
}

/// Whether `scripts/release.sh add` wants the tests to write the data of this release before they open it.
pub(super) fn is_being_added(release: &str) -> bool {
    std::env::var("OUTBOX_RELEASE_DATA").is_ok_and(|new| new == release)
}

/// The unfinished events after the calls of [`OWED`], and after those of [`OWED_AFTER_REPAIRS`].
pub(super) const LIVE_EVENTS: [u8; 2] = [7, 1];

/// The calls that need no operator, in the order of each key. The inbox keeps the keys `inbox…` from mailing again.
pub(super) const OWED: &[&str] = &[
    "mail claimed/1, book claimed/2, mail claimed/2",
    "mail half/1, book half/2, mail half/2",
    "mail replaying/1, book replaying/2, mail replaying/2",
    "book skipped/2, mail skipped/2",
    "book waiting/1, mail waiting/1, book waiting/2, mail waiting/2",
];

pub(super) const OWED_AFTER_REPAIRS: &[&str] = &[
    "mail backoff/1, book backoff/2, mail backoff/2",
    "note crashed/1",
    "mail dead/1, book dead/2, mail dead/2",
    "book dead-again/2, mail dead-again/2",
    "note paused/1",
];

/// The calls for the deliveries that need no operator. `dead/2` then still waits for its mail, and `uncertain/2` for its mail and
/// its payment.
pub(super) const OWED_DELIVERIES: [(&str, &[&str]); 3] =
    [("book", &["waiting/1"]), ("mail", &["failing/1", "replaying/1", "waiting/1"]), ("pay", &["waiting/1"])];

/// The calls after an operator has skipped the uncertain payment, replayed the rejected mails, and caught `shop.pay` up. The recorded
/// effects keep that catch-up from paying again.
pub(super) const OWED_DELIVERIES_AFTER_REPAIRS: [(&str, &[&str]); 3] =
    [("book", &[]), ("mail", &["dead/1", "dead/2", "uncertain/1", "uncertain/2"]), ("pay", &["uncertain/2"])];

/// Joins calls of the form `HANDLER KEY/NUMBER` into one line for each key.
pub(super) fn by_key(mut calls: Vec<String>) -> Vec<String> {
    let key = |call: &String| call.split([' ', '/']).nth(1).unwrap().to_owned();
    calls.sort_by_key(key);
    calls.chunk_by(|one, next| key(one) == key(next)).map(|calls| calls.join(", ")).collect()
}

fn label(row: &ListedRow) -> String {
    let payload: serde_json::Value = serde_json::from_str(&row.contents.as_ref().unwrap().payload).unwrap();
    payload["label"].as_str().unwrap().to_owned()
}

async fn list(store: &impl OutboxOperator, state: StateFilter) -> Vec<ListedRow> {
    let mut filter = ListFilter::default();
    filter.state = state;
    let request =
        ListRequest { contents: true, limit: 1_000, newest_first: false, ..ListRequest::new(&filter) };
    store.list(&request).await.unwrap().rows
}

/// The row of an event, and those of its replays.
pub(super) async fn chain(store: &impl OutboxOperator, wanted: &str) -> Vec<ListedRow> {
    list(store, StateFilter::default()).await.into_iter().filter(|row| label(row) == wanted).collect()
}

/// Checks what operators see of the events before a relay has run.
pub(super) async fn assert_events(store: &impl OutboxOperator) {
    let described = async |state| {
        let describe = |row: &ListedRow| {
            format!("{} {} {}", label(row), row.replay, row.operated_by.as_deref().unwrap_or("-"))
        };
        list(store, state).await.iter().map(describe).collect::<Vec<_>>()
    };
    assert_eq!(
        described(StateFilter::Skipped).await,
        ["skipped/1 0 bob", "skipped-replay/1 2 bob", "skipped-early/1 0 bob"]
    );
    assert_eq!(described(StateFilter::Replayable).await, ["dead/1 0 -", "dead-again/1 1 ann"]);
    assert_eq!(chain(store, "skipped/1").await[0].operator_reason.as_deref(), Some("cancelled"));

    for (label, replays) in
        [("replayed/1", &[0, 1, 2][..]), ("replaying/1", &[0, 1, 2]), ("purged/1", &[1, 2])]
    {
        let rows = chain(store, label).await;
        assert_eq!(rows.iter().map(|row| row.replay).collect::<Vec<_>>(), replays, "{label}");
        let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
        assert_eq!(store.show(ids[0], false).await.unwrap().replay_chain, ids, "{label}");
    }
    let replayed = chain(store, "replayed/1").await;
    assert_eq!(
        replayed.iter().map(|row| (row.claims, row.causation_id)).collect::<Vec<_>>(),
        [(1, None), (2, None), (3, None)]
    );
    assert_eq!(chain(store, "caused/1").await[0].causation_id, Some(replayed[0].message_id));

    let half = store.show(chain(store, "half/1").await[0].id, false).await.unwrap().attempts;
    assert_eq!(
        half.iter().map(|line| (line.attempt, line.times, &*line.error)).collect::<Vec<_>>(),
        [(3, 3, "no answer")]
    );
    assert!(half[0].first_failed_at < half[0].failed_at);

    let pauses = store.control().await.unwrap().pauses;
    assert_eq!(
        pauses.iter().map(|pause| (&*pause.by, pause.reason.as_deref())).collect::<Vec<_>>(),
        [("cem", Some("audit"))]
    );
}

/// Frees the events of [`OWED_AFTER_REPAIRS`].
pub(super) async fn repair_events(store: &impl OutboxOperator) {
    store.retry_now(chain(store, "backoff/1").await[0].id).await.unwrap();
    store.replay(chain(store, "dead/1").await[0].id, "ann", None).await.unwrap();
    store.skip(chain(store, "dead-again/1").await[1].id, "bob", None).await.unwrap();
    assert!(store.resume(&Pause::Event("shop.note".to_owned())).await.unwrap());
}

/// Checks that operators see the failure and the success of each delivery that was kept after a late success.
pub(super) async fn assert_late_successes(store: &impl OutboxOperator, release: &str, kept: Vec<RowId>) {
    let keeps_them = releases_from("78e8cca").any(|later| later == release);
    assert_eq!(kept.len(), if keeps_them { 2 } else { 0 }, "{release}");
    for delivery in kept {
        let shown = store.show(delivery, false).await.unwrap();
        let handlers = HandlerHistory::read(store, &shown).await.unwrap();
        let mail = handlers.iter().find(|history| history.handler == "shop.mail").unwrap();
        assert_eq!((mail.outcome, mail.failures.len()), (HandlerOutcome::Succeeded, 1), "{mail:?}");
    }
}
