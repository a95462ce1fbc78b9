//! Records SQL statements.

use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

/// The statements of one pool, in order, without BEGIN, COMMIT and savepoints.
#[derive(Clone, Debug, Default)]
pub struct Statements(Arc<Mutex<Vec<Statement>>>);

impl Statements {
    /// Starts recording. Clones of `db` that were made before are not recorded.
    pub fn listen(db: &mut DatabaseConnection) -> Self {
        let statements = Self::default();
        let sink = statements.clone();
        db.set_metric_callback(move |info| {
            sink.0.lock().unwrap().push(info.statement.clone());
        });
        statements
    }

    /// Returns and clears the recorded statements.
    ///
    /// # Panics
    ///
    /// If a recording thread panicked.
    pub fn take(&self) -> Vec<String> {
        self.take_unfilled().into_iter().map(|statement| statement.sql).collect()
    }

    /// Like [`take`](Self::take), with the values inserted into the text.
    ///
    /// # Panics
    ///
    /// As [`take`](Self::take).
    pub fn take_filled(&self) -> Vec<String> {
        self.take_unfilled().iter().map(Statement::to_string).collect()
    }

    /// Like [`take_filled`](Self::take_filled), with one statement for each distinct text.
    ///
    /// # Panics
    ///
    /// As [`take`](Self::take).
    pub fn take_each(&self) -> Vec<String> {
        let all = self.take_unfilled();
        let each: BTreeMap<_, _> = all.iter().map(|statement| (&statement.sql, statement)).collect();
        each.into_values().map(Statement::to_string).collect()
    }

    fn take_unfilled(&self) -> Vec<Statement> {
        std::mem::take(&mut *self.0.lock().unwrap())
    }
}

/// The number of rows that a connection to MySQL has read so far.
pub async fn rows_read(db: &DatabaseConnection) -> i64 {
    if db.get_database_backend() != DbBackend::MySql {
        return 0;
    }
    let sql = "SHOW SESSION STATUS WHERE Variable_name IN ('Handler_read_key', 'Handler_read_next',
               'Handler_read_first', 'Handler_read_prev', 'Handler_read_rnd', 'Handler_read_rnd_next')";
    let rows = db.query_all_raw(Statement::from_string(DbBackend::MySql, sql)).await.unwrap();
    rows.iter().map(|row| row.try_get_by_index::<String>(1).unwrap().parse::<i64>().unwrap()).sum()
}
