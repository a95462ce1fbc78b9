use super::{Changed, create_tables, events, invoice, ticket};
use outbox_core::spi::LocalCommits;
use outbox_seaorm::{OutboxTransaction, Raise, hooks};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    wait::TIMEOUT,
};
use sea_orm::{
    IntoActiveModel, NotSet, Set, Statement, TransactionSession, TransactionTrait, Unchanged,
    entity::prelude::*,
};

for_each_database! {
    a_failed_save_undoes_no_other_write_of_its_transaction,
    saves_through_an_executor_take_turns,
    a_refused_row_undoes_no_statement_beside_it,
    a_violation_in_the_outbox_is_not_one_of_the_row,
    an_error_of_a_hook_on_a_pool_undoes_the_save,
    of_two_requests_that_increment_the_version_one_fails,
    a_hook_of_an_aggregate_saves_another_version_as_usual,
    a_nested_save_on_a_pool_wakes_the_relays,
    the_error_of_an_own_hook_says_what_is_stored,
    an_error_in_the_hook_of_another_entity_says_what_is_stored,
}

#[outbox_tests::test]
#[ignore = "needs MariaDB or MySQL"]
async fn events_have_the_stored_row_and_not_that_of_an_old_snapshot_on_mysql() {
    let database = TestDatabase::ready(Backend::MySql, "save::on_save::snapshot").await;
    let db = &database.db;
    create_tables(db).await;
    for id in 1..=3 {
        invoice(id, "new").insert(db).await.unwrap();
    }
    let tx = db.begin().await.unwrap();
    assert_eq!(invoice::Entity::find().all(&tx).await.unwrap().len(), 3);
    for id in 1..=3 {
        invoice(id, "paid").update(db).await.unwrap();
    }
    assert_eq!(invoice(1, "paid").update(&tx).await.unwrap().status, "paid");
    ActiveModelTrait::update(invoice(2, "paid"), &tx).await.unwrap();
    for root in [invoice(3, "paid"), invoice::ActiveModel { id: Set(3), status: NotSet }] {
        root.raising_with(|saved| Changed(format!("is {}", saved.status))).update(&tx).await.unwrap();
    }
    tx.commit().await.unwrap();
    let expected = ["1 new>paid", "2 new>paid", "3 new>paid", "3 is paid", "3 is paid"];
    assert_eq!(events(&database).await[3..], expected.map(|event| format!("invoice/{event}")));
    database.drop().await;
}

async fn a_failed_save_undoes_no_other_write_of_its_transaction(database: &TestDatabase) {
    async fn join(tx: impl ConnectionTrait + TransactionTrait + TransactionSession, first: i32) {
        let plain = |id: i32| {
            let tx = &tx;
            async move {
                tokio::task::yield_now().await;
                tx.execute_unprepared(&format!("INSERT INTO invoices VALUES ({id}, 'plain')")).await
            }
        };
        for (id, bad) in [(first, "early"), (first + 10, "huge")] {
            let (bad, good, plain) = tokio::join!(
                invoice(id, bad).insert(&tx),
                invoice(id + 1, "good").insert(&tx),
                plain(id + 2)
            );
            assert!(bad.is_err() && good.is_ok() && plain.is_ok(), "{bad:?} {good:?} {plain:?}");
        }
        let raising = |id, status| invoice(id, status).raising(Changed("raised".into())).insert(&tx);
        let (good, bad, generic) = tokio::join!(
            raising(first + 21, "good"),
            raising(first + 20, "late"),
            ActiveModelTrait::insert(invoice(first + 22, "good"), &tx),
        );
        assert!(bad.is_err() && good.is_ok() && generic.is_ok(), "{bad:?} {good:?} {generic:?}");
        // As without events, the row stays in the transaction after its hook has refused it.
        let (late, plain) = tokio::join!(invoice(first + 30, "late").insert(&tx), plain(first + 32));
        assert!(late.is_err() && plain.is_ok(), "{late:?} {plain:?}");
        tx.commit().await.unwrap();
    }
    create_tables(&database.db).await;
    Box::pin(join(database.db.begin().await.unwrap(), 100)).await;
    Box::pin(join(OutboxTransaction::begin(&database.db).await.unwrap(), 200)).await;
    let mut ids: Vec<_> =
        invoice::Entity::find().all(&database.db).await.unwrap().iter().map(|row| row.id).collect();
    ids.sort_unstable();
    assert_eq!(ids, [100, 200].map(|first| [1, 2, 11, 12, 21, 22, 30, 32].map(|id| first + id)).concat());
    let mut events = events(database).await;
    events.sort();
    let expected = ["01 +good", "11 +good", "21 +good", "21 raised", "22 +good", "30 +late"];
    assert_eq!(events, [1, 2].map(|first| expected.map(|event| format!("invoice/{first}{event}"))).concat());
}

