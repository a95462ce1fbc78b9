//! The store of the relay and the operators. `outbox-core` decides what happens to a row; this module writes it.

mod age;
mod claiming;
pub(crate) mod clock;
pub(crate) mod conflict;
pub(crate) mod control;
pub(crate) mod convert;
pub(crate) mod finishing;
mod history;
mod id_order;
mod inbound;
pub(crate) mod operators;
mod outbox_store;
pub(crate) mod pacing;
mod records;
pub(crate) mod unhandled;
pub(crate) mod upkeep;

use crate::{
    connection::{GuardedTransaction, OwnPools, TransactionTimeouts, WatchedPool},
    handler_pool::HandlerPool,
    save::snapshot::despite_snapshot,
    setup::CheckTarget,
    sql::{
        Dialect,
        names::{QuotedNames, TableNames},
        template::{Param, Params, statement},
    },
    store::convert::{outbox_row, store_error},
};
use chrono::DateTime;
use conflict::retried;
use outbox_core::{
    EventName, OutboxRow, StoreError,
    spi::{ClaimRequest, delivery::Table, test_time},
};
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, DbErr, QueryResult, Statement, Value};
use serde_json::json;
use std::{
    borrow::Cow,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    time::Duration,
};

/// The outbox in a database, for a [`Relay`](outbox_core::Relay) or an operator's tool.
///
/// It retries deadlocks, serialization failures and a busy SQLite a few times. On SQLite, run only one relay: there is
/// one writer at a time, so more relays only wait for each other.
#[derive(Clone)]
pub struct SeaOrmStore {
    pub(crate) db: WatchedPool,
    pub(crate) dialect: &'static Dialect,
    pub(crate) names: QuotedNames,
    /// Whether statements outside a transaction are READ COMMITTED. Known after `check`.
    is_read_committed: Arc<AtomicBool>,
    /// Whether received events are recorded in the inbox, to detect duplicates after their rows are deleted.
    keeps_records: Arc<AtomicBool>,
    setup: Arc<upkeep::check::SetupState>,
    ids: Arc<id_order::IdState>,
    control_cache: Arc<control::control_rows::ControlCache>,
    /// The state that is kept between claims: one for the outbox table, and one for the table of deliveries.
    claims: Arc<[ClaimState; 2]>,
    /// When this store last advanced the deletion watermark (the time up to which rows may have been deleted), and
    /// whether the outbox had an archive then.
    deletions_recorded: Arc<Mutex<Option<(tokio::time::Instant, bool)>>>,
    pub(crate) archive: Option<outbox_core::Archive>,
    /// The tables of the service's consumers, unless they have the default names.
    pub(crate) received_tables: Option<TableNames>,
    /// The backfills of this process, if it has any.
    pub(crate) backfills: Option<Arc<control::backfills::BackfillFeed>>,
}

/// State that one claim from a table leaves for the next claims.
#[derive(Debug, Default)]
struct ClaimState {
    /// Whether the next claim without ordering keys forces index scans: the last one found many rows, or rows were deleted.
    has_backlog: AtomicBool,
    /// Whether the stored function that claims ordered rows is missing, or the login may not call it.
    lacks_function: AtomicBool,
    /// The same for the function that adds a report to a claim.
    lacks_report: AtomicBool,
    /// When a claim last timed out waiting for a lock on `outbox_lanes`, whose rows serve as locks for ordering keys.
    lanes_locked_at: Mutex<Option<tokio::time::Instant>>,
    /// Number of upcoming claims that leave half of the ordering keys to other relays, to reduce contention.
    shared_claims: AtomicU8,
    /// The last ordering key that a claim has read while paging through all keys. The next such claim continues after
    /// it.
    key_scan_cursor: Mutex<Option<String>>,
}

impl SeaOrmStore {
    /// The outbox with the default table names. In a service with [`StartOptions`](crate::StartOptions), use its
    /// [`store`](crate::StartOptions::store), which has the names and the archive of the options.
    ///
    /// # Panics
    ///
    /// If the outbox doesn't support the connection's backend. It supports all backends of SeaORM 2.0.
    pub fn new(db: DatabaseConnection) -> Self {
        Self::on_tables(db, TableNames::new())
    }

