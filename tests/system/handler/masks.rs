use outbox_core::{
    Batch, Envelope, HandlerError, OutboxEvent, Relay, RelayConfig, Router, RouterBuilder,
    sensitive::{KeyRing, Sealed, SealingKey, install},
    testing::MemoryStore,
};
use outbox_seaorm::{StartOptions, Tx, entity};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{NoteTaken, OrderPlaced, placed},
    for_each_database,
    log::Log,
    subject::append,
};
use schemars::JsonSchema;
use sea_orm::{ConnectionTrait, DbErr, EntityTrait};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt::Debug;

for_each_database! {
    the_values_in_errors_of_a_database_are_neither_stored_nor_logged,
    the_debug_output_of_the_entity_has_no_payload on [sqlite],
}

/// Messages of servers and libraries, each followed by what must remain of it. `ann` and `4711` are values or secrets.
const MESSAGES: &str = include_str!("masks.txt");

#[track_caller]
fn assert_masked(text: &str, kept: &str) {
    let mut words = text.split(|c: char| !c.is_alphanumeric());
    assert!(!words.any(|word| ["ann", "4711"].contains(&word)), "{text}");
    let unescaped = text.replace('\\', "");
    assert!(kept.split(" + ").all(|part| unescaped.contains(part)), "{kept}: {text}");
}

/// Returns the error that is stored when the router handles the events.
async fn stored_error(router: RouterBuilder, events: &[Envelope]) -> String {
    let store = MemoryStore::default();
    store.append_envelopes(events).unwrap();
    let relay = Relay::new(store.clone(), router.build().unwrap());
    // An independent handler is called after the hand-over.
    for _ in 0..2 {
        relay.pass().await.unwrap();
    }
    [store.rows(), store.deliveries()].concat().into_iter().find_map(|row| row.last_error).unwrap().1
}

async fn stored_text(text: String) -> String {
    let fail = move |_: OrderPlaced| std::future::ready(Err::<(), _>(HandlerError::terminal(text.clone())));
    stored_error(Router::builder().on("tests.fail", fail), &[placed(1)]).await
}

#[outbox_tests::test]
async fn quoted_values_and_the_secrets_of_urls_are_masked_at_each_depth_of_debug_output() {
    let lines: Vec<_> = MESSAGES.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    for pair in lines.chunks(2) {
        let (mut text, kept) = (pair[0].to_owned(), pair[1].strip_prefix("  ").unwrap());
        for _ in 0..3 {
            let masked = stored_text(text.clone()).await;
            assert_masked(&masked, kept);
            assert_eq!(stored_text(masked.clone()).await, masked);
            text = format!("Wrapped {{ message: {text:?}, code: 7 }}");
        }
    }
}

#[outbox_tests::test]
async fn a_message_without_values_stays_whole_and_a_long_value_is_not_cut_open() {
    for text in [
        r#"called `Result::unwrap()` on an `Err` value: "no stock""#,
        r#"null value in column "total" of relation "orders" violates not-null constraint"#,
        "UNIQUE constraint failed: users.email",
        "missing field `total` at line 1 column 2",
        "invalid type: map, expected a string at line 1 column 0",
        r#"{"error":"no such file: a\/b \u0026 c, 100%2F"}"#,
        "can't reach https://mail.example:8443/ (write it like https://)",
    ] {
        assert_eq!(stored_text(text.to_owned()).await, text);
    }
    let long = format!("Duplicate entry '{}' for key 'email'", "ü ann ".repeat(5_000));
    assert_masked(&stored_text(long).await, "Duplicate entry");
}

#[derive(Debug, thiserror::Error)]
#[error("the import failed: {0}")]
struct ImportError<E>(#[source] E);

/// The ways in which a handler can pass an error on.
const FORMS: i32 = 6;

fn pass_on<E: std::error::Error + Send + Sync + 'static>(form: i32, error: E) -> Result<(), HandlerError> {
    match form {
        0 => Err(error.into()),
        1 => Err(anyhow::Error::new(ImportError(error)).context("in the handler").into()),
        2 => Err(format!("{:#}", anyhow::Error::new(ImportError(error))).into()),
        3 => Err(format!("{error:#?}").into()),
        4 => panic!("called `Result::unwrap()` on an `Err` value: {error:?}"),
        _ => panic!("{:?}", DbErr::Custom(format!("{error:?}"))),
    }
}

