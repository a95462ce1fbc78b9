use chrono::{DateTime, TimeDelta, Utc};
use outbox_core::{
    OutboxOperator, OutboxStore,
    operate::{Purge, PurgeTarget},
    spi::ClaimRequest,
};
use outbox_seaorm::{
    MessageId, Outbox, OutboxEvent, OutboxTransaction, SaveError, ScheduleChange, Scheduled, saving::DueTime,
};
use outbox_tests::{
    conformance::{When, request},
    database::TestDatabase,
    entities::Order,
    events::{CodeRequested, CustomerMoved},
    for_each_database,
    logins::Logins,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, TransactionTrait};
use std::time::Duration;

for_each_database! {
    an_event_is_cancelled_only_if_the_transaction_commits,
    a_cancelled_event_is_purged_like_a_delivered_one,
    a_cancelled_reminder_is_not_stored_again_before_its_time,
    a_moved_event_keeps_its_time_to_give_up,
    an_event_that_a_relay_has_taken_is_too_late,
    a_snapshot_that_is_older_than_the_event_finds_it,
    an_ordered_event_is_refused,
}

const HOUR: Duration = Duration::from_hours(1);

async fn remind(database: &TestDatabase) -> MessageId {
    let event = Scheduled::after(HOUR, CodeRequested { account_id: 1 });
    OutboxTransaction::run(&database.db, async |tx| Outbox::new().append(tx, event).await).await.unwrap()
}

async fn cancel(database: &TestDatabase, id: MessageId) -> Result<ScheduleChange, SaveError> {
    OutboxTransaction::run(&database.db, async |tx| Outbox::new().cancel(tx, id).await).await
}

async fn reschedule(database: &TestDatabase, id: MessageId, due: DueTime) -> ScheduleChange {
    OutboxTransaction::run(&database.db, async |tx| Outbox::new().reschedule(tx, id, due).await)
        .await
        .unwrap()
}

/// Claims as a relay does in so many minutes, and returns the minutes that each event has left.
async fn claim_in(database: &TestDatabase, minutes: i64) -> Vec<u64> {
    let now = Some(Utc::now() + TimeDelta::minutes(minutes));
    let request = ClaimRequest { routes: &[CodeRequested::NAME], ..request(9) };
    let rows = Sql::new(database).store().claim(&request).when(now).await.unwrap().rows;
    rows.iter().map(|row| (row.time_left.unwrap().as_secs() + 30) / 60).collect()
}

async fn an_event_is_cancelled_only_if_the_transaction_commits(database: &TestDatabase) {
    let mut order = Order::new(Order::place("a").save(&database.db).await.unwrap().into());
    let id = order.try_raise(Scheduled::after(HOUR, CodeRequested { account_id: 1 })).unwrap();
    let tx = database.db.begin().await.unwrap();
    order.save(&tx).await.unwrap();
    tx.commit().await.unwrap();
    let tx = database.db.begin().await.unwrap();
    assert_eq!(Outbox::new().cancel(&tx, id).await.unwrap(), ScheduleChange::Done);
    if database.backend.has_concurrent_writers() {
        assert_eq!(claim_in(database, 61).await, [0; 0], "no relay takes it meanwhile");
    }
    tx.rollback().await.unwrap();
    assert_eq!(cancel(database, id).await.unwrap(), ScheduleChange::Done);
    assert_eq!(cancel(database, id).await.unwrap(), ScheduleChange::AlreadyCancelled);
    assert_eq!(reschedule(database, id, DueTime::After(HOUR)).await, ScheduleChange::AlreadyCancelled);
    assert_eq!(claim_in(database, 61).await, [0; 0]);
    assert_eq!(database.count("outbox WHERE status = 'dead' AND resolved_at IS NULL").await, 0);
    // It doesn't look as if the last save had been rolled back.
    order.save(&database.db).await.unwrap();
    assert_eq!(cancel(database, MessageId::new()).await.unwrap(), ScheduleChange::NotFound);
}

async fn a_cancelled_event_is_purged_like_a_delivered_one(database: &TestDatabase) {
    let subject = Sql::new(database);
    let [cancelled, skipped] = [remind(database).await, remind(database).await];
    assert_eq!(cancel(database, cancelled).await.unwrap(), ScheduleChange::Done);
    let store = subject.store();
    store.skip(store.find(skipped).await.unwrap().unwrap().id, "the application", None).await.unwrap();
    for (hours, purged) in [(0, 0), (3, 1)] {
        let now = Some(Utc::now() + TimeDelta::hours(hours));
        let purge = Purge { target: PurgeTarget::Dispatched, older_than: HOUR, limit: 9 };
        assert_eq!(store.purge(&purge).when(now).await.unwrap().rows, purged);
    }
    assert!(store.find(cancelled).await.unwrap().is_none());
}

