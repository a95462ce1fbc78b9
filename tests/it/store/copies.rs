use outbox_core::{
    ErrorClass, OutboxOperator, OutboxStore, RowId,
    operate::Progress,
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_tests::{
    conformance::{BESIDE, at, mark, repeating, request, run_program},
    database::TestDatabase,
    events::placed,
    for_each_database,
    subject::{Sql, Subject},
};
use sea_orm::{ConnectionTrait, DbBackend, QueryResult, Statement};

// All databases share the two statements.
for_each_database! {
    a_hand_over_copies_each_column_that_is_not_left_out on [sqlite],
    a_replay_copies_each_column_that_is_not_left_out on [sqlite],
}

const HANDLER: &str = "mail.send";

/// The columns that neither copy takes from its original, because each row has its own state.
const LEFT_OUT: &str = "id replay status attempts crashes available_at turn_at claimed_by lease_token lease_expires_at \
    handler_progress finished_at error_class last_error failing_since resolved_at operated_by operator_reason";

/// The further columns that a replay leaves out, because it is stored later and has no deadline.
const LEFT_OUT_OF_REPLAYS: &str = "created_at give_up_at";

/// Gives the copied columns values other than their defaults, so that an omission shows.
const SAMPLE: &str = r#"UPDATE outbox SET aggregate_type = 'order', aggregate_id = '7', aggregate_version = 3,
    correlation_id = 'request-1', causation_id = randomblob(16), headers = '{"tenant":"acme"}',
    created_at = '2020-01-01T00:00:00.000000+00:00', available_at = '2020-01-01T00:00:00.000000+00:00',
    turn_at = '2020-01-01T00:00:00.000000+00:00', give_up_at = '2999-01-01T00:00:00.000000+00:00'"#;

/// Stores the sample event, claims it, and marks it with `transition`.
async fn marked_sample(database: &TestDatabase, subject: &Sql, transition: Transition) -> RowId {
    subject.append(&[placed(7).with_ordering_key("order/7")]).await;
    database.db.execute_unprepared(SAMPLE).await.unwrap();

    let request = request(1);
    let rows = subject.store().claim_ordered(&request, BESIDE).await.unwrap().rows;
    assert_eq!(mark(subject, request.token, &rows, &transition, None).await.marked, 1);
    rows[0].id
}

async fn query(database: &TestDatabase, sql: &str) -> Vec<QueryResult> {
    database.db.query_all_raw(Statement::from_string(DbBackend::Sqlite, sql)).await.unwrap()
}

/// Compares the first row of the outbox with the newest row of `table`, in each column that isn't in `left_out`.
async fn assert_copied(database: &TestDatabase, table: &str, left_out: &[&str]) {
    let left_out: Vec<_> = left_out.iter().flat_map(|columns| columns.split_whitespace()).collect();
    let columns = "SELECT name, COALESCE(dflt_value, 'NULL') FROM pragma_table_info('outbox')";
    let columns = query(database, columns).await;
    assert!(columns.len() > left_out.len());

    for column in columns {
        let (name, default): (String, String) = column.try_get_many_by_index().unwrap();
        if left_out.contains(&&*name) {
            continue;
        }
        let values = format!(
            "SELECT hex({default}), hex({name}), (SELECT hex({name}) FROM {table} ORDER BY id DESC LIMIT 1)
               FROM outbox ORDER BY id LIMIT 1"
        );
        let (default, original, copy): (String, String, String) =
            query(database, &values).await[0].try_get_many_by_index().unwrap();
        assert_ne!(original, default, "give `{name}` a value in SAMPLE, or list it as left out");
        // The event name and the ordering key of a delivery begin with its handler.
        assert!(copy.ends_with(&original), "the copy in {table} lost `{name}`; add it to `COPY`");
    }
}

async fn a_hand_over_copies_each_column_that_is_not_left_out(database: &TestDatabase) {
    let subject = Sql::new(database);
    run_program(subject.store(), "shop", HANDLER).await;
    // A catch-up opens the handler's queue.
    subject.store().catch_up(&repeating(HANDLER, at(0).unwrap()), "ann", None).await.unwrap();

    let hand_over =
        Transition::HandOver { handlers: vec![HANDLER.to_owned()], then: Box::new(Transition::Dispatched) };
    marked_sample(database, &subject, hand_over).await;

    assert_eq!(database.count("outbox_deliveries").await, 1);
    assert_copied(database, "outbox_deliveries", &[LEFT_OUT]).await;
}

async fn a_replay_copies_each_column_that_is_not_left_out(database: &TestDatabase) {
    let subject = Sql::new(database);
    let failed =
        FailedAttempt { handler: Some(HANDLER.into()), class: ErrorClass::Terminal, error: "no".into() };
    let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]));
    let dead_letter = marked_sample(database, &subject, dead).await;

    subject.store().replay(dead_letter, "ann", None).await.unwrap();

    assert_eq!(database.count("outbox").await, 2);
    assert_copied(database, "outbox", &[LEFT_OUT, LEFT_OUT_OF_REPLAYS]).await;
}
