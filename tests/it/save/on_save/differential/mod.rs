//! Runs random programs of SeaORM calls in two databases, with and without `#[on_save]`.
//!
//! Rows and results must be the same, and the events must rebuild the tables. `World::write` and `plain` have the
//! differences that the manual names. `OUTBOX_TEST_SAVE_SEEDS` chooses the seeds: a number, or a range such as `100..200`.
//! Every third program runs with snapshot isolation.

mod bulk;
mod hooked;
mod plain;
mod program;

use super::{open_session, watch::findings};
use outbox_seaorm::{OutboxEvent, SaveError, testing::watch_writes};
use outbox_tests::{
    database::{Backend, TestDatabase},
    for_each_database,
    subject::{Sql, Subject},
    wait::until,
};
use plain::calls::Answer;
use program::{LABELS, Step, Write, program};
use schemars::JsonSchema;
use sea_orm::{
    ConnectionTrait, DatabaseConnection, DatabaseTransaction, DbErr, EntityName, EntityTrait, Iterable,
    ModelTrait, TransactionTrait,
};
use serde::{Deserialize, Serialize};
use std::{cell::Cell, collections::BTreeSet};

for_each_database! {
    random_saves_do_the_same_with_events_and_the_events_are_true,
    a_watch_accepts_random_saves_and_finds_a_raw_update_after_them,
}

const SEEDS: u32 = 16;

/// Programs in which a statement meets rows that another transaction has changed since the snapshot.
const SNAPSHOT_SEEDS: [u32; 6] = [116, 749, 1328, 1496, 1577, 1985];

/// Programs in which an upsert has to wait for a row that it doesn't update, or takes a value before it is given up.
const UPSERT_SEEDS: [u32; 4] = [650, 1165, 1183, 1840];

fn seeds() -> BTreeSet<u32> {
    outbox_tests::seeds::chosen_by("OUTBOX_TEST_SAVE_SEEDS", 0..SEEDS)
        .chain(SNAPSHOT_SEEDS)
        .chain(UPSERT_SEEDS)
        .collect()
}

#[derive(Debug, Serialize, Deserialize, JsonSchema, OutboxEvent)]
#[outbox(name = "differential.row-changed", version = 1)]
struct RowChanged {
    before: Option<String>,
    after: Option<String>,
}

fn describe<M: ModelTrait>(model: &M) -> String {
    let values = <M::Entity as EntityTrait>::Column::iter().map(|column| model.get(column).to_string());
    format!("{} {}", M::Entity::default().table_name(), values.collect::<Vec<_>>().join(" "))
}

