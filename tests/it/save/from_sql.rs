use super::numbers::{numbers, open};
use outbox_core::{HandlerError, MessageId, Relay, Router};
use outbox_seaorm::{Raise, SeaOrmStore, TableNames, append};
use outbox_tests::{
    database::{Backend, TestDatabase},
    events::{CustomerMoved, OrderNumbered},
    for_each_database, for_each_server,
    subject::{Sql, Subject},
    wait::until,
};
use sea_orm::{ConnectionTrait, DbErr, IntoActiveModel, TransactionTrait};

/// Runs the script of the manual, if the database needs one.
async fn install(database: &TestDatabase) {
    let script = match database.backend {
        Backend::Postgres => return,
        Backend::MySql => include_str!("../../../docs/enqueue-mysql.sql").split("//").nth(1).unwrap(),
        Backend::Sqlite => include_str!("../../../docs/enqueue-sqlite.sql"),
    };
    database.db.execute_unprepared(script).await.unwrap();
}

/// The arguments, as SQL.
#[derive(Clone, Copy, Debug)]
struct Event<'a> {
    name: &'a str,
    version: &'a str,
    payload: &'a str,
    id: Option<MessageId>,
    aggregate: &'a str,
    key: &'a str,
    numbered: bool,
}

const PLAIN: Event<'_> = Event {
    name: "'orders.order-numbered'",
    version: "1",
    payload: r#"'{"number": 7, "text": "ü😀"}'"#,
    id: None,
    aggregate: "NULL, NULL",
    key: "NULL",
    numbered: false,
};

impl Event<'_> {
    fn sql(self, backend: Backend) -> String {
        let Self { name, version, payload, id, aggregate, key, numbered } = self;
        let id = match (id, backend) {
            (None, _) => "NULL".to_owned(),
            (Some(id), Backend::Sqlite) => format!("x'{}'", id.as_uuid().simple()),
            (Some(id), _) => format!("'{id}'"),
        };
        let arguments = format!("{name}, {version}, {payload}, {id}, {aggregate}, {key}");
        match backend {
            Backend::Postgres => format!("SELECT outbox_enqueue({arguments}, numbered => {numbered})"),
            Backend::MySql => format!("CALL outbox_enqueue({arguments}, {numbered})"),
            Backend::Sqlite => format!("INSERT INTO outbox_enqueue VALUES ({arguments}, {numbered})"),
        }
    }

    async fn store(self, database: &TestDatabase) -> Result<(), DbErr> {
        database.db.execute_unprepared(&self.sql(database.backend)).await.map(drop)
    }
}

for_each_database!(
    an_event_is_stored_once_and_delivered,
    bad_input_is_rejected,
    a_trigger_continues_the_order_and_the_numbers_of_saves
);
for_each_server!(it_waits_for_a_writer_of_the_same_key_in_both_directions);

async fn an_event_is_stored_once_and_delivered(database: &TestDatabase) {
    install(database).await;
    let repeated = Event { id: Some(MessageId::new()), aggregate: "'order', '1'", numbered: true, ..PLAIN };
    for event in [PLAIN, PLAIN, repeated, repeated, Event { id: None, ..repeated }] {
        event.store(database).await.unwrap();
    }
    let handler = |event: OrderNumbered| async move {
        (event.number == 7).then_some(()).ok_or_else(|| HandlerError::terminal("changed"))
    };
    let relay = Relay::new(
        SeaOrmStore::new(database.db.clone()),
        Router::builder().on("tests.check", handler).build().unwrap(),
    );
    assert_eq!(
        (relay.pass().await.unwrap().dispatched, numbers(database, "order", "1").await),
        (4, vec![1, 2])
    );
    let stored = Sql::new(database).rows().await.remove(2).envelope;
    assert_eq!((Some(stored.message_id), stored.ordering_key.as_deref()), (repeated.id, Some("order/1")));
    assert_eq!(format!("'{}'", stored.payload), PLAIN.payload);
    assert_eq!(database.count(&format!("outbox WHERE payload_bytes = {}", stored.payload.len())).await, 4);
}

