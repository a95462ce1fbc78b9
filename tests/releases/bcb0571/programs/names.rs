//! Uses the methods, constants and fields of this release that were renamed later. `paths.rs` imports all other names.

use outbox_contracts::catalog::{Breaks, Check};
use outbox_core::{
    Envelope, EventBuffer, HandlerError, MessageContext, Ordering, OutboxEvent, Relay, Router, StoreError,
    catalog,
    decide::{Expiry, decide_expired, order},
    fate::{End, Ending},
    store::*,
    testing::MemoryStore,
    trace::SourceIsSet,
    wake,
};
use outbox_seaorm::{SeaOrmStore, TableNames, hooks, migrate_for, notify};
use sea_orm::{Database, TransactionTrait};
use std::sync::mpsc;

#[derive(Debug, serde::Serialize, serde::Deserialize, schemars::JsonSchema, OutboxEvent)]
#[outbox(name = "names.bell-rung", version = 105, ordering = key(door))]
struct BellRung {
    door: u8,
}

const NAME: &str = "names.bell-rung.v105";

#[test]
fn events_have_a_logical_name() {
    assert_eq!((BellRung::LOGICAL_NAME, BellRung::ORDERING), (NAME, Ordering::Key));
    assert!(catalog().iter().any(|event| event.logical_name == NAME));
    let envelope = Envelope::new(&BellRung { door: 1 }).unwrap();
    assert_eq!((&*envelope.logical_name(), envelope.free_key()), (NAME, Some("door=1")));
    assert_eq!(EventBuffer::<()>::default().refusal(), Ok(()));
}

#[tokio::test]
async fn stores_have_their_helpers() {
    let ending = Ending::of(None);
    let fate = ending.fate().clone();
    ending.committed();
    assert_eq!(fate.end(), End::Committed);
    assert_eq!(decide_expired(3, true, 3), Expiry::Dead);
    assert!(order::prefix(&[order::Standing::Ready, order::Standing::Blocking], 9).eq([0]));
    assert!(StoreError::new(StoreErrorKind::Unavailable, "away").may_pass());
    assert!(BlockedSignals::of(&[], true).is_complete);
    let signals = EventSignals::none(BellRung::EVENT_TYPE.to_owned(), 105, Some(true));
    assert_eq!((&*signals.logical_name(), signals.is_read), (NAME, Some(true)));
    assert!(SourceIsSet.to_string().contains("trace"));
    let mut commits = wake::OwnCommits::subscribe();
    wake::heard();
    wake::committed();
    commits.next().await;
}

async fn replay_a_dead_letter(store: impl OutboxOperator + Clone) {
    let (called, calls) = mpsc::channel();
    let (died, deaths) = mpsc::channel();
    let open = move |_: BellRung, cx: MessageContext| {
        called.send(cx.claims()).unwrap();
        async { Ok::<_, HandlerError>(()) }
    };
    let refuse = |_: BellRung| async { Err::<(), _>(HandlerError::terminal("no")) };
    let router = Router::builder().on("names.open", open).on("names.refuse", refuse).build().unwrap();
    let relay =
        Relay::new(store.clone(), router).on_dead(move |letter| died.send(letter.logical_name()).unwrap());
    assert_eq!(relay.pass().await.unwrap().taken_over, 0);
    assert_eq!((calls.try_recv(), deaths.try_recv()), (Ok(1), Ok(Some(NAME.to_owned()))));

    let mut filter = ListFilter::default();
    filter.standing = Standing::Live;
    assert!(!filter.names_something());
    let plan = ReplayPlan::of(&store, &filter, 9, None).await.unwrap();
    assert!(plan.rows()[0].completed_handlers.as_ref().unwrap().contains("names.open"));
    let Replayed { dead, replayed } =
        plan.carry_out(&store, "ann", Some("fixed"), true).await.unwrap().remove(0);
    let Page { rows, .. } = store.list(&ListRequest::of(&filter)).await.unwrap();
    let [row] = &rows[..] else { panic!("only the replay is live: {rows:?}") };
    assert_eq!(
        (&*row.logical_name(), row.replay_of, row.reason.as_deref()),
        (NAME, Some(dead), Some("fixed"))
    );
    assert_eq!(store.show(dead, false).await.unwrap().chain, [dead, replayed.unwrap()]);
    relay.pass().await.unwrap();
    assert_eq!(calls.try_iter().count(), 1, "the handler that had succeeded runs again");
}

#[tokio::test]
async fn an_operator_replays_in_memory() {
    let store = MemoryStore::default();
    store.append_envelopes(&[Envelope::new(&BellRung { door: 1 }).unwrap()]).unwrap();
    replay_a_dead_letter(store).await;
}

#[tokio::test]
async fn an_operator_replays_what_a_hook_has_raised() {
    let (db, tables) = (Database::connect("sqlite::memory:").await.unwrap(), TableNames::new());
    migrate_for(&db, tables).await.unwrap();
    let tx = db.begin().await.unwrap();
    hooks::raise_to(tables, &tx, "door", 1, &BellRung { door: 1 }).await.unwrap();
    tx.commit().await.unwrap();
    assert!(notify::tell(&db, tables).await.is_err(), "only for PostgreSQL");
    assert!(notify::listen(&db, tables).await.is_err(), "only for PostgreSQL");
    replay_a_dead_letter(SeaOrmStore::new(db)).await;
}

#[test]
fn contracts_are_checked() {
    let lock = std::env::temp_dir().join(format!("names-{}.lock.json", std::process::id()));
    let events = catalog().into_iter().filter(|event| event.logical_name == NAME);
    let check = Check::new(&lock).of_crate(env!("CARGO_CRATE_NAME")).of_events(events).updating(true);
    assert_eq!(Check::run(&check).unwrap().events, 1);
    std::fs::remove_file(lock).unwrap();
    for (breaks, word) in
        [(Breaks::StoredRows, "stored"), (Breaks::PreviousBuild, "build"), (Breaks::Itself, "it writes")]
    {
        assert!(breaks.to_string().contains(word));
    }
}

#[tokio::test]
async fn the_command_line_is_embedded() {
    use outbox_cli::{Console, Exit};
    match outbox_cli::run(["outbox", "--version"], &mut Console::of_process()).await {
        Exit::Fine => {}
        exit @ (Exit::Refused | Exit::Usage | Exit::Database | Exit::Output) => panic!("{exit:?}"),
    }
}

#[tokio::test]
async fn the_doctor_names_a_fix() {
    use outbox_seaorm::doctor::{DoctorOptions, Unasked, examine};
    let store = SeaOrmStore::new(Database::connect("sqlite::memory:").await.unwrap());
    let diagnosis = examine(&store, &DoctorOptions::default()).await.unwrap();
    assert!(diagnosis.findings.iter().any(|finding| finding.mend.contains("migrate")));
    assert_eq!(diagnosis.unasked, Vec::<Unasked>::new());
}
