use super::{conformance, plans::empty};
use outbox_core::{
    Envelope, EventName, HandlerError, MessageId, OutboxOperator, OutboxRow, OutboxStore, Relay, Router,
    RowId, StoreError, StoreErrorKind,
    consume::{InboundStore, PositionChange, Positions},
    operate::{
        BlockedKey, CatchUp, CatchUpReport, Effect, Erase, EraseReport, ListPage, ListRequest, ListedRow,
        OperateError, Pause, PublishAgain, Purge, PurgeReport, PurgeTarget, Repair, RowDetails, Signals,
    },
    spi::{
        Announcement, Canceller, ClaimRequest, Claimed, Control, EffectChange, Mark, MarkReport, Origin,
        OutboxName, PermitRequest, Permits, Recovery, RegistryUpdate, Renewal, RenewalReport, RetryFailing,
        RetryReport, ScheduleAdvance, ScheduleCursors, States, UnfinishedRow, catch_up::Step,
        delivery::Table,
    },
    testing::{HistoryEntry, Inspect},
};
use outbox_seaorm::{HandlerPool, Inbox, Once, Outbox, SaveError, SeaOrmStore, Tx, migrate};
use outbox_tests::{
    conformance::{Time, When, request},
    database::TestDatabase,
    entities::Note,
    events::{CodeRequested, CustomerMoved, NoteTaken, placed},
    for_each_database,
    logins::Logins,
    subject::{Sql, Subject, append},
};
use sea_orm::{ConnectionTrait, DatabaseConnection, Set, TransactionTrait};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

for_each_database! {
    each_role_may_do_its_work on [postgres, mysql], // SQLite has no logins.
    no_role_may_do_more on [postgres, mysql], // SQLite has no logins.
}

/// A store that does each operation with the login for it.
#[derive(Clone, Debug)]
struct ByRole {
    relay: SeaOrmStore,
    operator: SeaOrmStore,
    viewer: SeaOrmStore,
}

/// Implements a trait: the items in braces as they are, and each listed method with the store of its role.
macro_rules! with_role {
    ($trait:ident { $($other:tt)* } $($role:ident: $name:ident($($value:ident: $kind:ty),*) -> $result:ty;)+) => {
        #[async_trait::async_trait]
        impl $trait for ByRole {
            $($other)*
            $(async fn $name(&self, $($value: $kind),*) -> $result {
                self.$role.$name($($value),*).await
            })+
        }
    };
}

