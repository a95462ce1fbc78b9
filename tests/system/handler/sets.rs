use outbox_core::testing::{MemoryStore, TestRelay};
use outbox_seaorm::{
    Envelope, EventMetadata, EventSet, HandlerError, HandlerPool, MessageContext, OutboxEvent, Relay, Router,
    SeaOrmStore, State, Tx, append,
};
use outbox_tests::{
    database::TestDatabase,
    events::NoteTaken,
    for_each_database,
    subject::{Sql, Subject},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};

for_each_database! {
    a_handler_of_any_event_has_a_transaction_and_passes_listed_headers_on,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "guests.guest-came", version = 1, ordering = none)]
struct CameV1 {
    name: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "guests.guest-came", version = 2, ordering = none, upcast_from = CameV1)]
struct Came {
    names: Vec<String>,
}

impl From<CameV1> for Came {
    fn from(old: CameV1) -> Self {
        Self { names: vec![old.name] }
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "guests.guest-left", version = 1, ordering = none, alias = "guests.guest-went")]
struct Left {}

#[derive(Debug, EventSet)]
enum GuestEvent {
    Came(Came),
    Left(Left),
}

type Calls = Arc<Mutex<Vec<String>>>;

async fn list(event: GuestEvent, State(calls): State<Calls>, cx: MessageContext) -> Result<(), HandlerError> {
    let names = match event {
        GuestEvent::Came(came) => came.names.concat(),
        GuestEvent::Left(Left {}) => "-".to_owned(),
    };
    calls.lock().unwrap().push(format!("{} {names}", cx.event_name()));
    Ok(())
}

#[outbox_tests::test]
async fn a_handler_of_an_enum_gets_each_event_in_its_newest_form() {
    let router = Router::builder().on_set("guests.list", list);
    let (store, calls) = (MemoryStore::default(), Calls::default());
    let mut renamed = Envelope::new(&Left {}).unwrap();
    renamed.event_type = "guests.guest-went".into();
    let (old, new) = (CameV1 { name: "ann".into() }, Came { names: vec!["bea".into()] });
    store.append_envelopes(&[Envelope::new(&old).unwrap(), Envelope::new(&new).unwrap(), renamed]).unwrap();
    TestRelay::new(store, router.state(calls.clone()).build().unwrap()).drain().await.assert_all_dispatched();
    let mut calls = calls.lock().unwrap().clone();
    calls.sort();
    assert_eq!(calls, ["guests.guest-came.v2 ann", "guests.guest-came.v2 bea", "guests.guest-left.v1 -"]);
}

#[test]
fn mistakes_of_such_handlers_are_errors_of_the_router() {
    #[allow(dead_code)] // It is never handled.
    #[derive(EventSet)]
    enum Both {
        Old(CameV1),
        New(Came),
    }
    let router = Router::builder()
        .on_set("guests.both", async |_: Both| Ok::<(), HandlerError>(()))
        .on_set("guests.list", list)
        .on_any("guests.audit", "guests.*", async |_: MessageContext, _: Tx| Ok::<(), HandlerError>(()));
    let errors = router.build().unwrap_err().to_string();
    for expected in ["read guests.guest-came.v1, so one would never get it", "Mutex", "HandlerPool"] {
        assert!(errors.contains(expected), "{errors}");
    }
}

async fn a_handler_of_any_event_has_a_transaction_and_passes_listed_headers_on(database: &TestDatabase) {
    let subject = Sql::new(database);
    let event = Envelope::new(&CameV1 { name: "ann".into() }).unwrap();
    subject.append(&[event.with_header("tenant", "acme").with_header("token", "secret")]).await;
    let audit = async |message: MessageContext, tx: Tx| {
        let note = || NoteTaken { text: message.event_name().to_string() };
        append(tx.begin().await?, note()).await?;
        let own = EventMetadata::default().with_header("tenant", "other");
        own.scope(append(tx.begin().await?, note())).await?;
        Ok::<(), HandlerError>(())
    };
    let router = Router::builder().discover_only([]).state(HandlerPool::new(database.db.clone()));
    let router = router.on_any("guests.audit", "guests.*", audit).inherit_headers(["tenant", "region"]);
    let relay = Relay::new(SeaOrmStore::new(database.db.clone()), router.build().unwrap());
    assert_eq!(relay.pass().await.unwrap().dispatched, 1);
    let rows = subject.rows().await;
    let raised: Vec<_> =
        rows[1..].iter().map(|row| row.envelope.headers_json() + &row.envelope.payload).collect();
    let expected = |tenant| format!(r#"{{"tenant":"{tenant}"}}{{"text":"guests.guest-came.v1"}}"#);
    assert_eq!(raised, ["acme", "other"].map(expected));
}