async fn saves_through_an_executor_take_turns(database: &TestDatabase) {
    create_tables(&database.db).await;
    let tx = database.db.begin().await.unwrap();
    let executor = sea_orm::DatabaseExecutor::from(&tx);
    let save = |id, status| Box::pin(invoice(id, status).insert(&executor));
    let (bad, good, also_bad) = tokio::join!(save(1, "late"), save(2, "good"), save(3, "late"));
    assert!(bad.is_err() && good.is_ok() && also_bad.is_err(), "{bad:?} {good:?} {also_bad:?}");
    tx.commit().await.unwrap();
    assert_eq!((database.count("invoices WHERE id = 2").await, database.count("invoices").await), (1, 1));
    assert_eq!(events(database).await, ["invoice/2 +good"]);
}

async fn a_refused_row_undoes_no_statement_beside_it(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    let stale = ticket::ActiveModel { version: Unchanged(7), ..ticket("a").insert(db).await.unwrap().into() };
    invoice(0, "first").insert(db).await.unwrap();
    let tx = db.begin().await.unwrap();
    let refused = async {
        let stale = ticket::ActiveModel { status: Set("late".into()), ..stale };
        assert_eq!(stale.update(&tx).await, Err(DbErr::RecordNotUpdated));
        assert_eq!(invoice(-1, "missing").update(&tx).await, Err(DbErr::RecordNotUpdated));
        let generic = ActiveModelTrait::update(invoice(-1, "missing"), &tx).await;
        assert_eq!(generic, Err(DbErr::RecordNotUpdated));
        // There, a failed statement ends the transaction also without events.
        if db.get_database_backend() != sea_orm::DbBackend::Postgres {
            assert!(ticket("a").insert(&tx).await.unwrap_err().sql_err().is_some());
            assert!(invoice(0, "again").insert(&tx).await.unwrap_err().sql_err().is_some());
        }
    };
    let beside = async {
        for id in 1..=100 {
            tx.execute_unprepared(&format!("INSERT INTO invoices VALUES ({id}, 'plain')")).await.unwrap();
        }
    };
    // SeaORM's lock seldom lets a statement in between ours, so the server is asked too. Only this one counts rollbacks.
    let rollbacks = async || {
        if database.backend != Backend::MySql {
            return None;
        }
        let sql = "SHOW SESSION STATUS LIKE 'Com_rollback_to_savepoint'";
        let row = tx.query_one_raw(Statement::from_string(db.get_database_backend(), sql)).await;
        Some(row.unwrap().unwrap().try_get_by_index::<String>(1).unwrap())
    };
    let before = rollbacks().await;
    tokio::join!(Box::pin(refused), beside);
    assert_eq!(rollbacks().await, before);
    tx.commit().await.unwrap();
    assert_eq!((database.count("invoices").await, database.count("outbox").await), (101, 2));
}

async fn a_violation_in_the_outbox_is_not_one_of_the_row(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    db.execute_unprepared("CREATE UNIQUE INDEX one_of_each ON outbox (event_type)").await.unwrap();
    let tx = db.begin().await.unwrap();
    ticket("a").insert(&tx).await.unwrap();
    for error in [ticket("b").insert(&tx).await.unwrap_err(), invoice(1, "c").insert(&tx).await.unwrap_err()]
    {
        assert!(error.sql_err().is_none() && error.to_string().contains("Nothing was saved"), "{error}");
    }
    tx.commit().await.unwrap();
    assert_eq!((database.count("desk_tickets").await, database.count("invoices").await), (1, 0));
}

async fn an_error_of_a_hook_on_a_pool_undoes_the_save(database: &TestDatabase) {
    create_tables(&database.db).await;
    assert_eq!(invoice(1, "late").insert(&database.db).await, Err(DbErr::Custom("refused".into())));
    assert_eq!((database.count("invoices").await, database.count("outbox").await), (0, 0));
}

async fn of_two_requests_that_increment_the_version_one_fails(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    let loaded = ticket("a").insert(db).await.unwrap();
    let next = |root: ticket::ActiveModel, status: &str, version| ticket::ActiveModel {
        status: Set(status.into()),
        version,
        ..root
    };
    let by_id = ticket::ActiveModel { id: Set(loaded.id), ..Default::default() };
    for (root, version) in [(loaded.clone().into_active_model(), 2), (by_id.clone(), 3)] {
        let first = next(root.clone(), &format!("first {version}"), Set(version));
        assert_eq!(first.update(db).await.unwrap().version, version);
        assert_eq!(next(root, "second", Set(version)).update(db).await, Err(DbErr::RecordNotUpdated));
    }
    // With all columns set, it is the loaded version. The first request fails too, so the code can't seem to work.
    let reset = loaded.into_active_model().reset_all();
    let error = next(reset.clone(), "first", Set(4)).update(db).await.unwrap_err();
    assert!(error.to_string().contains("don't increment it"), "{error}");
    assert_eq!(next(reset.clone(), "reset", Set(3)).update(db).await.unwrap().version, 4);
    let raising = next(reset, "raised", Set(4)).raising(Changed("too".into()));
    assert_eq!(raising.update(db).await.unwrap().version, 5);
    assert_eq!(next(by_id, "of a form", Unchanged(5)).update(db).await.unwrap().version, 6);
}