async fn a_cancelled_reminder_is_not_stored_again_before_its_time(database: &TestDatabase) {
    let (subject, id) = (Sql::new(database), MessageId::new());
    let plan = async || {
        let event = Scheduled::after(30 * 24 * HOUR, CodeRequested { account_id: 1 });
        let append = async |tx: &OutboxTransaction| Outbox::new().append_once(tx, id, event).await;
        OutboxTransaction::run(&database.db, append).await.unwrap();
    };
    let purge_on = async |day: i64, target| {
        let now = Some(Utc::now() + TimeDelta::days(day));
        subject
            .store()
            .purge(&Purge { target, older_than: 7 * 24 * HOUR, limit: 9 })
            .when(now)
            .await
            .unwrap()
            .rows
    };
    plan().await;
    assert_eq!(cancel(database, id).await.unwrap(), ScheduleChange::Done);
    for day in [8, 29, 36] {
        for target in [PurgeTarget::Dispatched, PurgeTarget::Resolved] {
            assert_eq!(purge_on(day, target).await, 0, "{target:?} on day {day}");
        }
        plan().await;
        assert_eq!(database.count("outbox WHERE status = 'pending'").await, 0, "day {day}");
    }
    assert_eq!(purge_on(38, PurgeTarget::Dispatched).await, 1);
}

async fn a_moved_event_keeps_its_time_to_give_up(database: &TestDatabase) {
    let (later, sooner) = (remind(database).await, remind(database).await);
    for due in
        [DueTime::At(DateTime::<Utc>::MAX_UTC), DueTime::After(Duration::MAX), DueTime::After(3 * HOUR)]
    {
        assert_eq!(reschedule(database, later, due).await, ScheduleChange::Done, "{due:?}");
    }
    assert_eq!(
        reschedule(database, sooner, DueTime::At(DateTime::<Utc>::MIN_UTC)).await,
        ScheduleChange::Done
    );
    assert_eq!(claim_in(database, 5).await, [10]);
    assert_eq!(claim_in(database, 179).await, [0; 0]);
    assert_eq!(claim_in(database, 181).await, [14]);
}

async fn an_event_that_a_relay_has_taken_is_too_late(database: &TestDatabase) {
    let id = remind(database).await;
    let tx = database.db.begin().await.unwrap();
    if database.backend.has_concurrent_writers() {
        // On MySQL, the transaction keeps seeing the event as it is now.
        tx.execute_unprepared("SELECT COUNT(*) FROM outbox").await.unwrap();
    }
    assert_eq!(claim_in(database, 61).await, [14]);
    assert_eq!(Outbox::new().cancel(&tx, id).await.unwrap(), ScheduleChange::TooLate);
    tx.commit().await.unwrap();
    assert_eq!(reschedule(database, id, DueTime::After(HOUR)).await, ScheduleChange::TooLate);
    assert_eq!(database.count("outbox WHERE status = 'claimed'").await, 1);
}

async fn a_snapshot_that_is_older_than_the_event_finds_it(database: &TestDatabase) {
    let tx = database.db.begin().await.unwrap();
    if database.backend.has_concurrent_writers() {
        tx.execute_unprepared("SELECT COUNT(*) FROM outbox").await.unwrap();
    }
    let id = remind(database).await;
    assert_eq!(Outbox::new().cancel(&tx, id).await.unwrap(), ScheduleChange::Done);
    tx.commit().await.unwrap();
    assert_eq!(claim_in(database, 61).await, [0; 0]);
}

async fn an_ordered_event_is_refused(database: &TestDatabase) {
    let append =
        async |tx: &OutboxTransaction| Outbox::new().append(tx, CustomerMoved { customer_id: 1 }).await;
    let id = OutboxTransaction::run(&database.db, append).await.unwrap();
    assert!(matches!(cancel(database, id).await, Err(SaveError::Ordered { message_id }) if message_id == id));
    assert_eq!(database.count("outbox WHERE status = 'pending'").await, 1);
}

outbox_tests::for_each_server!(a_producer_needs_the_rights_that_the_manual_names);

async fn a_producer_needs_the_rights_that_the_manual_names(database: &TestDatabase) {
    let (logins, id) = (Logins::create(database).await, remind(database).await);
    let change = async || {
        let db = logins.connect("producer").await;
        let both = async |tx: &OutboxTransaction| {
            let moved = Outbox::new().reschedule(tx, id, DueTime::After(HOUR)).await?;
            Ok::<_, SaveError>([moved, Outbox::new().cancel(tx, id).await?])
        };
        let changed = OutboxTransaction::run(&db, both).await;
        db.close().await.unwrap();
        changed
    };
    assert!(change().await.is_err());
    let (_, grant) = include_str!("../../../docs/schedule.md").split_once("```sql").unwrap();
    let grant = grant.split("```").next().unwrap().replace("outbox_producer", &logins.login("producer"));
    database.db.execute_unprepared(&grant).await.unwrap();
    assert_eq!(change().await.unwrap(), [ScheduleChange::Done; 2]);
    logins.drop().await;
}
