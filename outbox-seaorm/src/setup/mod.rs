//! Finds setups of a database with which events would be hidden, stuck or out of order. A start, relays and `outbox doctor` report
//! them, according to their [`Impact`].
//!
//! `store/upkeep/risks.rs` has the checks of a start, and `store/upkeep/check.rs` those of a relay, which repeats the checks for
//! truncated tables, sequences and row-level security every ten seconds. To repair a sequence that is behind, it locks the table,
//! advances the sequence, and gives new ids to the ordered rows that were stored meanwhile.

mod citus;
mod postgres;
mod sequence;
mod server;
mod tables;

pub(crate) use citus::citus;
pub(crate) use postgres::{encoding, is_only_in_later_schema, row_security, search_path};
pub(crate) use sequence::{
    CheckingSession, Sequence, SequenceReport, cached_sequences, has_grown_since, ids, read_sequences,
    sequences,
};
pub(crate) use server::{server_kind, temporary_folder};
pub(crate) use tables::{lacks_rows, lanes, other_engines, storage, unique_index, unlogged_tables};

use crate::sql::{
    names::TableNames,
    template::{Param, Params, statement},
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, QueryResult};
use std::fmt;

/// How a setup problem affects a relay, ordered from worst to mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Impact {
    /// The relay refuses to start, or becomes unhealthy if it is already running.
    Fatal,
    /// The relay runs, but probably sees no rows, so it is unhealthy.
    Unhealthy,
    /// Events can be lost, repeated or reordered. A start fails unless that is accepted, and a running relay continues.
    Risk,
    /// Nothing is lost. The relay logs a warning.
    Warning,
}

/// A problem of the database setup, with the texts for a finding of `outbox doctor`.
#[derive(Clone, Debug)]
pub(crate) struct SetupProblem {
    pub(crate) code: &'static str,
    /// What has the problem, for accepting it as a risk.
    pub(crate) subject: String,
    pub(crate) impact: Impact,
    pub(crate) what: String,
    pub(crate) why: &'static str,
    pub(crate) fix: String,
}

impl fmt::Display for SetupProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, so {}; {}", self.what, self.why, self.fix)
    }
}

pub(crate) type SetupResult = Result<Vec<SetupProblem>, DbErr>;

/// The connection and the table names that setup checks run on.
pub(crate) struct CheckTarget<'a, C> {
    pub(crate) db: &'a C,
    pub(crate) tables: TableNames,
}

impl<C: ConnectionTrait> CheckTarget<'_, C> {
    fn is_postgres(&self) -> bool {
        self.db.get_database_backend() == DbBackend::Postgres
    }

    fn quoted(&self, table: &str) -> String {
        self.tables.for_backend(self.db.get_database_backend()).qualified(table)
    }

    fn params_of(&self, table: &str) -> Params {
        let params = Params::default().with("table", self.quoted(table)).with("bare", self.tables.raw(table));
        params.with("schema", self.tables.schema_name())
    }

    async fn run(&self, sql: &str, params: &Params) -> Result<Vec<QueryResult>, DbErr> {
        let backend = self.db.get_database_backend();
        self.db.query_all_raw(statement(backend, &self.tables.for_backend(backend), sql, params)).await
    }

    /// Runs a query, in which `:table`, `:bare` and `:schema` name this table.
    async fn query(&self, sql: &str, table: &str) -> Result<Vec<QueryResult>, DbErr> {
        self.run(sql, &self.params_of(table)).await
    }

    /// Runs a query for each of several tables, in one statement. Returns each row with its table, in the order of
    /// `tables`.
    async fn query_each(
        &self,
        sql: &'static str,
        tables: &[&'static str],
    ) -> Result<Vec<(&'static str, QueryResult)>, DbErr> {
        let one = |(table, index): (&&str, i64)| {
            Params::default()
                .with("place", index)
                .with("query", Param::Each(sql, vec![self.params_of(table)]))
        };
        let each = "SELECT q.*, {bigint :place} AS place FROM (:query) AS q";
        let all = Param::Union(each, tables.iter().zip(0..).map(one).collect());
        let mut found = Vec::new();
        for row in self.run(":all", &Params::default().with("all", all)).await? {
            found.push((usize::try_from(row.try_get::<i64>("", "place")?).unwrap_or_default(), row));
        }
        found.sort_by_key(|(index, _)| *index);
        Ok(found.into_iter().map(|(index, row)| (tables[index], row)).collect())
    }

    /// Whether a query about the outbox table returns a row.
    async fn finds(&self, sql: &str) -> Result<bool, DbErr> {
        Ok(!self.query(sql, "outbox").await?.is_empty())
    }
}
