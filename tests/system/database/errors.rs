use super::execute;
use outbox_core::{RelayError, StoreError, StoreErrorKind};
use outbox_seaorm::{SaveError, StartError, inbox::InboxError};
use outbox_tests::{
    database::{Backend, TestDatabase},
    entities::Order,
    for_each_server,
};
use sea_orm::DbErr;

for_each_server! {
    an_error_is_classified_by_its_code_in_any_language,
}

async fn an_error_is_classified_by_its_code_in_any_language(database: &TestDatabase) {
    let db = &database.db;
    for (state, number, text, is_transient) in
        [("40P01", 1213, "Verklemmung entdeckt", true), ("45000", 1644, "deadlock detected", false)]
    {
        let (create, remove) = if database.backend == Backend::MySql {
            let raise =
                format!("SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = {number}, MESSAGE_TEXT = '{text}'");
            (format!("CREATE TRIGGER fail BEFORE INSERT ON orders FOR EACH ROW {raise}"), "DROP TRIGGER fail")
        } else {
            let create = format!(
                "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE '{text}' USING ERRCODE = '{state}'; END $$;
                 CREATE TRIGGER fail BEFORE INSERT ON orders FOR EACH ROW EXECUTE FUNCTION fail()"
            );
            (create, "DROP FUNCTION fail CASCADE")
        };
        execute(db, &create).await;
        let error = Order::place("a").save(db).await.unwrap_err();
        assert_eq!(error.is_transient(), is_transient, "{error}");
        execute(db, remove).await;
    }
}

#[test]
fn an_error_has_its_cause_in_its_message_and_as_its_source() {
    let cause = || DbErr::Custom("the cause".to_owned());
    let errors: [anyhow::Error; 4] = [
        StartError::Migration(cause()).into(),
        RelayError::from(StoreError::new(StoreErrorKind::Other, "cannot claim").with_source(cause())).into(),
        SaveError::Schema(cause()).into(),
        InboxError::Schema(cause()).into(),
    ];
    for error in errors {
        assert_eq!(error.to_string().matches("the cause").count(), 1, "{error}");
        let source = error.source().unwrap_or_else(|| panic!("no source: {error}"));
        assert!(source.is::<DbErr>() || source.is::<StoreError>(), "{error}");
    }
}