async fn bad_input_is_rejected(database: &TestDatabase) {
    install(database).await;
    let (large, long) = (format!("'\"{}\"'", "x".repeat(1 << 20)), format!("'={}'", "ä".repeat(200)));
    let names = [
        "NULL",
        "''",
        "'orders'",
        "'Orders.placed'",
        "'orders.placed.v1'",
        "'orders..placed'",
        "'orders.a--b'",
        "'orders.a-'",
        "'orders.1a'",
        "'orders.ü'",
        "'a.b\n'",
        "'a.b '",
    ];
    let others = [
        (Event { version: "0", ..PLAIN }, "version"),
        (Event { version: "70000", ..PLAIN }, "version"),
        (Event { payload: "NULL", ..PLAIN }, "json"),
        (Event { payload: "'{number: 7}'", ..PLAIN }, "json"),
        (Event { payload: &large, ..PLAIN }, "1048576"),
        (Event { aggregate: "'order', NULL", ..PLAIN }, "pass both"),
        (Event { numbered: true, ..PLAIN }, "pass both"),
        (Event { key: "'7'", ..PLAIN }, "customer_id=7"),
        (Event { key: &long, ..PLAIN }, "400"),
    ];
    for (event, expected) in
        names.map(|name| (Event { name, ..PLAIN }, "its name is invalid")).into_iter().chain(others)
    {
        let error = event.store(database).await.expect_err(event.name).to_string().to_lowercase();
        assert!(error.contains(expected), "{expected}: {error}");
    }
    assert_eq!(database.count("outbox").await, 0);
}

async fn a_trigger_continues_the_order_and_the_numbers_of_saves(database: &TestDatabase) {
    install(database).await;
    let (model, db) = (open(database).await, &database.db);
    let event = Event { aggregate: "'account', NEW.id", numbered: true, ..PLAIN };
    let trigger = "CREATE TRIGGER changed AFTER UPDATE ON accounts FOR EACH ROW";
    let trigger = match database.backend {
        Backend::Postgres => {
            let event = Event {
                payload: "jsonb_build_object('number', NEW.cents)",
                aggregate: "'account', NEW.id::text",
                ..event
            };
            let call = event.sql(Backend::Postgres).replace("SELECT", "PERFORM");
            format!(
                "CREATE FUNCTION changed() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {call}; RETURN NULL; END $$; {trigger} EXECUTE FUNCTION changed()"
            )
        }
        backend => format!(
            "{trigger} BEGIN {}; END",
            Event { payload: "JSON_OBJECT('number', NEW.cents)", ..event }.sql(backend)
        ),
    };
    db.execute_unprepared(&trigger).await.unwrap();
    for cents in 1..=2 {
        model.clone().into_active_model().raising(OrderNumbered { number: 0 }).update(db).await.unwrap();
        db.execute_unprepared(&format!("UPDATE accounts SET cents = {cents}")).await.unwrap();
    }
    assert_eq!(numbers(database, "account", "1").await, [1, 2, 3, 4]);
    assert_eq!(database.count("outbox WHERE ordering_key = 'account/1'").await, 4);
}

async fn it_waits_for_a_writer_of_the_same_key_in_both_directions(database: &TestDatabase) {
    install(database).await;
    let sql = Event { key: "'customer_id=7'", ..PLAIN }.sql(database.backend);
    for is_sql_first in [false, true] {
        let write = |is_sql: bool| {
            let (db, sql) = (database.db.clone(), sql.clone());
            tokio::spawn(async move {
                let tx = db.begin().await.unwrap();
                if is_sql {
                    tx.execute_unprepared(&sql).await.unwrap();
                } else {
                    append(&tx, CustomerMoved { customer_id: 7 }).await.unwrap();
                }
                tx
            })
        };
        let first = write(is_sql_first).await.unwrap();
        let second = write(!is_sql_first);
        until("the second one waits", || async {
            second.is_finished() || database.waiting_sessions().await == 1
        })
        .await;
        assert!(!second.is_finished());
        first.commit().await.unwrap();
        second.await.unwrap().commit().await.unwrap();
    }
    assert_eq!(database.count("outbox WHERE ordering_key = 'customer_id=7'").await, 4);
}

#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn the_function_belongs_to_its_tables_and_checks_headers() {
    let database = TestDatabase::ready(Backend::Postgres, "from_sql::tables").await;
    database.db.execute_unprepared("CREATE SCHEMA other").await.unwrap();
    TableNames::new().schema("other").prefix("in_").migrate(&database.db).await.unwrap();
    let call = async |function: &str, headers: &str| {
        let sql = format!(
            "SET LOCAL search_path = pg_catalog; SELECT {function}('a.b', 1, '1'::json, headers => '{headers}')"
        );
        database.db.execute_unprepared(&sql).await
    };
    call("other.in_outbox_enqueue", r#"{"tenant": "acme"}"#).await.unwrap();
    call("public.outbox_enqueue", "{}").await.unwrap();
    for headers in [r#"{"tenant": 7}"#, r#"{"a": ["b"]}"#, "[]"] {
        assert!(
            call("public.outbox_enqueue", headers)
                .await
                .unwrap_err()
                .to_string()
                .contains("object of strings")
        );
    }
    assert_eq!(
        (
            database.count("other.in_outbox WHERE headers ->> 'tenant' = 'acme'").await,
            database.count("outbox").await
        ),
        (1, 1)
    );
    database.drop().await;
}
