//! The costs of the README's set-up. `docs/costs.md` has the expected figures, so a change that raises one has to edit that page.

/// Connections during a burst, after it, and after a shutdown.
mod connections;

/// Statements for each kind of handler, and for a start.
mod handlers;

/// Statements and reads of a poll.
mod polls;

/// Counts the rows that a database reads.
mod reads;

/// Reads of operators and upkeep, which must follow what they select.
mod scans;

/// Statements and wake-ups for each way to save.
mod saves;

/// The figures in the manual.
mod table;

use outbox_tests::{
    database::{Backend, TestDatabase, connect},
    for_each_database,
    statements::Statements,
    wire::Wire,
};
use sea_orm::DatabaseConnection;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};
use table::Table;

for_each_database! {
    saves_cost_what_the_manual_says,
    handlers_cost_what_the_manual_says,
    polls_cost_what_the_manual_says,
    connections_are_as_few_as_the_manual_says,
}

async fn saves_cost_what_the_manual_says(database: &TestDatabase) {
    let mut table = Table::under("Saves", database).await;
    Box::pin(saves::measure(database, &mut table)).await;
    table.assert_matches();
}

async fn handlers_cost_what_the_manual_says(database: &TestDatabase) {
    let mut table = Table::under("Handlers", database).await;
    Box::pin(handlers::measure(database, &mut table)).await;
    table.assert_matches();
}

async fn polls_cost_what_the_manual_says(database: &TestDatabase) {
    let mut table = Table::under("Polls", database).await;
    Box::pin(polls::measure(database, &mut table)).await;
    table.assert_matches();
}

async fn connections_are_as_few_as_the_manual_says(database: &TestDatabase) {
    let mut table = Table::under("Connections", database).await;
    Box::pin(connections::measure(database, &mut table)).await;
    table.assert_matches();
}

/// Counts what a pool and its copies send: round trips except pings to a server, and SeaORM's statements on SQLite.
#[derive(Clone)]
enum Meter {
    Server(Wire),
    Sqlite(Statements, Arc<AtomicUsize>),
}

impl Meter {
    async fn connect(database: &TestDatabase, connections: u32) -> (Self, DatabaseConnection) {
        if database.backend == Backend::Sqlite {
            let mut db = connect(&database.url, connections).await;
            return (Self::Sqlite(Statements::listen(&mut db), Arc::default()), db);
        }
        let wire = Wire::before(&database.url).await;
        let db = connect(&wire.url, connections).await;
        (Self::Server(wire), db)
    }

    fn total(&self) -> usize {
        match self {
            Self::Server(wire) => wire.statements(),
            Self::Sqlite(statements, total) => {
                total.fetch_add(statements.take().len(), SeqCst);
                total.load(SeqCst)
            }
        }
    }
}
