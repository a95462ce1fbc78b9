//! Finds set-ups of a database with which events would be hidden, stuck or out of order.
//!
//! [`checks`] lists the checks of a start, a relay and `outbox doctor`. What a relay can repair isn't in that list, because it mustn't
//! fail a start: `store/upkeep/check.rs` looks for truncated tables and sequences that are behind every ten seconds. To repair such a
//! sequence, it locks the table, advances the sequence, and gives new ids to the ordered rows that were stored meanwhile.

mod citus;
mod postgres;
mod sequence;
mod server;
mod tables;

pub(crate) use postgres::{hides_all_events, is_only_in_later_schema, row_security};
pub(crate) use sequence::{CheckingSession, SequenceReport, has_grown_since, ids, read_sequences};
pub(crate) use server::temporary_folder;
pub(crate) use tables::{lacks_rows, lanes, unique_index};

use crate::sql::{
    names::TableNames,
    template::{Param, Params, statement},
};
use outbox_core::SetupRisk;
use sea_orm::{
    ConnectionTrait,
    DatabaseBackend::{MySql, Postgres},
    DbBackend, DbErr, QueryResult,
};

/// Joins what was found and its consequence in the problem of a risk. The doctor prints the two apart.
pub(crate) const CONSEQUENCE: &str = ", so ";

const MIGRATE: &str = "run `outbox migrate up` as the owner of the tables";

pub(crate) type SetupResult = Result<Vec<SetupRisk>, DbErr>;

/// A search for risks of the outbox's tables or their server. It only reads the catalogue, or rows that `outbox_viewer` may read, and
/// keeps no state in its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Server,
    SafeUpdates,
    Storage,
    Citus,
    Encoding,
    RowSecurity,
    SequenceCaches,
    SearchPath,
}

const CHECKS: [(Check, &str, &[DbBackend]); 8] = [
    (Check::Server, "the kind of server", &[Postgres, MySql]),
    (Check::SafeUpdates, "safe updates", &[MySql]),
    (Check::Storage, "the storage of the tables", &[Postgres, MySql]),
    (Check::Citus, "distributed tables", &[Postgres]),
    (Check::Encoding, "the encoding", &[Postgres]),
    (Check::RowSecurity, "row-level security", &[Postgres]),
    (Check::SequenceCaches, "the caches of sequences", &[Postgres]),
    (Check::SearchPath, "the search path", &[Postgres]),
];

/// Returns the checks for a kind of database, each with what it examines.
pub(crate) fn checks(backend: DbBackend) -> Vec<(Check, &'static str)> {
    let applicable = CHECKS.into_iter().filter(|(.., backends)| backends.contains(&backend));
    applicable.map(|(check, what, _)| (check, what)).collect()
}

impl Check {
    /// Whether its risks also concern a process that only saves.
    pub(crate) fn concerns_saves(self) -> bool {
        !matches!(self, Self::RowSecurity | Self::SafeUpdates)
    }

    /// With `all_logins`, it also warns of other logins that could run a relay.
    pub(crate) async fn run(
        self,
        target: &CheckTarget<'_, impl ConnectionTrait>,
        all_logins: bool,
    ) -> SetupResult {
        match self {
            Self::Server => server::server_kind(target).await,
            Self::SafeUpdates => server::safe_updates(target).await,
            Self::Storage => tables::storage(target).await,
            Self::Citus => citus::citus(target).await,
            Self::Encoding => postgres::encoding(target).await,
            Self::RowSecurity => row_security(target, all_logins).await,
            Self::SequenceCaches => sequence::caches(target).await,
            Self::SearchPath => postgres::search_path(target).await,
        }
    }
}

fn risk(code: &'static str, subject: &str, what: &str, why: &str, fix: &str) -> SetupRisk {
    SetupRisk::new(code, subject, [what, CONSEQUENCE, why].concat(), fix)
}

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