async fn random_saves_do_the_same_with_events_and_the_events_are_true(database: &TestDatabase) {
    let other = TestDatabase::empty(database.backend, "save::differential::plain").await;
    hooked::calls::create_tables(&database.db).await;
    plain::calls::create_tables(&other.db).await;
    let mut faults = Vec::new();
    for seed in seeds() {
        let steps = program(seed, database.backend == Backend::Sqlite);
        let mut hooked = World::open(database, true, seed % 3 == 2).await;
        let mut plain = World::open(&other, false, seed % 3 == 2).await;
        let compared = Box::pin(compare(&mut hooked, &mut plain, &steps)).await;
        hooked.close().await;
        plain.close().await;
        let found = [compared.err(), replay(database).await.err()].into_iter().flatten();
        faults.extend(found.map(|fault| format!("seed {seed}: {fault}")));
        hooked.clear().await;
        plain.clear().await;
    }
    other.drop().await;
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

async fn a_watch_accepts_random_saves_and_finds_a_raw_update_after_them(database: &TestDatabase) {
    hooked::calls::create_tables(&database.db).await;
    let mut with_rows = 0;
    for seed in outbox_tests::seeds::chosen_by("OUTBOX_TEST_SAVE_SEEDS", 0..SEEDS / 2) {
        let watch = watch_writes(&database.db).await.unwrap();
        let mut world = World::open(database, true, seed % 3 == 2).await;
        for (session, step) in &program(seed, database.backend == Backend::Sqlite) {
            if !world.has_conflict {
                Box::pin(world.run(*session, step)).await;
            }
        }
        world.close().await;
        assert_eq!(findings(&watch).await, [""; 0], "seed {seed}");

        let raw = "UPDATE articles SET title = 'raw'; UPDATE comments SET text = 'raw'; UPDATE products SET stock = -1";
        database.db.execute_unprepared(raw).await.unwrap();
        let found = findings(&watch).await;
        for (entity, column) in [("article", "title"), ("comment", "text"), ("product", "stock")] {
            let is_own =
                |line: &&String| line.starts_with(entity) && line.ends_with(&format!(": changed {column}"));
            let count = i64::try_from(found.iter().filter(is_own).count()).unwrap();
            assert_eq!(count, database.count(&format!("{entity}s")).await, "seed {seed}: {found:?}");
        }
        with_rows += u32::from(!found.is_empty());
        world.clear().await;
        database.db.execute_unprepared("DELETE FROM outbox_test_journal").await.unwrap();
    }
    assert!(with_rows > 0);
}

async fn compare(
    hooked: &mut World<'_>,
    plain: &mut World<'_>,
    steps: &[(usize, Step)],
) -> Result<(), String> {
    for (place, (session, step)) in steps.iter().enumerate() {
        // There, SeaORM reads an updated row back from the transaction's snapshot. It can be older, or missing.
        let has_snapshot = plain.database.backend == Backend::MySql && !plain.sessions[*session].is_empty();
        let (ours, expected) = (hooked.run(*session, step).await, plain.run(*session, step).await);
        // SeaORM's transaction has lost a conflict, and would be repeated.
        if plain.has_conflict {
            return Ok(());
        }
        if has_snapshot && ours != expected && plain.is_stale(*session, step).await {
            return Ok(());
        }
        if kinds(&ours) != kinds(&expected) {
            return Err(format!("{ours:?} instead of {expected:?} after {:?}", &steps[..=place]));
        }
    }
    let ours = comparable(hooked::calls::rows(&hooked.database.db).await);
    let expected = comparable(plain::calls::rows(&plain.database.db).await);
    if ours == expected {
        Ok(())
    } else {
        Err(format!("the rows are {ours:?} instead of {expected:?} after {steps:?}"))
    }
}

/// Reads the engine's status on MySQL, because `waiting_sessions` takes a quarter of a second there.
async fn has_waiting_session(database: &TestDatabase) -> bool {
    if database.backend != Backend::MySql {
        return database.waiting_sessions().await > 0;
    }
    let show = sea_orm::Statement::from_string(sea_orm::DbBackend::MySql, "SHOW ENGINE INNODB STATUS");
    let status: Vec<u8> =
        database.db.query_one_raw(show).await.unwrap().unwrap().try_get_by_index(2).unwrap();
    let url = url::Url::parse(&database.url).unwrap();
    let is_here = |wait: &str| wait.lines().nth(1).is_some_and(|lock| lock.contains(&url.path()[1..]));
    String::from_utf8_lossy(&status).split("TRX HAS BEEN WAITING").skip(1).any(is_here)
}

fn is_conflict(error: &DbErr) -> bool {
    SaveError::from(error.clone()).is_transient()
}

fn any_conflict(answers: &[Answer]) -> bool {
    answers.iter().any(|answer| answer.as_ref().is_err_and(is_conflict))
}

/// The errors of a database name the database, and so differ.
fn kinds(answers: &[Answer]) -> Vec<Result<String, String>> {
    let kind = |error: &DbErr| match error {
        DbErr::Exec(_) | DbErr::Query(_) => {
            format!("{:?}", error.sql_err().as_ref().map(std::mem::discriminant))
        }
        error => error.to_string(),
    };
    answers.iter().map(|answer| answer.as_ref().cloned().map_err(kind)).collect()
}

/// Leaves out the generated ids of comments.
fn comparable(mut rows: Vec<String>) -> Vec<String> {
    for row in rows.iter_mut().filter(|row| row.starts_with("comments")) {
        *row = format!("comments {}", row.splitn(3, ' ').last().unwrap());
    }
    rows.sort();
    rows
}

/// Applies the events to empty tables. Each must begin with the row that the last one has left.
async fn replay(database: &TestDatabase) -> Result<(), String> {
    let key = |row: &str| row.split(" '").next().unwrap().to_owned();
    let mut rows = BTreeSet::<String>::new();
    for stored in Sql::new(database).rows().await {
        let event: RowChanged = serde_json::from_str(&stored.envelope.payload).unwrap();
        let has_begun = event.before.as_ref().is_none_or(|before| rows.remove(before));
        let is_twice =
            event.after.as_ref().is_some_and(|after| rows.iter().any(|row| key(row) == key(after)));
        if !has_begun || is_twice || event.before == event.after {
            return Err(format!("{event:?} didn't happen"));
        }
        rows.extend(event.after);
    }
    let mut stored = BTreeSet::from_iter(hooked::calls::rows(&database.db).await);
    stored.retain(|row| !row.starts_with("labels"));
    if rows == stored { Ok(()) } else { Err(format!("the events give {rows:?} instead of {stored:?}")) }
}

/// A database, with the open transactions and savepoints of two sessions.
struct World<'a> {
    database: &'a TestDatabase,
    has_events: bool,
    pools: [DatabaseConnection; 2],
    sessions: [Vec<DatabaseTransaction>; 2],
    /// Whether a write has failed with a serialisation failure or a deadlock.
    has_conflict: bool,
}

impl<'a> World<'a> {
    async fn open(database: &'a TestDatabase, has_events: bool, is_strict: bool) -> Self {
        let pools = [open_session(database, is_strict).await, open_session(database, is_strict).await];
        Self { database, has_events, pools, sessions: Default::default(), has_conflict: false }
    }

    async fn run(&mut self, session: usize, step: &Step) -> Vec<Answer> {
        let answers = self.answer(session, step).await;
        self.has_conflict |= any_conflict(&answers);
        answers
    }

