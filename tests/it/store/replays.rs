use outbox_core::{
    ErrorClass, OutboxOperator, OutboxStore,
    operate::Progress,
    spi::{AttemptOutcome, FailedAttempt, Transition},
};
use outbox_tests::{
    conformance::{BESIDE, When, at, mark, request},
    database::TestDatabase,
    events::placed,
    for_each_database,
    subject::{Sql, Subject},
};

for_each_database!(further_replays_cost_a_claim_and_a_mark_no_statement);

async fn further_replays_cost_a_claim_and_a_mark_no_statement(database: &TestDatabase) {
    let (subject, statements) = Sql::heard(database).await;
    let claim = async || {
        let request = request(99);
        (request.token, subject.store().claim_ordered(&request, BESIDE).at(0).await.unwrap().rows)
    };
    let mut counts = Vec::new();
    for keys in [2, 6] {
        let events = (0..2 * keys).map(|n| placed(n).with_ordering_key(&(n % keys).to_string()));
        subject.append(&events.collect::<Vec<_>>()).await;
        let (token, rows) = claim().await;
        let failed = FailedAttempt { handler: None, class: ErrorClass::Terminal, error: "no".into() };
        let dead = Transition::Dead(AttemptOutcome::new(Progress::new(), vec![failed]));
        mark(&subject, token, &rows, &dead, at(0)).await;
        for row in &rows {
            subject.store().replay(row.id, "ann", None).await.unwrap();
        }
        statements.take();
        let (token, replays) = claim().await;
        mark(&subject, token, &replays, &Transition::Dispatched, at(0)).await;
        counts.push(statements.take().len());
        assert_eq!(database.count("outbox WHERE resolved_at IS NULL AND status <> 'dispatched'").await, 0);
    }
    assert_eq!(counts[0], counts[1]);
}
