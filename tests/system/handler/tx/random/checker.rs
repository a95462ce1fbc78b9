//! The promises for a round of random handlers.

use super::{Calls, POOL, Program, Written};
use outbox_tests::{
    database::{Backend, TestDatabase},
    wait::until,
};
use sea_orm::{ConnectionTrait, Statement};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// What is in the database after a round.
pub(super) struct Stored {
    /// The steps whose orders are stored, by their owner and call.
    orders: BTreeMap<String, BTreeMap<u32, BTreeSet<usize>>>,
    /// The class and error of each dead letter, by its payload.
    dead: BTreeMap<String, String>,
    plain: BTreeSet<i32>,
    /// The owner of each order that was saved with an event.
    saved: BTreeMap<i32, String>,
    /// The orders whose event is stored.
    events: BTreeSet<i32>,
}

impl Stored {
    pub(super) async fn read(database: &TestDatabase) -> Self {
        let backend = database.db.get_database_backend();
        let rows =
            async |sql: &str| database.db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
        let text =
            |row: &sea_orm::QueryResult, column: usize| row.try_get_by_index::<String>(column).unwrap();
        let (mut orders, mut saved) = (BTreeMap::<_, BTreeMap<_, BTreeSet<_>>>::new(), BTreeMap::new());
        for row in rows("SELECT code, status, id FROM orders").await {
            let Written { owner, call, step } = Written::parse(&text(&row, 0));
            if text(&row, 1) == "placed" {
                saved.insert(row.try_get_by_index(2).unwrap(), owner.clone());
            }
            orders.entry(owner).or_default().entry(call).or_default().insert(step);
        }
        let payload = if database.backend == Backend::Postgres { "CAST(payload AS text)" } else { "payload" };
        let dead_of =
            |table| format!("SELECT {payload}, error_class, last_error FROM {table} WHERE status = 'dead'");
        let dead = rows(&["outbox", "outbox_deliveries"].map(dead_of).join(" UNION ALL ")).await;
        let events = rows("SELECT aggregate_id FROM outbox WHERE aggregate_type = 'order'").await;
        let plain = rows("SELECT order_id FROM effects").await;
        Self {
            orders,
            dead: dead
                .iter()
                .map(|row| (text(row, 0), format!("{}: {}", text(row, 1), text(row, 2))))
                .collect(),
            plain: plain.iter().map(|row| row.try_get_by_index(0).unwrap()).collect(),
            saved,
            events: events.iter().map(|row| text(row, 0).parse().unwrap()).collect(),
        }
    }

    /// Each write that returned `Ok` is stored.
    pub(super) fn lost_writes(&self, inserted: &BTreeSet<i32>) -> Option<String> {
        let lost = inserted.difference(&self.plain).count();
        (lost > 0).then(|| format!("{lost} of {} plain INSERTs returned Ok and are lost", inserted.len()))
    }

    fn calls_of(&self, owner: &str) -> Vec<(u32, BTreeSet<usize>)> {
        self.orders.get(owner).cloned().unwrap_or_default().into_iter().collect()
    }

    fn lacks_events(&self, owner: &str) -> bool {
        self.saved.iter().any(|(order, saver)| saver == owner && !self.events.contains(order))
    }

    /// A well-behaved handler commits once, and all of its writes.
    pub(super) fn check_good(&self, number: u32) -> Option<String> {
        let owner = format!("good{number}");
        let (calls, dead) = (self.calls_of(&owner), self.dead.get(&format!(r#"{{"text":"{number}"}}"#)));
        let is_right = matches!(&calls[..], [(_, steps)] if steps.len() == 2) && !self.lacks_events(&owner);
        (!is_right || dead.is_some())
            .then(|| format!("a well-behaved handler has stored {calls:?}; dead: {dead:?}"))
    }

    /// At most one call has stored anything. Unless the event is uncertain, that is all which the call has written.
    pub(super) fn check_random(&self, seed: u32, calls: &Calls) -> Option<String> {
        let (owner, program) = (format!("seed{seed}"), Program::of(seed, calls.backend));
        let (stored, succeeded) = (self.calls_of(&owner), calls.succeeded.lock().unwrap());
        let last = succeeded.values().rfind(|(of, _)| *of == seed);
        let fault = match (&stored[..], self.dead.get(&format!(r#"{{"number":{seed}}}"#))) {
            ([_, _, ..], _) => "several calls have stored something".to_owned(),
            (_, Some(error)) if error.starts_with("uncertain") && program.may_end_its_transaction() => {
                return None;
            }
            (_, Some(error)) => format!("it is a dead letter ({error})"),
            _ if self.lacks_events(&owner) => "a save has lost its event".to_owned(),
            ([], None) if last.is_some_and(|(_, writes)| writes.certain.is_empty()) => return None,
            ([], None) => "no call has stored anything".to_owned(),
            ([(call, steps)], None) => match succeeded.get(call) {
                Some((_, writes)) if steps - &writes.possible == writes.certain => return None,
                writes => format!("the call has written {writes:?}"),
            },
        };
        Some(format!("seed {seed}: {fault}. Stored: {stored:?}. {program:?}"))
    }
}

/// Returns when there are more sessions than the manual allows. Those that were just closed can be listed for a moment.
pub(super) async fn too_many_sessions(database: &TestDatabase) -> i64 {
    // The store and the `HandlerPool` may open three more each.
    let allowed = i64::from(POOL) + 2 * 3;
    let mut times = 0;
    if database.backend == Backend::Sqlite {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let sessions = database.other_sessions().await;
        times = if sessions > allowed { times + 1 } else { 0 };
        if times == 5 {
            return sessions;
        }
    }
}

/// No call has left a statement, a transaction or a lock behind, although the pool is still open.
pub(super) async fn until_no_session_is_left(database: &TestDatabase) {
    // Only the test itself has a transaction.
    let on_postgres = "pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
        AND (state <> 'idle' AND query NOT LIKE '%n = 1%' OR pid IN (SELECT pid FROM pg_locks WHERE locktype = 'advisory'))";
    let on_mysql = "(SELECT 0 AS n UNION SELECT 1 UNION SELECT 2 UNION SELECT 3) AS locks WHERE IS_USED_LOCK(CONCAT(DATABASE(), n))";
    if database.backend != Backend::Sqlite {
        let left = if database.backend == Backend::Postgres { on_postgres } else { on_mysql };
        until("no session or lock is left", async || database.count(left).await == 0).await;
        until("no session waits", async || database.waiting_sessions().await == 0).await;
    }
    let locks = "UPDATE counters SET n = 0 WHERE id = 1; UPDATE counters SET n = 0 WHERE id = 2";
    database.db.execute_unprepared(locks).await.unwrap();
}