    async fn answer(&mut self, session: usize, step: &Step) -> Vec<Answer> {
        let open = &mut self.sessions[session];
        let result = match (step, open.last()) {
            (Step::Begin, None) => self.pools[session].begin().await.map(|tx| open.push(tx)),
            (Step::Begin, Some(tx)) => tx.begin().await.map(|savepoint| open.push(savepoint)),
            (Step::Commit, _) => open.pop().unwrap().commit().await,
            (Step::Rollback, _) => open.pop().unwrap().rollback().await,
            (Step::Read, tx) => tx.unwrap().execute_unprepared("SELECT * FROM articles").await.map(drop),
            (Step::Write(write), _) => return Box::pin(self.write(session, write)).await,
            (Step::Overlap(writes), _) => return Box::pin(self.overlap(session, writes)).await,
        };
        vec![result.map(|()| String::new())]
    }

    async fn overlap(&mut self, session: usize, [first, second]: &[Write; 2]) -> Vec<Answer> {
        self.sessions[session].push(self.pools[session].begin().await.unwrap());
        let first = self.write(session, first).await;
        let tx = self.sessions[session].pop().unwrap();
        if !self.database.backend.has_concurrent_writers() {
            tx.commit().await.unwrap();
            return [first, self.write(1 - session, second).await].concat();
        }
        let has_ended = Cell::new(false);
        let second = async {
            let answers = self.write(1 - session, second).await;
            has_ended.set(true);
            answers
        };
        let commit = async {
            let is_idle = async || has_ended.get() || has_waiting_session(self.database).await;
            until("the second write waits or has ended", is_idle).await;
            tx.commit().await.unwrap();
        };
        [first, tokio::join!(second, commit).0].concat()
    }

    async fn write(&self, session: usize, write: &Write) -> Vec<Answer> {
        let db = &self.pools[session];
        let tx = self.sessions[session].last();
        let is_postgres = self.database.backend == Backend::Postgres;
        let around = match tx {
            None if self.has_events => return hooked::calls::call(db, write).await,
            // On a pool, a save with events is one transaction, so an error of a hook undoes it.
            None => db.begin().await.unwrap(),
            // A failed statement ends a transaction of PostgreSQL, unless it is that of a method with events.
            Some(tx) if is_postgres && (!self.has_events || matches!(write, Write::Generic(..))) => {
                tx.begin().await.unwrap()
            }
            Some(tx) => return self.call(tx, write).await,
        };
        let answers = self.call(&around, write).await;
        let undoes = |error: &DbErr| tx.is_none() || error.sql_err().is_some() || is_conflict(error);
        if answers.iter().any(|answer| answer.as_ref().is_err_and(undoes)) {
            // A conflict on MySQL removes SeaORM's own savepoints, and its rollback then fails.
            let ended = around.rollback().await;
            assert!(ended.is_ok() || any_conflict(&answers), "{ended:?} after {answers:?}");
        } else {
            around.commit().await.unwrap();
        }
        answers
    }

    async fn call(&self, tx: &DatabaseTransaction, write: &Write) -> Vec<Answer> {
        if self.has_events {
            Box::pin(hooked::calls::call(tx, write)).await
        } else {
            Box::pin(plain::calls::call(tx, write)).await
        }
    }

    /// Whether SeaORM has given a row to the hooks and the caller that isn't the stored one. Nothing after that can be compared.
    async fn is_stale(&mut self, session: usize, step: &Step) -> bool {
        let (Step::Write(Write::Article(_, id, _) | Write::Nested { id, .. }), Some(tx)) =
            (step, self.sessions[session].last())
        else {
            return false;
        };
        let mut titles = Vec::new();
        for lock in ["", " FOR UPDATE"] {
            let sql = format!("SELECT title FROM articles WHERE id = {id}{lock}");
            let row = tx.query_one_raw(sea_orm::Statement::from_string(tx.get_database_backend(), sql)).await;
            // Snapshot isolation refuses to lock a stale row.
            if row.as_ref().is_err_and(is_conflict) {
                self.has_conflict = true;
                return true;
            }
            titles.push(row.unwrap().map(|row| row.try_get_by_index::<String>(0).unwrap()));
        }
        titles[0] != titles[1]
    }

    /// Ends what a comparison has left open. It commits if it can, so that all events are checked.
    async fn close(&mut self) {
        for (open, pool) in self.sessions.iter_mut().zip(&self.pools) {
            while let Some(tx) = open.pop() {
                let ended = tx.commit().await;
                assert!(ended.is_ok() || self.has_conflict, "{ended:?}");
            }
            pool.close_by_ref().await.unwrap();
        }
    }

    async fn clear(&self) {
        // If a snapshot has two rows with one key, a foreign key check finds the one that is stored first. So both databases
        // need the same layout, whenever autovacuum has run.
        if self.database.backend == Backend::Postgres {
            self.database
                .db
                .execute_unprepared("TRUNCATE products, links, comments, articles")
                .await
                .unwrap();
        }
        let outbox = if self.has_events { "DELETE FROM outbox;" } else { "" };
        let sql = format!(
            "{outbox} DELETE FROM products; DELETE FROM links; DELETE FROM comments; DELETE FROM articles; DELETE FROM labels WHERE id > {LABELS}"
        );
        self.database.db.execute_unprepared(&sql).await.unwrap();
    }
}
