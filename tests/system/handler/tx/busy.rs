use super::*;
use outbox_core::{MessageContext, OutboxStore};
use outbox_tests::{
    database::{Backend, connect},
    events::placed_many,
    for_each_server,
    proxy::Proxy,
    wait::until,
};
use sea_orm::{ConnectOptions, Database, sqlx};
use std::sync::Arc;

for_each_server! {
    a_lost_lease_is_rolled_back,
    a_lost_commit_response_repeats_no_effect,
    a_handler_that_ends_its_transaction_is_found,
    a_failed_call_leaves_nothing_for_the_next_one,
    a_savepoint_that_outlives_its_call_disturbs_no_other,
    all_connections_return_to_the_pool,
    a_hook_sees_each_connection_that_is_taken,
    a_hook_sees_each_connection_that_is_returned,
}

const EVENTS: i32 = 100;

/// Every tenth event.
fn is_odd_one(event: &OrderPlaced) -> bool {
    event.order_id % 10 == 9
}

async fn backlog(database: &TestDatabase) -> Effects<'_> {
    let effects = Effects::new(database).await;
    effects.subject.append(&placed_many(EVENTS)).await;
    effects
}

/// Handles the backlog one event after the other.
async fn pass<A, H: Handler<A>>(effects: &Effects<'_>, handler: H) -> PassReport {
    // Rows that haven't started after half of their lease would be released.
    let config = RelayConfig { concurrency: 1, lease: Duration::from_hours(1), ..impatient() };
    effects.relay(handler).with_config(config).pass().await.unwrap()
}

async fn a_lost_lease_is_rolled_back(database: &TestDatabase) {
    let (effects, other) = (backlog(database).await, database.db.clone());
    let steal = move |event: OrderPlaced, tx: Tx, cx: MessageContext| {
        let other = other.clone();
        async move {
            effect(tx.begin().await?, &event, "steal").await?;
            if is_odd_one(&event) {
                let id = SeaOrmStore::new(other.clone()).find(cx.message_id()).await.unwrap().unwrap().id;
                other
                    .execute_unprepared(&format!(
                        "UPDATE outbox SET lease_token = message_id WHERE id = {id}"
                    ))
                    .await?;
            }
            Fine::Ok(())
        }
    };
    let report = pass(&effects, steal).await;
    assert_eq!((report.dispatched, report.lost, effects.count().await), (90, 10, 90));
}

async fn a_lost_commit_response_repeats_no_effect(database: &TestDatabase) {
    let (mut effects, proxy) = (backlog(database).await, Arc::new(Proxy::before(&database.url).await));
    effects.pool = connect(&proxy.url, 10).await;
    let lose = move |event: OrderPlaced, tx: Tx| {
        let proxy = proxy.clone();
        async move {
            effect(tx.begin().await?, &event, "lose").await?;
            if is_odd_one(&event) {
                proxy.lose_the_next_commits_answer();
            }
            Fine::Ok(())
        }
    };
    assert!(pass(&effects, lose).await.retried > 0);
    pass(&effects, count).await;
    assert_eq!(database.count("outbox WHERE status = 'dispatched'").await, 100);
    assert_eq!(effects.count().await, 100);
}

async fn a_handler_that_ends_its_transaction_is_found(database: &TestDatabase) {
    let effects = backlog(database).await;
    let end = async |event: OrderPlaced, tx: Tx| {
        let tx = tx.begin().await?;
        effect(tx, &event, "end").await?;
        if is_odd_one(&event) {
            tx.execute_unprepared("ROLLBACK").await?;
        }
        Fine::Ok(())
    };
    assert_eq!(pass(&effects, end).await.dispatched, 90);
    assert_eq!(database.count("outbox WHERE error_class = 'uncertain'").await, 10);
    assert_eq!(effects.count().await, 90);
}

async fn a_failed_call_leaves_nothing_for_the_next_one(database: &TestDatabase) {
    let effects = backlog(database).await;
    let fail = async |event: OrderPlaced, tx: Tx| {
        let tx = tx.begin().await?;
        let savepoint = sea_orm::TransactionTrait::begin(tx).await?;
        effect(&savepoint, &event, "undone").await?;
        savepoint.rollback().await?;
        effect(tx, &event, "fail").await?;
        if is_odd_one(&event) { Err(HandlerError::terminal("no")) } else { Ok(()) }
    };
    assert_eq!(pass(&effects, fail).await.dead, 10);
    assert_eq!(effects.count().await, 90);
}

async fn a_savepoint_that_outlives_its_call_disturbs_no_other(database: &TestDatabase) {
    let (effects, left) = (backlog(database).await, Arc::new(std::sync::Mutex::new(None)));
    let leave = move |event: OrderPlaced, tx: Tx| {
        let left = left.clone();
        async move {
            let tx = tx.begin().await?;
            effect(tx, &event, "leave").await?;
            let savepoint =
                if is_odd_one(&event) { Some(sea_orm::TransactionTrait::begin(tx).await?) } else { None };
            // Drops that of the call before.
            *left.lock().unwrap() = savepoint;
            Fine::Ok(())
        }
    };
    assert_eq!(pass(&effects, leave).await.dispatched, 90);
    assert_eq!(effects.count().await, 90);
}

