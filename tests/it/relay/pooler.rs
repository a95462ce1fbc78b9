use outbox_seaorm::{
    SeaOrmStore,
    doctor::{DoctorOptions, examine},
    notify,
};
use outbox_tests::{
    database::{TestDatabase, behind_pooler, connect},
    for_each_database,
};
use sea_orm::{ConnectionTrait, DbBackend, Statement};

for_each_database! {
    wake_ups_are_not_received_through_a_pooler on [postgres], // Only PostgreSQL has wake-ups.
    the_doctor_finds_a_pooler_that_loses_statements on [postgres],
}

async fn wake_ups_are_not_received_through_a_pooler(database: &TestDatabase) {
    let db = connect(&behind_pooler(database), 1).await;
    let refused = notify::receive_wakeups(db.clone()).await.unwrap_err().to_string();
    assert!(refused.starts_with("a pooler in front of PostgreSQL can't pass on wake-ups"), "{refused}");
    // Such a session would send wake-ups to other clients of the pooler.
    let listening = "pg_stat_activity WHERE datname = current_database() AND query LIKE 'LISTEN%'";
    assert_eq!(database.count(listening).await, 0);
    db.close().await.unwrap();
}

/// PgBouncer before 1.21 loses them, and so do later versions without `max_prepared_statements`.
async fn the_doctor_finds_a_pooler_that_loses_statements(database: &TestDatabase) {
    let url = behind_pooler(database);
    let mut loses_statements = false;
    // All get the one session, with the prepared statement of the first. They stay, because the pooler can close it with them.
    let clients = [connect(&url, 1).await, connect(&url, 1).await];
    for db in &clients {
        let select = Statement::from_string(DbBackend::Postgres, "SELECT 1");
        loses_statements |= db.query_one_raw(select).await.is_err();
    }
    let db = connect(&url, 1).await;
    let diagnosis = examine(&SeaOrmStore::new(db.clone()), &DoctorOptions::default()).await.unwrap();
    let codes: Vec<_> = diagnosis.findings.iter().map(|finding| finding.code).collect();
    assert_eq!(codes == ["pooler"], loses_statements, "{diagnosis:?}");
    assert_eq!(codes.len(), usize::from(loses_statements), "{diagnosis:?}");
    for db in clients.into_iter().chain([db]) {
        db.close().await.unwrap();
    }
}