    pub(crate) fn on_tables(db: DatabaseConnection, tables: TableNames) -> Self {
        let backend = db.get_database_backend();
        match Dialect::of(backend) {
            Ok(dialect) => {
                let is_read_committed = Arc::new(AtomicBool::new(backend == DbBackend::Sqlite));
                let names = tables.for_backend(backend);
                Self {
                    db: WatchedPool::new(db),
                    dialect,
                    names,
                    is_read_committed,
                    keeps_records: Arc::default(),
                    setup: Arc::default(),
                    ids: Arc::default(),
                    control_cache: Arc::default(),
                    claims: Arc::default(),
                    deletions_recorded: Arc::default(),
                    archive: None,
                    received_tables: None,
                    backfills: None,
                }
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Gives the store the pools that [`start`](crate::start()) uses: one for the relay's statements and one for its
    /// [handlers](Self::handler_pool). A backlog then takes no connections from your requests, and the statements of the relay
    /// aren't logged.
    ///
    /// All stores on one pool share them, and their sizes follow that pool's. They have the options and hooks of the
    /// store's connection. While the server's limits leave no capacity for them, the store uses its connection, and logs a warning.
    /// On SQLite, handlers always use the store's connection.
    #[must_use]
    pub async fn with_default_pools(self) -> Self {
        self.with_pools(None, false).await
    }

    /// Like [`with_default_pools`](Self::with_default_pools), but creates pools for this store alone, with `handler_connections` for
    /// its handlers and two to five for the relay. They are used regardless of the server's limits.
    ///
    /// # Panics
    ///
    /// Outside a Tokio runtime, as creating any pool does.
    #[must_use]
    pub fn with_own_pools(self, handler_connections: u32) -> Self {
        let pools = OwnPools::sized(self.connection(), handler_connections);
        self.on_pools(pools)
    }

    fn on_pools(self, pools: Option<Arc<OwnPools>>) -> Self {
        let Some(pools) = pools else { return self };
        Self { db: WatchedPool::of_relay(&pools), ..self }
    }

    /// Gives the store pools with this size for handlers, or the default ones, and compares them with the server's limits.
    pub(crate) async fn with_pools(self, handler_connections: Option<u32>, receives_wakeups: bool) -> Self {
        let pools = match handler_connections {
            Some(connections) => OwnPools::sized(self.connection(), connections),
            None => OwnPools::default_for(self.connection()),
        };
        let budget = pools.as_ref().and_then(|pools| pools.budget.as_ref());
        if let Some(budget) = budget.filter(|_| receives_wakeups && self.dialect.notify.is_some()) {
            budget.add_connection_for_wakeups();
        }
        let store = self.on_pools(pools);
        Box::pin(control::connections::choose_pools(&store)).await;
        store
    }

    /// Returns a store for other tables, on the same pools.
    pub(crate) fn sibling(&self, tables: TableNames) -> Self {
        Self { db: self.db.clone(), ..Self::on_tables(self.connection().clone(), tables) }
    }

    /// Returns the same store on the connections of handlers.
    pub(crate) fn on_pool_of(&self, handlers: &HandlerPool) -> Self {
        Self { db: handlers.db.clone(), ..self.clone() }
    }

    /// Creates the pool for handlers that take a [`Tx`](crate::Tx), for the tables of this store. It uses the store's connection,
    /// unless the store has [pools of its own](Self::with_own_pools).
    pub fn handler_pool(&self) -> HandlerPool {
        let db = self.db.own_pools().map_or_else(|| self.db.clone(), WatchedPool::of_handlers);
        HandlerPool::on(db, self.names.names())
    }

    /// The database connection that the store was created with.
    pub fn connection(&self) -> &DatabaseConnection {
        self.db.own_pools().map_or_else(|| self.db.unwatched(), |pools| &pools.application)
    }

    /// Returns a view of this store whose statements target `table`. The view uses ids and event names as that table
    /// stores them.
    pub(crate) fn of(&self, table: Table) -> Cow<'_, Self> {
        if self.names.table == table {
            return Cow::Borrowed(self);
        }
        Cow::Owned(Self { names: self.names.of(table), ..self.clone() })
    }

    /// Returns parameters that bind `:now` to this store's clock.
    fn now(&self) -> Params {
        self.dialect.at(test_time())
    }

    fn later(&self, span: Duration) -> Param {
        self.dialect.later(test_time(), span)
    }

    fn earlier(&self, span: Duration) -> Param {
        self.dialect.earlier(test_time(), span)
    }

    fn claims(&self) -> &ClaimState {
        &self.claims[self.names.table as usize]
    }

    pub(crate) fn check_target(&self) -> CheckTarget<'_, WatchedPool> {
        CheckTarget { db: &self.db, tables: self.names.names() }
    }

    pub(crate) fn statement(&self, sql: &str, params: &Params) -> Statement {
        statement(self.dialect.backend, &self.names, sql, params)
    }

    /// Returns the parameters with which the doctor's statements find a table in the database's catalogue.
    pub(crate) fn catalogue_params(&self, table: &str) -> Params {
        Params::default()
            .with("table", self.names.qualified(table))
            .with("bare", self.names.names().raw(table))
            .with("schema", self.names.names().schema_name())
    }

    async fn execute(&self, db: &impl ConnectionTrait, sql: &str, params: &Params) -> Result<u64, DbErr> {
        Ok(db.execute_raw(self.statement(sql, params)).await?.rows_affected())
    }

    /// Begins a READ COMMITTED transaction, which the server ends if this process vanishes. Its statements use indexes whatever the
    /// statistics say.
    pub(crate) async fn begin(&self) -> Result<GuardedTransaction, DbErr> {
        self.db.begin(TransactionTimeouts::DEFAULT, self.dialect.index_plans).await
    }

    /// Runs a query that reads a few rows of a large table. On PostgreSQL, it runs in a transaction that forces index
    /// scans.
    pub(crate) async fn search(&self, sql: &str, params: &Params) -> Result<Vec<QueryResult>, DbErr> {
        if self.dialect.index_plans.is_none() {
            return self.db.query_all_raw(self.statement(sql, params)).await;
        }
        let tx = self.begin().await?;
        let rows = tx.query_all_raw(self.statement(sql, params)).await?;
        tx.commit().await?;
        Ok(rows)
    }

    /// Runs a scan that locks the rows it returns, and skips those that are locked. On MySQL, it reads a snapshot, and skips
    /// the rows that have changed since; see the fragment `and_lock_row`.
    pub(crate) async fn scan_and_lock(
        &self,
        tx: &GuardedTransaction,
        sql: &str,
        params: &Params,
    ) -> Result<Vec<QueryResult>, DbErr> {
        despite_snapshot(self.dialect, self.statement(sql, params), |scan| tx.query_all_raw(scan)).await
    }

    /// Begins a transaction with a lock timeout of one second.
    pub(crate) async fn begin_with_lock_timeout(&self) -> Result<GuardedTransaction, DbErr> {
        self.db.begin(TransactionTimeouts::WITH_LOCK_TIMEOUT, self.dialect.index_plans).await
    }

    /// Begins a transaction whose lock timeout also ends the wait for a table, such as one that is being altered.
    pub(crate) async fn begin_with_table_lock_timeout(&self) -> Result<GuardedTransaction, DbErr> {
        self.db.begin(TransactionTimeouts::WITH_TABLE_LOCK_TIMEOUT, self.dialect.index_plans).await
    }

    /// Begins a transaction for a single statement if it needs one: for READ COMMITTED, for index scans if `is_large`,
    /// or for a lock timeout on MySQL.
    async fn begin_single(&self, is_large: bool) -> Result<Option<GuardedTransaction>, DbErr> {
        if is_large && self.dialect.index_plans.is_some() {
            return self.begin().await.map(Some);
        }
        if self.needs_transactions() { self.begin_with_lock_timeout().await.map(Some) } else { Ok(None) }
    }

    /// Whether single statements need a transaction: to run at READ COMMITTED, or to get a lock timeout on MySQL.
    fn needs_transactions(&self) -> bool {
        !self.is_read_committed.load(Ordering::Relaxed) || self.dialect.backend == DbBackend::MySql
    }

    /// Runs one statement at READ COMMITTED, and returns its rows. `is_large` forces index scans.
    async fn query(&self, sql: &str, params: &Params, is_large: bool) -> Result<Vec<QueryResult>, DbErr> {
        let Some(tx) = self.begin_single(is_large).await? else {
            return self.db.query_all_raw(self.statement(sql, params)).await;
        };
        let rows = tx.query_all_raw(self.statement(&with_own_plan(sql), params)).await?;
        tx.commit().await?;
        Ok(rows)
    }

    /// Runs one statement at READ COMMITTED, and returns the number of changed rows. `is_large` forces index scans.
    async fn write(&self, sql: &str, params: &Params, is_large: bool) -> Result<u64, DbErr> {
        let Some(tx) = self.begin_single(is_large).await? else {
            return self.execute(&self.db, sql, params).await;
        };
        let changed = self.execute(&tx, &with_own_plan(sql), params).await?;
        tx.commit().await?;
        Ok(changed)
    }

    /// Reads rows with all their columns. `which` is the SQL after the FROM clause.
    pub(crate) async fn rows(&self, which: &str, params: &Params) -> Result<Vec<OutboxRow>, StoreError> {
        let rows = self.db.query_all_raw(self.statement(&format!("{ROWS} {which}"), params)).await;
        rows.map_err(|error| store_error("read rows", error))?.iter().map(outbox_row).collect()
    }

    /// Returns the parameters of a new lease: its owner, token and expiry.
    fn lease_params(&self, request: &ClaimRequest<'_>) -> Params {
        self.now()
            .with("claimed_by", request.claimed_by)
            .with("token", request.token.0)
            .with("lease_ends", self.later(request.lease))
    }

    /// Returns the earliest due time (`turn_at`) that a claim scans.
    fn since(&self, request: &ClaimRequest<'_>) -> Value {
        self.dialect.time(request.since.unwrap_or(DateTime::UNIX_EPOCH))
    }

    /// Returns all parameters of a claim: the new lease, the event types and the limits.
    fn claim_params(&self, request: &ClaimRequest<'_>) -> Params {
        self.lease_params(request)
            .with("limit", i64::from(request.limit))
            .with("event_limit", i64::from(request.event_limit))
            .with("max_bytes", i64::try_from(request.max_bytes.max(1)).unwrap_or(i64::MAX))
            .with("since", self.since(request))
            .with("routes", route_list(request.routes))
    }
}

/// Returns the JSON that the fragment `{route_list}` reads.
fn route_list(routes: &[EventName]) -> String {
    let route = |(n, route): (usize, &EventName)| json!({ "n": n, "event_type": route.name, "event_version": route.version });
    routes.iter().enumerate().map(route).collect::<serde_json::Value>().to_string()
}

/// Changes the text of a statement, so that it doesn't share its plan with the same statement outside a transaction.
fn with_own_plan(sql: &str) -> String {
    format!("{sql} /* in a transaction */")
}

/// Selects all columns of an [`OutboxRow`].
const ROWS: &str =
    "SELECT {claimed}, status, claimed_by, lease_token, lease_expires_at, available_at, created_at, finished_at,
        error_class, last_error, failing_since, give_up_at, operated_by, operator_reason, resolved_at
      FROM {outbox}";

impl fmt::Debug for SeaOrmStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeaOrmStore")
            .field("backend", &self.dialect.backend)
            .field("names", &self.names)
            .finish_non_exhaustive()
    }
}
