use chrono::{DateTime, Utc};
use outbox_core::{
    Envelope, EventName, MessageId, OutboxStore, RowId,
    spi::{AttemptOutcome, ClaimRequest, Mark, Transition},
    testing::MemoryStore,
};
use outbox_tests::conformance::{BESIDE, request};
use proptest::{
    collection::vec,
    prelude::{Just, Strategy, any, prop_oneof},
    test_runner::{Config, TestRunner},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

const EVENTS: [EventName; 2] = [EventName::new("arrivals.a", 1), EventName::new("arrivals.b", 1)];

#[derive(Clone, Debug)]
enum Step {
    /// Rows are stored, each of an event and perhaps with a key.
    Arrive(Vec<(usize, Option<u8>)>),
    /// Rows are claimed and handled. With a delay, the first one fails and is retried later.
    Claim { ordered: bool, limit: u32, retry: Option<u64> },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let key = prop_oneof![1 => Just(None), 4 => (0..12_u8).prop_map(Some)];
    let claim = (any::<bool>(), 1..6_u32, prop_oneof![3 => Just(None), 1 => (1..50_u64).prop_map(Some)]);
    let step = prop_oneof![
        vec((0..EVENTS.len(), key), 1..5).prop_map(Step::Arrive),
        claim.prop_map(|(ordered, limit, retry)| Step::Claim { ordered, limit, retry }),
    ];
    vec(step, 1..80)
}

/// The rows that can be claimed, and since when.
#[derive(Default)]
struct Claimable(BTreeMap<RowId, (bool, DateTime<Utc>)>);

impl Claimable {
    fn update(&mut self, store: &MemoryStore, now: DateTime<Utc>) {
        let mut keys = BTreeSet::new();
        let rows = store.rows().into_iter().filter(|row| row.finished_at.is_none());
        let first = rows.filter(|row| row.envelope.ordering_key.clone().is_none_or(|key| keys.insert(key)));
        let due = first.filter(|row| row.available_at <= now);
        let since = |id| self.0.get(&id).map_or(now, |(_, since)| *since);
        self.0 = due.map(|row| (row.id, (row.envelope.ordering_key.is_some(), since(row.id)))).collect();
    }

    /// Returns since when the oldest row with or without a key can be claimed.
    fn oldest(&self, ordered: bool) -> Option<DateTime<Utc>> {
        self.0.values().filter(|(of_key, _)| *of_key == ordered).map(|(_, since)| *since).min()
    }
}

async fn run(steps: Vec<Step>) {
    // Slightly behind the store's clock, so that no row is due here before the store finds it.
    let start = Utc::now();
    let store = MemoryStore::default();
    let (mut claimable, mut created) = (Claimable::default(), BTreeMap::new());
    for (millis, step) in (1..).zip(steps) {
        tokio::time::advance(Duration::from_millis(1)).await;
        let now = start + Duration::from_millis(millis);
        match step {
            Step::Arrive(rows) => {
                let envelope = |(event, key): (usize, Option<u8>)| {
                    let name = EVENTS[event].name.clone().into_owned();
                    let envelope = Envelope::stored(MessageId::new(), name, 1, "{}".into());
                    key.map_or(envelope.clone(), |key| envelope.with_ordering_key(&key.to_string()))
                };
                let rows: Vec<_> = rows.into_iter().map(envelope).collect();
                created.extend(store.append_envelopes(&rows).unwrap().into_iter().map(|id| (id, now)));
            }
            Step::Claim { ordered, limit, retry } => {
                let request = ClaimRequest { routes: &EVENTS, ..request(limit) };
                let claimed = if ordered {
                    store.claim_ordered(&request, BESIDE).await.unwrap().rows
                } else {
                    store.claim(&request).await.unwrap().rows
                };
                if let Some(oldest) = claimable.oldest(ordered) {
                    let first = claimed.iter().map(|row| created[&row.id]).min();
                    assert!(first.is_some_and(|first| first <= oldest), "{oldest} waits, {claimed:?}");
                }
                let transition = |n: usize| match retry {
                    Some(delay) if n == 0 => Transition::Retry {
                        delay: Duration::from_millis(delay),
                        outcome: AttemptOutcome::default(),
                    },
                    // Rows behind a row that failed are released.
                    Some(_) => Transition::Release,
                    None => Transition::Dispatched,
                };
                let mark = |(n, row): (usize, &outbox_core::observe::ClaimedRow)| Mark {
                    id: row.id,
                    token: request.token,
                    transition: transition(n),
                    is_replay: false,
                };
                let marks: Vec<_> = claimed.iter().enumerate().map(mark).collect();
                store.mark(&marks).await.unwrap();
            }
        }
        claimable.update(&store, now);
    }
}

/// Uses the store in memory; `store/model.rs` checks that it decides like the databases.
#[test]
fn the_oldest_row_is_never_overtaken_by_later_arrivals() {
    let mut runner = TestRunner::new(Config { cases: 500, failure_persistence: None, ..Config::default() });
    let result = runner.run(&steps(), |steps| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.unwrap().block_on(run(steps));
        Ok(())
    });
    if let Err(error) = result {
        panic!("{error}");
    }
}
