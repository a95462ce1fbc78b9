use super::{Changed, invoice, ticket};
use outbox_seaorm::{Raise, testing::Capture};
use outbox_tests::entities::{Order, orders};
use sea_orm::{
    DatabaseExecutor, DbBackend, IntoActiveModel, MockDatabase, MockExecResult, Set, TransactionTrait,
    entity::prelude::*,
};

fn stored(status: &str) -> ticket::Model {
    ticket::Model { id: 7, code: "a".into(), status: status.into(), version: 1 }
}

fn with_status(status: &str) -> ticket::ActiveModel {
    ticket::ActiveModel { status: Set(status.into()), ..stored("new").into_active_model() }
}

/// Has the results that SeaORM needs for `four_saves`.
fn mock() -> DatabaseConnection {
    let one_row = MockExecResult { last_insert_id: 0, rows_affected: 1 };
    MockDatabase::new(DbBackend::Postgres)
        .append_query_results([[stored("new")], [stored("paid")]])
        .append_exec_results([one_row.clone(), one_row])
        .into_connection()
}

async fn four_saves(db: &(impl ConnectionTrait + TransactionTrait)) {
    ticket("a").insert(db).await.unwrap();
    with_status("paid").update(db).await.unwrap();
    with_status("sent").update_without_returning(db).await.unwrap();
    stored("sent").delete(db).await.unwrap();
}

/// The same for an entity without events.
async fn four_saves_of_seaorm(db: &impl ConnectionTrait) {
    <ticket::Entity as EntityTrait>::insert(ticket("a")).exec_with_returning(db).await.unwrap();
    <ticket::Entity as EntityTrait>::update(with_status("paid")).exec(db).await.unwrap();
    <ticket::Entity as EntityTrait>::update(with_status("sent")).exec_without_returning(db).await.unwrap();
    <ticket::Entity as EntityTrait>::delete_by_id(7).exec(db).await.unwrap();
}

fn texts(capture: &Capture) -> Vec<String> {
    capture.raised().all::<Changed>().into_iter().map(|event| event.0).collect()
}

#[outbox_tests::test]
async fn a_mock_gets_the_same_statements_as_without_events() {
    let (db, plain) = (mock(), mock());
    four_saves(&db).await;
    four_saves_of_seaorm(&plain).await;
    assert_eq!(db.into_transaction_log(), plain.into_transaction_log());
}

#[outbox_tests::test]
async fn a_capture_has_the_events_also_in_a_transaction() {
    let (db, plain, capture) = (mock(), mock(), Capture::new());
    let (tx, plain_tx) = (db.begin().await.unwrap(), plain.begin().await.unwrap());
    capture.run(four_saves(&tx)).await;
    four_saves_of_seaorm(&plain_tx).await;
    tx.commit().await.unwrap();
    plain_tx.commit().await.unwrap();
    assert_eq!(db.into_transaction_log(), plain.into_transaction_log());
    assert_eq!(texts(&capture), ["+a:new", "a:new>a:paid", "a:paid>a:sent", "-a:sent"]);
}

#[outbox_tests::test]
async fn an_aggregate_takes_the_same_results_from_a_mock_also_in_a_transaction() {
    let result = |rows_affected| MockExecResult { last_insert_id: 0, rows_affected };
    for backend in [DbBackend::Postgres, DbBackend::Sqlite] {
        for form in ["connection", "transaction", "executor"] {
            let db = MockDatabase::new(backend)
                .append_query_results([[orders::Model { id: 7, code: "a".into(), status: "placed".into() }]])
                .append_exec_results([result(1), result(5)])
                .into_connection();
            let mut order = Order::place("a");
            let saved = match form {
                "connection" => order.save(&db).await,
                "executor" => order.save(&DatabaseExecutor::from(&db)).await,
                _ => order.save(&db.begin().await.unwrap()).await,
            };
            assert_eq!(saved.unwrap().id, 7, "{form}");
            let later = orders::Entity::delete_many().exec(&db).await.unwrap();
            assert_eq!(later.rows_affected, 5, "{form}");
        }
    }
}

/// On MySQL, the first exec result has the key of the new row.
#[outbox_tests::test]
async fn an_aggregate_takes_the_results_of_a_mock_of_mysql_in_their_order() {
    let result = |last_insert_id, rows_affected| MockExecResult { last_insert_id, rows_affected };
    for is_executor in [false, true] {
        let db = MockDatabase::new(DbBackend::MySql)
            .append_query_results([[orders::Model { id: 7, code: "a".into(), status: "placed".into() }]])
            .append_exec_results([result(7, 1), result(0, 1), result(0, 5)])
            .into_connection();
        let mut order = Order::place("a");
        let saved = if is_executor {
            order.save(&DatabaseExecutor::from(&db)).await
        } else {
            order.save(&db.begin().await.unwrap()).await
        };
        assert_eq!(saved.unwrap().id, 7);
        assert_eq!(orders::Entity::delete_many().exec(&db).await.unwrap().rows_affected, 5);
        assert!(format!("{:?}", db.into_transaction_log()).contains("Int(Some(7))"));
    }
}

#[outbox_tests::test]
async fn the_old_row_is_given_or_assumed_and_a_failed_save_has_no_event() {
    for (capture, event) in [
        (Capture::new(), ">paid"),
        (Capture::new().with_stored(invoice::Model { id: 1, status: "due".into() }), "due>paid"),
    ] {
        let db = MockDatabase::new(DbBackend::Postgres)
            .append_query_errors([DbErr::Custom("down".into())])
            .append_query_results([[invoice::Model { id: 1, status: "paid".into() }]])
            .into_connection();
        capture.run(invoice(1, "sent").update(&db)).await.unwrap_err();
        capture.run(invoice(1, "paid").raising(Changed("raised".into())).update(&db)).await.unwrap();
        assert_eq!(texts(&capture), [event, "raised"]);
    }
}