#[outbox_tests::test]
async fn errors_of_serde_and_urls_are_masked_in_each_form() {
    #[derive(Debug, Deserialize)]
    enum Plan {
        Free,
    }
    fn error<T: for<'de> Deserialize<'de> + Debug>(json: &str) -> serde_json::Error {
        serde_json::from_str::<T>(json).unwrap_err()
    }
    let errors: [fn() -> serde_json::Error; 3] =
        [|| error::<u8>(r#""a\", expected ann\\""#), || error::<u8>("4711"), || error::<Plan>(r#""ann""#)];
    for (error, form) in errors.into_iter().flat_map(|error| (0..FORMS).map(move |form| (error, form))) {
        let fail = move |_: OrderPlaced| async move { pass_on(form, error()) };
        let text = stored_error(Router::builder().on("tests.fail", fail), &[placed(1)]).await;
        assert_masked(&text, "line + column");
    }
    let custom = async |_: OrderPlaced| pass_on(1, <serde_json::Error as serde::de::Error>::custom("no ann"));
    let text = stored_error(Router::builder().on("tests.fail", custom), &[placed(1)]).await;
    assert_masked(&text, "the import failed");

    let url = url::Url::parse("https://ann:4711@hooks.example:81/ann?key=ann#ann").unwrap();
    for text in [format!("{url}"), format!("{url:?}"), format!("{url:#?}")] {
        assert_masked(&stored_text(text).await, "hooks.example + 81");
    }
}

async fn the_values_in_errors_of_a_database_are_neither_stored_nor_logged(database: &TestDatabase) {
    let (db, (log, _guard)) = (&database.db, Log::start(tracing::Level::WARN));
    let table = "CREATE TABLE people (email VARCHAR(50), age INT, CONSTRAINT one_email UNIQUE (email), \
                 CONSTRAINT adult CHECK (age > 17))";
    db.execute_unprepared(table).await.unwrap();
    db.execute_unprepared("INSERT INTO people VALUES ('o''ann\"@x', 20)").await.unwrap();
    let mut failing = vec![
        ("INSERT INTO people VALUES ('o''ann\"@x', 20)", "email"),
        ("INSERT INTO people VALUES ('ann', 1)", "adult"),
        ("INSERT INTO people VALUES ('x', 20) 'ann'", "syntax"),
    ];
    if database.backend != Backend::Sqlite {
        failing.push(("INSERT INTO people VALUES ('x', 'a\"ann')", "integer"));
    }
    let statements = failing.clone();
    let insert = move |order: OrderPlaced, tx: Tx| {
        let statement = statements[usize::try_from(order.order_id / FORMS).unwrap()].0;
        async move {
            pass_on(
                order.order_id % FORMS,
                tx.begin().await?.execute_unprepared(statement).await.unwrap_err(),
            )
        }
    };
    let options = StartOptions::new().router(|router| router.discover_only([]).on("tests.insert", insert));
    append(db, &(0..FORMS * i32::try_from(failing.len()).unwrap()).map(placed).collect::<Vec<_>>()).await;
    let mut config = RelayConfig::default();
    config.retry.max_attempts = 1;
    let mut relay = options.config(config).test_relay(db).await.unwrap();
    relay.drain().await;
    let rows = entity::Entity::find().all(db).await.unwrap();
    for row in rows {
        let index = row.payload["order_id"].as_i64().unwrap() / i64::from(FORMS);
        assert_masked(&row.last_error.unwrap(), failing[usize::try_from(index).unwrap()].1);
    }
    assert_eq!(database.count("outbox_attempts WHERE error LIKE '%ann''%' OR error LIKE '%@x%'").await, 0);
    assert_masked(&log.text(), "email");
}

async fn the_debug_output_of_the_entity_has_no_payload(database: &TestDatabase) {
    let event = Envelope::new(&NoteTaken { text: "ann".to_owned() }).unwrap().with_header("user", "ann");
    append(&database.db, &[event]).await;
    let rows = entity::Entity::find().all(&database.db).await.unwrap();
    assert_masked(&format!("{rows:?}"), "notes.note-taken + pending");
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "masks.user-registered", version = 1, ordering = none)]
struct Registered {
    user: Sealed<Value>,
}

fn reject(user: &Value) -> HandlerError {
    let (email, name) = (user["address"].as_str().unwrap(), user["names"][0].as_str().unwrap());
    format!("550 <{}>: no address of {name} or {name:?} in Bonn: {user}", email.to_uppercase()).into()
}

#[outbox_tests::test]
async fn the_strings_that_a_call_has_opened_are_masked() {
    install(KeyRing::new(SealingKey::new("key", &[7; 32]))).unwrap();
    let user = json!({
        "address": "ann@x.example", "names": ["\"ann\" \\ Müller"], "city": "Bonn", "card": 4711.0001, "ann@y.example": true,
    });
    let event = || Envelope::new(&Registered { user: Sealed::new(user.clone()) }).unwrap();
    let returns = async |event: Registered| Err::<(), _>(reject(event.user.open()?));
    let consumes = async |event: Registered| Err::<(), _>(reject(&event.user.into_inner()?));
    let panics = async |event: Registered| -> Result<(), HandlerError> {
        panic!("{}", reject(event.user.open()?));
    };
    let spawns = async |event: Registered| {
        let opened = tokio::task::spawn_blocking(move || event.user.into_inner()).await??;
        Err::<(), _>(reject(&opened))
    };
    let batches = async |batch: Batch<Registered>| {
        let (event, _) = batch.into_iter().last().unwrap();
        Err::<(), _>(reject(event.user.open()?))
    };
    for router in [
        Router::builder().on("tests.returns", returns),
        Router::builder().on("tests.consumes", consumes),
        Router::builder().on("tests.panics", panics),
        Router::builder().on("tests.spawns", spawns),
        Router::builder().on_batch("tests.batches", 9, batches),
    ] {
        let text = stored_error(router, &[event(), event()]).await;
        assert!(!text.contains("ANN"), "{text}");
        assert_masked(&text, "550 <…>: no address of … + in Bonn");
    }
}