async fn all_connections_return_to_the_pool(database: &TestDatabase) {
    let effects = backlog(database).await;
    let relay = effects.relay(count);
    assert_eq!(relay.pass().await.unwrap().dispatched, 100);
    let is_whole = async || {
        if database.backend == Backend::Postgres {
            let pool = effects.pool.get_postgres_connection_pool();
            return pool.num_idle() == pool.size() as usize;
        }
        let pool = effects.pool.get_mysql_connection_pool();
        pool.num_idle() == pool.size() as usize
    };
    until("all connections are back", is_whole).await;
    // None of them is in a transaction.
    for _ in 0..10 {
        effects.pool.execute_unprepared("INSERT INTO effects VALUES ('later', 0)").await.unwrap();
    }
    assert_eq!(effects.count().await, 110);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn an_error_of_the_commit_is_no_lost_lease() {
    let database = TestDatabase::ready(Backend::Postgres, "tx::busy::deferred").await;
    let effects = backlog(&database).await;
    let check = "CREATE FUNCTION check_effect() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            PERFORM CAST(NEW.handler AS integer); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER check_effect AFTER INSERT ON effects DEFERRABLE INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.order_id % 10 = 9) EXECUTE FUNCTION check_effect()";
    database.db.execute_unprepared(check).await.unwrap();
    assert_eq!(pass(&effects, count).await.dispatched, 90);
    assert_eq!(
        database.count("outbox WHERE last_error LIKE '%invalid input syntax for type integer%'").await,
        10
    );
    database.drop().await;
}

tokio::task_local! {
    static TENANT: i32;
}

/// Sets a variable of the session, and reads it.
fn tenant_sql(backend: Backend, tenant: i32) -> (String, &'static str) {
    match backend {
        Backend::Postgres => (
            format!("SET app.tenant = {tenant}"),
            "CAST(COALESCE(current_setting('app.tenant', true), '0') AS int)",
        ),
        _ => (format!("SET @tenant = {tenant}"), "COALESCE(@tenant, 0)"),
    }
}

/// A pool that sets the tenant of the current task when a connection is taken, or removes it when that is returned.
async fn pool_with_hook(database: &TestDatabase, when_taken: bool) -> DatabaseConnection {
    let (mut options, backend) = (ConnectOptions::new(&database.url), database.backend);
    macro_rules! hooks {
        ($pool:ident) => {{
            let set =
                move || sqlx::AssertSqlSafe(tenant_sql(backend, TENANT.try_with(|id| *id).unwrap_or(0)).0);
            if when_taken {
                $pool
                    .after_connect(move |db, _| {
                        Box::pin(async move { sqlx::raw_sql(set()).execute(db).await.map(drop) })
                    })
                    .before_acquire(move |db, _| {
                        Box::pin(async move { sqlx::raw_sql(set()).execute(db).await.map(|_| true) })
                    })
            } else {
                $pool.after_release(move |db, _| {
                    Box::pin(async move { sqlx::raw_sql(set()).execute(db).await.map(|_| true) })
                })
            }
        }};
    }
    options.sqlx_logging(false);
    options
        .map_sqlx_postgres_pool_opts(move |pool| hooks!(pool))
        .map_sqlx_mysql_pool_opts(move |pool| hooks!(pool));
    Database::connect(options).await.unwrap()
}

async fn a_hook_sees_each_connection_that_is_taken(database: &TestDatabase) {
    let (mut effects, backend) = (backlog(database).await, database.backend);
    effects.pool = pool_with_hook(database, true).await;
    let write = move |event: OrderPlaced, tx: Tx| async move {
        let tx = TENANT.scope(event.order_id, tx.begin()).await?;
        tx.execute_unprepared(&format!("INSERT INTO effects VALUES ('taken', {})", tenant_sql(backend, 0).1))
            .await?;
        Fine::Ok(())
    };
    assert_eq!(pass(&effects, write).await.dispatched, 100);
    assert_eq!(database.count("(SELECT DISTINCT order_id FROM effects) AS tenants").await, 100);
}

async fn a_hook_sees_each_connection_that_is_returned(database: &TestDatabase) {
    let (mut effects, backend) = (backlog(database).await, database.backend);
    effects.pool = pool_with_hook(database, false).await;
    let write = move |_: OrderPlaced, tx: Tx| async move {
        let (set, tenant) = tenant_sql(backend, 7);
        let sql = format!("INSERT INTO effects VALUES ('returned', {tenant}); {set}");
        tx.begin().await?.execute_unprepared(&sql).await?;
        Fine::Ok(())
    };
    assert_eq!(pass(&effects, write).await.dispatched, 100);
    assert_eq!(database.count("effects WHERE order_id = 0").await, 100);
}
