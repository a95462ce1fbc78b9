use super::{claim_ordered, execute, keyed};
use outbox_core::OutboxStore;
use outbox_seaorm::migrate;
use outbox_tests::{
    database::{TestDatabase, connect},
    for_each_database,
    own_server::OwnServer,
    subject::{Sql, Subject, append},
    wait::until,
};
use sea_orm::DatabaseConnection;

for_each_database! {
    a_claim_checks_the_sequence_after_a_lost_connection on [postgres], // Only PostgreSQL has sequences.
    a_claim_without_the_function_checks_it_too on [postgres],
}

async fn restart_ids(db: &DatabaseConnection, first: i64) {
    execute(db, &format!("ALTER TABLE outbox ALTER COLUMN id RESTART WITH {first}")).await;
}

/// The pool replaces the connection without an error.
async fn a_claim_checks_the_sequence_after_a_lost_connection(database: &TestDatabase) {
    let db = connect(&format!("{}?application_name=relay", database.url), 1).await;
    let subject = Sql::on(db.clone());
    subject.store().check().await.unwrap();
    subject.store().check_setup().await.unwrap();
    restart_ids(&database.db, 1000).await;
    append(&database.db, &[keyed(1, "a")]).await;
    restart_ids(&database.db, 1).await;
    append(&database.db, &[keyed(2, "a")]).await;
    let sessions = "pg_stat_activity WHERE datname = current_database() AND application_name = 'relay'";
    execute(&database.db, &format!("SELECT pg_terminate_backend(pid) FROM {sessions}")).await;
    until("the session has ended", async || database.count(sessions).await == 0).await;
    assert_eq!(claim_ordered(&subject, 9, None).await.1, []);
    subject.store().check_setup().await.unwrap();
    let rows = claim_ordered(&subject, 9, None).await.1;
    assert_eq!(rows.iter().map(|row| row.id.0).collect::<Vec<_>>(), [1000, 1001]);
    db.close().await.unwrap();
}

async fn a_claim_without_the_function_checks_it_too(database: &TestDatabase) {
    execute(&database.db, "DROP FUNCTION outbox_claim").await;
    a_claim_checks_the_sequence_after_a_lost_connection(database).await;
}

/// Such a login sees that the sequence is behind only when a row has been stored.
#[outbox_tests::test]
#[ignore = "needs PostgreSQL"]
async fn a_login_that_cannot_read_the_sequence_checks_until_another_server_has_stored_a_row() {
    let mut server = OwnServer::start("postgres");
    let owner = connect(&server.url, 1).await;
    migrate(&owner).await.unwrap();
    execute(&owner, "CREATE ROLE app LOGIN PASSWORD 'x'; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
        .await;
    let subject =
        Sql::on(connect(&format!("postgres://app:x@{}", server.url.rsplit_once('@').unwrap().1), 1).await);
    subject.store().check().await.unwrap();
    subject.store().check_setup().await.unwrap();
    restart_ids(&owner, 1000).await;
    append(&owner, &[keyed(1, "a")]).await;
    restart_ids(&owner, 1).await;
    server.stop();
    server.restart();
    subject.store().check_setup().await.unwrap();
    append(&owner, &[keyed(2, "a")]).await;
    assert_eq!(claim_ordered(&subject, 9, None).await.1, []);
}