with_role! {
    OutboxStore {
        fn canceller(&self) -> Canceller {
            self.relay.canceller()
        }
        fn origin(&self) -> Origin {
            self.relay.origin()
        }

        fn outbox_name(&self) -> Option<OutboxName> {
            self.relay.outbox_name()
        }

        fn claims_at_once(&self) -> bool {
            self.relay.claims_at_once()
        }

        fn has_archive(&self) -> bool {
            self.relay.has_archive()
        }
    }
    relay: check_setup() -> Result<(), StoreError>;
    relay: risks(scope: outbox_core::spi::RiskScope) -> Result<Vec<outbox_core::SetupRisk>, StoreError>;
    relay: check_states(states: &States) -> Result<(), StoreError>;
    relay: may_have_due_rows(routes: &[EventName]) -> Result<bool, StoreError>;
    relay: unfinished_rows(messages: &[MessageId]) -> Result<Vec<UnfinishedRow>, StoreError>;
    relay: check() -> Result<(), StoreError>;
    relay: claim(request: &ClaimRequest<'_>) -> Result<Claimed, StoreError>;
    relay: claim_ordered(request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError>;
    relay: recover(request: &ClaimRequest<'_>, recovery: Recovery) -> Result<Claimed, StoreError>;
    relay: mark(marks: &[Mark]) -> Result<MarkReport, StoreError>;
    relay: renew(renewal: &Renewal<'_>) -> Result<RenewalReport, StoreError>;
    relay: retry_failing(request: &RetryFailing<'_>) -> Result<RetryReport, StoreError>;
    relay: purge(purge: &Purge) -> Result<PurgeReport, StoreError>;
    relay: announce(announcement: &Announcement<'_>) -> Result<(), StoreError>;
    relay: withdraw(relay: &str) -> Result<(), StoreError>;
    relay: control() -> Result<Control, StoreError>;
    relay: update_registry(update: &RegistryUpdate<'_>) -> Result<u64, StoreError>;
    relay: open_queue_keys(keys: &BTreeSet<String>) -> Result<BTreeSet<String>, StoreError>;
    relay: next_handled(handler: &str, rows: &[(String, RowId)]) -> Result<BTreeMap<RowId, RowId>, StoreError>;
    relay: take_permits(request: &PermitRequest<'_>) -> Result<Permits, StoreError>;
    relay: schedule_cursors() -> Result<ScheduleCursors, StoreError>;
    relay: advance_schedule(advance: &ScheduleAdvance<'_>) -> Result<bool, StoreError>;
    relay: catch_up_step(step: &mut Step) -> Result<(), StoreError>;
    relay: clock() -> Result<Time, StoreError>;
    relay: change_effect(change: &EffectChange<'_>) -> Result<Option<Effect>, StoreError>;
    relay: correct_due_times() -> Result<u64, StoreError>;
    relay: unfinished_events() -> Result<BTreeSet<EventName>, StoreError>;
    relay: age_of(id: RowId) -> Result<Option<Duration>, StoreError>;
    relay: find(id: MessageId) -> Result<Option<OutboxRow>, StoreError>;
}

with_role! {
    OutboxOperator {}
    operator: repair_batch(repair: Repair<'_>, ids: &[RowId]) -> Result<Vec<Result<RowId, OperateError>>, StoreError>;
    operator: process_again(id: RowId, by: &str, reason: Option<&str>) -> Result<RowId, OperateError>;
    operator: publish_again(request: &PublishAgain<'_>, by: &str, reason: Option<&str>) -> Result<u64, OperateError>;
    operator: catch_up(request: &CatchUp<'_>, by: &str, reason: Option<&str>) -> Result<CatchUpReport, OperateError>;
    operator: erase(request: &Erase<'_>) -> Result<EraseReport, OperateError>;
    operator: check_erasure() -> Result<(), StoreError>;
    operator: erase_messages(request: &Erase<'_>, messages: &[MessageId]) -> Result<u64, StoreError>;
    operator: received_events() -> Result<Option<Box<dyn OutboxOperator>>, StoreError>;
    operator: retire(handler: &str, event: Option<&str>, by: &str) -> Result<u64, OperateError>;
    operator: release(id: RowId) -> Result<(), OperateError>;
    operator: pause(pause: &Pause, by: &str, reason: Option<&str>) -> Result<(), OperateError>;
    operator: resume(pause: &Pause) -> Result<bool, OperateError>;
    viewer: blocked_keys(limit: u32) -> Result<Vec<BlockedKey>, StoreError>;
    viewer: signals() -> Result<Signals, StoreError>;
    viewer: list(request: &ListRequest<'_>) -> Result<ListPage, StoreError>;
    viewer: candidates(request: &ListRequest<'_>) -> Result<Vec<RowId>, StoreError>;
    viewer: list_among(request: &ListRequest<'_>, ids: &[RowId]) -> Result<ListPage, StoreError>;
    viewer: effects_of(rows: &[ListedRow]) -> Result<Vec<Vec<Effect>>, OperateError>;
    viewer: show(id: RowId, contents: bool) -> Result<RowDetails, OperateError>;
}

with_role! {
    InboundStore {
        fn keep_records(&self) {
            self.relay.keep_records();
        }
    }
    relay: position_names() -> Result<Vec<String>, StoreError>;
    relay: has_purged() -> Result<bool, StoreError>;
    relay: max_payload_bytes() -> Result<usize, StoreError>;
    relay: unfinished_of(stored: &EventName, limit: u32) -> Result<u32, StoreError>;
    relay: store_received(subscription: &str, events: &[Envelope], positions: &PositionChange) -> Result<Option<u64>, StoreError>;
    relay: positions(subscription: &str) -> Result<Positions, StoreError>;
    relay: unfinished(limit: u32) -> Result<u32, StoreError>;
}

with_role! {
    Inspect {}
    viewer: all_rows() -> Result<Vec<OutboxRow>, StoreError>;
    viewer: all_deliveries() -> Result<Vec<OutboxRow>, StoreError>;
    viewer: waiting_rows(table: Table, after: Time, limit: u32) -> Result<Vec<OutboxRow>, StoreError>;
}

struct LeastRights {
    store: ByRole,
    producer: DatabaseConnection,
    /// For what only tests read.
    all: Sql,
}

impl Subject for LeastRights {
    type Store = ByRole;

    fn store(&self) -> &ByRole {
        &self.store
    }

    async fn append(&self, envelopes: &[Envelope]) -> Vec<RowId> {
        append(&self.producer, envelopes).await;
        self.all.ids(envelopes).await
    }

    async fn history(&self) -> Vec<HistoryEntry> {
        self.all.history().await
    }

    async fn ids_of_key(&self, key: &str) -> Vec<RowId> {
        self.all.ids_of_key(key).await
    }

    async fn rows(&self) -> Vec<OutboxRow> {
        self.store.all_rows().await.unwrap()
    }
}

async fn each_role_may_do_its_work(database: &TestDatabase) {
    let logins = Logins::create(database).await;
    let (relay, producer) = (logins.connect("relay").await, logins.connect("producer").await);
    let store = ByRole {
        relay: SeaOrmStore::new(relay.clone()),
        operator: SeaOrmStore::new(logins.connect("operator").await),
        viewer: SeaOrmStore::new(logins.connect("viewer").await),
    };
    let subject = LeastRights { store, producer: producer.clone(), all: Sql::new(database) };
    conformance::all(&subject, async || empty(database).await).await;

    empty(database).await;
    // The application's own tables.
    for role in ["producer", "relay"] {
        let grant = format!("GRANT SELECT, INSERT, UPDATE ON notes TO {}", logins.login(role));
        database.db.execute_unprepared(&grant).await.unwrap();
    }
    save(&producer).await;
    handle(&relay).await;
    for store in [subject.store.operator, subject.store.viewer] {
        store.connection().clone().close().await.unwrap();
    }
    relay.close().await.unwrap();
    producer.close().await.unwrap();
    logins.drop().await;
}

/// Everything that stores an event.
async fn save(db: &DatabaseConnection) {
    let mut note = Note::take("a", "first");
    note.save(db).await.unwrap();
    note.body = Set("second".into());
    note.raise(NoteTaken { text: "second".into() });
    note.save(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    outbox_seaorm::append(&tx, CodeRequested { account_id: 1 }).await.unwrap();
    for is_new in [true, false] {
        let id = MessageId::from(uuid::Uuid::from_u128(7));
        let moved = CustomerMoved { customer_id: 1 };
        assert_eq!(Outbox::default().append_once(&tx, id, moved).await.unwrap().is_new, is_new);
    }
    tx.commit().await.unwrap();
}

/// A relay with a handler that writes in its own transaction and one that fails at first, all purges, and an inbox.
async fn handle(db: &DatabaseConnection) {
    // Services do this at each start.
    migrate(db).await.unwrap();
    let count = |event: NoteTaken, tx: Tx| async move {
        let sql = format!("UPDATE notes SET body = 'handled {}'", event.text);
        tx.begin().await?.execute_unprepared(&sql).await?;
        Ok::<(), HandlerError>(())
    };
    let accept = |_: CodeRequested| async { Ok::<(), HandlerError>(()) };
    let calls = Arc::new(AtomicUsize::new(0));
    let follow = move |_: CustomerMoved| {
        let is_first = calls.fetch_add(1, SeqCst) == 0;
        async move { if is_first { Err(HandlerError::transient("busy")) } else { Ok(()) } }
    };
    let router = Router::builder().state(HandlerPool::new(db.clone()));
    let router = router.on("tests.count", count).on("tests.accept", accept).on("tests.follow", follow);
    let relay = Relay::new(SeaOrmStore::new(db.clone()), router.build().unwrap());
    assert_eq!(relay.pass().await.unwrap().dispatched, 3);
    assert_eq!(relay.pass().at(0).await.unwrap().dispatched, 1);
    for (target, rows) in [(PurgeTarget::Dispatched, 4), (PurgeTarget::History, 1), (PurgeTarget::Keys, 1)] {
        let purge = Purge { target, older_than: Duration::ZERO, limit: 9 };
        assert_eq!(relay.store().purge(&purge).at(100).await.unwrap().rows, rows, "{target:?}");
    }
    let inbox = Inbox::default();
    let handled = inbox.once_in(db, "tests", MessageId::new(), async |_| Ok::<_, SaveError>(())).await;
    assert_eq!(handled.unwrap(), Once::Done(()));
    assert_eq!(inbox.purge_in_batches(db, Duration::ZERO, 9).at(100).await.unwrap(), 1);
}

async fn no_role_may_do_more(database: &TestDatabase) {
    let event = placed(1);
    let id = Sql::new(database).append(std::slice::from_ref(&event)).await[0];
    let logins = Logins::create(database).await;
    for (role, statements) in [
        ("producer", &["SELECT payload FROM outbox", "UPDATE outbox SET status = 'dead'"][..]),
        ("viewer", &["UPDATE outbox SET payload = '{}'", "DELETE FROM outbox_control"]),
        ("relay", &["UPDATE outbox SET payload = '{}'", "DROP TABLE outbox", "TRUNCATE TABLE outbox"]),
        ("operator", &["UPDATE outbox SET payload = '{}'", "DROP TABLE outbox_keys"]),
    ] {
        let db = logins.connect(role).await;
        for sql in statements {
            let refused = db.execute_unprepared(sql).await.expect_err(sql).to_string();
            assert!(refused.contains("denied") || refused.contains("must be owner"), "{sql}: {refused}");
        }
        let store = SeaOrmStore::new(db.clone());
        let refused = match role {
            "producer" => store.find(event.message_id).await.unwrap_err(),
            "operator" => store.claim(&request(1)).await.unwrap_err(),
            "viewer" => match store.skip(id, "ann", None).await {
                Err(OperateError::Store(error)) => error,
                other => panic!("{other:?}"),
            },
            _ => continue,
        };
        assert_eq!(refused.kind(), StoreErrorKind::Denied, "{role}: {refused}");
        assert!(refused.to_string().contains("docs/grants.sql"), "{refused}");
        db.close().await.unwrap();
    }
    logins.drop().await;
}
