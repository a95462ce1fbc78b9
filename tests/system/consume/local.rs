//! Copies of events in a second set of tables.

use outbox_core::{
    Envelope, HandlerError, Router,
    consume::InboundStore,
    publish::Publication,
    testing::{Inspect, MemoryStore, TestRelay},
};
use outbox_seaorm::{SeaOrmStore, TableNames};
use outbox_tests::{
    copies::Copies,
    database::TestDatabase,
    events::CodeRequested,
    for_each_database,
    subject::{Sql, Subject},
};
use std::time::Duration;

for_each_database! {
    a_copy_is_given_up_when_its_event_would_be,
}

async fn a_copy_is_given_up_when_its_event_would_be(database: &TestDatabase) {
    const COPIES: TableNames = TableNames::new().prefix("handled_");
    COPIES.migrate(&database.db).await.unwrap();
    Sql::new(database).append(&[Envelope::new(&CodeRequested { account_id: 1 }).unwrap()]).await;
    given_up_copy(SeaOrmStore::new(database.db.clone()), COPIES.store(database.db.clone())).await;
}

#[outbox_tests::test]
async fn a_copy_in_memory_is_given_up_when_its_event_would_be() {
    let outbox = MemoryStore::default();
    outbox.append(CodeRequested { account_id: 1 });
    given_up_copy(outbox, MemoryStore::default()).await;
}

/// The event has 15 minutes. It is copied after ten, and the handler's relay comes six minutes later.
async fn given_up_copy<S: InboundStore + Clone + Inspect>(outbox: S, copies: S) {
    let copying = Publication::new("local.handlers", Copies::new(copies.clone())).event::<CodeRequested>();
    let mut publishing = TestRelay::new(outbox, Router::builder().publish(copying).build().unwrap());
    publishing.advance(Duration::from_mins(10));
    publishing.drain().await.assert_all_dispatched();
    assert_eq!(copies.unfinished(9).await.unwrap(), 1);
    let refuse = |_: CodeRequested| async { Err::<(), _>(HandlerError::transient("it is called")) };
    let router = Router::builder().on("tests.code", refuse).build().unwrap();
    let mut handling = TestRelay::new(copies.clone(), router);
    handling.advance(Duration::from_mins(6));
    handling.pass().await;
    assert_eq!(copies.unfinished(9).await.unwrap(), 0, "the copy is too late");
}
