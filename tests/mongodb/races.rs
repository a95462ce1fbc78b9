//! One process stops before a request, and another one works meanwhile.

use crate::harness::{Mongo, shared_url};
use outbox_conformance::{
    BESIDE, When, events::placed, ids, mark, repeating, request, run_program, subject::Subject,
};
use outbox_core::{
    observe::ClaimedRow,
    spi::{AttemptOutcome, ClaimRequest, Transition},
};
use outbox_mongodb::{
    MongoStore, OutboxOperator, OutboxStore, RowId, Status,
    mongodb::{
        Client,
        bson::doc,
        event::{
            EventHandler,
            command::{CommandEvent, CommandStartedEvent},
        },
        options::ClientOptions,
    },
};
use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering::SeqCst},
        mpsc,
    },
    time::Duration,
};
use tokio::{
    sync::Notify,
    task::{JoinHandle, block_in_place},
};

/// Work that has stopped.
struct Stopped<T> {
    go_on: mpsc::Sender<()>,
    reached: Arc<Notify>,
    task: JoinHandle<T>,
}

impl<T: Send + 'static> Stopped<T> {
    /// Runs work with a client of its own, until that is about to send a command with this name for the `nth` time.
    async fn before<F>(
        mongo: &Mongo,
        (nth, name): (u32, &'static str),
        work: impl FnOnce(MongoStore) -> F,
    ) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let sent = AtomicU32::new(0);
        let stops = move |command: &CommandStartedEvent| {
            command.command_name == name && sent.fetch_add(1, SeqCst) + 1 == nth
        };
        Self::before_each(mongo, stops, work).await
    }

    /// Runs work that stops before each chosen command, until its first stop.
    async fn before_each<F>(
        mongo: &Mongo,
        stops: impl Fn(&CommandStartedEvent) -> bool + Send + Sync + 'static,
        work: impl FnOnce(MongoStore) -> F,
    ) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (reached, (go_on, wait)) = (Arc::new(Notify::new()), mpsc::channel());
        let (wait, notify) = (Mutex::new(wait), reached.clone());
        let mut options = ClientOptions::parse(shared_url()).await.unwrap();
        options.command_event_handler = Some(EventHandler::callback(move |event| {
            if matches!(event, CommandEvent::Started(started) if stops(&started)) {
                notify.notify_one();
                block_in_place(|| wait.lock().unwrap().recv().unwrap_or_default());
            }
        }));
        let task = tokio::spawn(work(MongoStore::new(
            Client::with_options(options).unwrap().database(mongo.db.name()),
        )));
        reached.notified().await;
        Self { go_on, reached, task }
    }

    async fn run_to_next_stop(&self) {
        self.go_on.send(()).unwrap();
        self.reached.notified().await;
    }

    async fn finish(self) -> T {
        drop(self.go_on);
        self.task.await.unwrap()
    }
}

async fn claim(store: MongoStore, request: ClaimRequest<'static>) -> Vec<ClaimedRow> {
    store.claim_ordered(&request, BESIDE).await.unwrap().rows
}

async fn claim_and_mark(mongo: &Mongo, request: ClaimRequest<'static>, transition: Transition) {
    let rows = claim(mongo.store.clone(), request).await;
    assert_eq!(mark(mongo, request.token, &rows, &transition, None).await.marked, 1);
}

async fn with_one_key(rows: usize) -> Mongo {
    let mongo = Mongo::new().await;
    mongo.append(&(0..rows).map(|_| placed(1).with_ordering_key("a")).collect::<Vec<_>>()).await;
    mongo
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_that_stalls_between_the_first_row_and_the_others_keeps_none() {
    let mongo = with_one_key(3).await;
    let slow = Stopped::before(&mongo, (2, "update"), |store| claim(store, request(9)).at(0)).await;
    assert_eq!(ids(&claim(mongo.store.clone(), request(9)).at(100).await), [RowId(1)]);
    assert_eq!(slow.finish().await, []);
    let states: Vec<_> = mongo.rows().await.iter().map(|row| (row.status, row.attempts)).collect();
    assert_eq!(states, [(Status::Claimed, 2), (Status::Pending, 0), (Status::Pending, 0)]);
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_becomes_the_first_while_it_loses_its_turn_gets_it_back() {
    let mongo = with_one_key(2).await;
    let later = Transition::Retry { delay: Duration::from_secs(10), outcome: AttemptOutcome::default() };
    claim_and_mark(&mongo, request(1), later).at(0).await;
    let slow = Stopped::before(&mongo, (1, "update"), |store| claim(store, request(1)).at(9)).await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).at(10).await;
    assert_eq!(slow.finish().await, []);
    assert_eq!(ids(&claim(mongo.store.clone(), request(1)).at(11).await), [RowId(2)]);
    mongo.drop().await;
}

async fn catch_up(store: MongoStore) -> u64 {
    let request = repeating("search.index", chrono::DateTime::UNIX_EPOCH);
    store.catch_up(&request, "ann", None).await.unwrap().events
}

/// Stops a catch-up of the first of two rows before it inserts its delivery.
async fn stopped_catch_up(mongo: &Mongo) -> Stopped<u64> {
    run_program(&mongo.store, "shop", "search.index").await;
    Stopped::before(mongo, (1, "insert"), catch_up).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_claim_keeps_no_row_of_a_key_whose_deliveries_a_catch_up_is_adding() {
    let mongo = with_one_key(2).await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).await;
    let slow = Stopped::before(&mongo, (1, "update"), |store| claim(store, request(1))).await;
    let catch_up = stopped_catch_up(&mongo).await;
    assert_eq!(slow.finish().await, []);
    // Saves don't wait.
    mongo.append(&[placed(1).with_ordering_key("a")]).await;
    assert_eq!(catch_up.finish().await, 1);
    assert_eq!(ids(&claim(mongo.store.clone(), request(1)).await), [RowId(2)]);
    mongo.drop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_whose_hold_has_expired_begins_again() {
    let mongo = with_one_key(2).await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).await;
    let catch_up = stopped_catch_up(&mongo).await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).at(100).await;
    assert_eq!((catch_up.finish().await, mongo.count("outbox_deliveries", doc! {}).await), (2, 2));
    mongo.drop().await;
}

/// The server reports no write conflict then, because the snapshot never had the hold.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_whose_hold_has_expired_before_its_snapshot_begins_again() {
    let mongo = with_one_key(2).await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).await;
    run_program(&mongo.store, "shop", "search.index").await;
    let holds = AtomicU32::new(0);
    let stops = move |CommandStartedEvent { command, .. }: &CommandStartedEvent| {
        let stores_hold = command.contains_key("update") && command.to_string().contains("\"hold");
        holds.fetch_add(stores_hold.into(), SeqCst) > 0
            && (command.contains_key("startTransaction") || command.contains_key("insert"))
    };
    let step = Stopped::before_each(&mongo, stops, catch_up).await;
    claim_and_mark(&mongo, request(1), Transition::Release).at(100).await;
    step.run_to_next_stop().await;
    claim_and_mark(&mongo, request(1), Transition::Dispatched).at(100).await;
    assert_eq!((step.finish().await, mongo.count("outbox_deliveries", doc! {}).await), (2, 2));
    mongo.drop().await;
}