/// Has a version, and a hook that saves a ticket with all of its columns set.
mod desk {
    use sea_orm::{IntoActiveModel, entity::prelude::*};

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "desks")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub version: i32,
    }

    #[outbox_seaorm::on_save(no_events, name = "desk", version = version)]
    impl ActiveModelBehavior for ActiveModel {
        async fn after_save<C: ConnectionTrait>(model: Model, db: &C, _: bool) -> Result<Model, DbErr> {
            let ticket = super::ticket::Entity::find().one(db).await?.unwrap();
            ActiveModelTrait::update(ticket.into_active_model().reset_all(), db).await.map(|_| model)
        }
    }

    fn no_events(_: outbox_seaorm::Change<'_, Model>, _: &mut outbox_seaorm::EventBuffer<Model>) {}
}

async fn a_hook_of_an_aggregate_saves_another_version_as_usual(database: &TestDatabase) {
    let db = &database.db;
    create_tables(db).await;
    db.get_schema_builder().register(desk::Entity).apply(db).await.unwrap();
    ticket("a").insert(db).await.unwrap();
    let desk = desk::ActiveModel { id: Set(1), version: NotSet }.raising(Changed("new".into()));
    let desk = desk.insert(db).await.unwrap().into_active_model().reset_all();
    assert_eq!(desk.raising(Changed("again".into())).update(db).await.unwrap().version, 2);
    assert_eq!(database.count("desk_tickets WHERE version = 3").await, 1);
}

async fn a_nested_save_on_a_pool_wakes_the_relays(database: &TestDatabase) {
    create_tables(&database.db).await;
    // Only a wake-up that finds the event helps. A slow commit can come after all of them, so there are several tries.
    let woken = async {
        for id in 1.. {
            let mut commits = LocalCommits::subscribe();
            let finds_event = async {
                loop {
                    commits.next().await;
                    if database.count("outbox").await == i64::from(id) {
                        break;
                    }
                }
            };
            let save = async { invoice(id, "new").into_ex().insert(&database.db).await.unwrap() };
            if tokio::join!(tokio::time::timeout(TIMEOUT / 20, finds_event), save).0.is_ok() {
                break;
            }
        }
    };
    tokio::time::timeout(TIMEOUT / 3, woken).await.expect("no relay was woken after the commit");
}

async fn the_error_of_an_own_hook_says_what_is_stored(database: &TestDatabase) {
    let on_pool =
        hooks::raise(&database.db, "invoice", 1, Changed("a".into())).await.unwrap_err().to_string();
    assert!(on_pool.contains("the change is stored without it") && !on_pool.contains("Nothing"), "{on_pool}");
    let tx = database.db.begin().await.unwrap();
    let huge = hooks::raise(&tx, "invoice", 1, Changed("x".repeat(2 << 20))).await.unwrap_err().to_string();
    assert!(huge.contains("The event wasn't stored") && huge.contains("Roll back"), "{huge}");
    assert!(!huge.contains("Nothing"), "{huge}");
}

/// Has no events, and a hook that saves a ticket.
mod request {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "requests")]
    pub(super) struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub(super) enum Relation {}

    #[async_trait::async_trait]
    impl ActiveModelBehavior for ActiveModel {
        async fn after_save<C: ConnectionTrait>(model: Model, db: &C, _: bool) -> Result<Model, DbErr> {
            ActiveModelTrait::insert(super::ticket("huge"), db).await.map(|_| model)
        }
    }
}

async fn an_error_in_the_hook_of_another_entity_says_what_is_stored(database: &TestDatabase) {
    let db = &database.db;
    db.get_schema_builder().register(ticket::Entity).register(request::Entity).apply(db).await.unwrap();
    let on_pool = request::ActiveModel { id: Set(1) }.insert(db).await.unwrap_err().to_string();
    assert!(on_pool.contains("may be committed already"), "{on_pool}");
    let tx = db.begin().await.unwrap();
    let in_transaction = request::ActiveModel { id: Set(2) }.insert(&tx).await.unwrap_err().to_string();
    tx.commit().await.unwrap();
    for error in [on_pool, in_transaction] {
        assert!(error.contains("This ticket wasn't written") && !error.contains("Nothing"), "{error}");
    }
    assert_eq!((database.count("requests").await, database.count("desk_tickets").await), (2, 0));
}
