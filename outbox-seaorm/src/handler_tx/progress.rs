//! Stores the progress of a handler in its transaction, if the relay still holds the lease.

use crate::{
    connection::GuardedTransaction,
    handler_pool::HandlerPool,
    save::{OutboxTransaction, transaction::Witness},
    sql::{
        Dialect,
        handler::{BEFORE_END_CALL, CREATE_GUARD, END_CALL, RELEASE_GUARD},
        has_no_savepoint,
        lists::one_of,
        template::{Params, statement},
    },
    store::{convert::progress, finishing::mark::DISPATCHED},
};
use outbox_core::{
    HandlerError, RowId,
    operate::HandlerState,
    spi::{
        HandledRow,
        delivery::{Table, queue_name},
    },
};
use sea_orm::{ConnectionTrait, DbBackend, DbErr, Statement};
use serde_json::json;

const LEASE_LOST: &str = "the relay lost the lease of the row, so the handler's transaction was rolled back. If this \
    happens to every message, create `HandlerPool` with the database and table names of the relay's store";

/// Selects the deliveries that a relay has stored for a running call.
const MOVED: &str = "SELECT{deliveries_by_message d} d.id FROM {deliveries} AS d
     WHERE d.message_id IN (:messages) AND d.lease_token = :token AND {until_colon d.event_type} = :queue";

/// The write that marks a handler as done for the rows of a successful call.
pub(super) struct ProgressWrite<'a> {
    pool: &'a HandlerPool,
    dialect: &'static Dialect,
    handled: &'a HandledRow,
}

impl<'a> ProgressWrite<'a> {
    pub(super) fn new(pool: &'a HandlerPool, handled: &'a HandledRow) -> Result<Self, DbErr> {
        Ok(Self { pool, dialect: Dialect::of(pool.db.get_database_backend())?, handled })
    }

    /// Checks that the handler hasn't ended the transaction, undoes the handler's settings, and marks the handler as
    /// done. Returns whether that has matched each row of the call.
    pub(super) async fn store(&self, tx: &OutboxTransaction, witness: &Witness) -> Result<bool, DbErr> {
        tx.check_end()?;
        let tx = tx.guarded();
        let mut statements = vec![RELEASE_GUARD.to_owned()];
        if witness.may_have_lost_a_tag() {
            tx.retire();
        }
        if witness.is_in_doubt() {
            // If a later statement fails, this shows that the transaction hasn't ended.
            statements.push(CREATE_GUARD.to_owned());
        } else if let Some(call) = self.as_call() {
            let sql = format!("{RELEASE_GUARD}; {BEFORE_END_CALL}; SELECT WHERE {call}");
            let ended = tx.execute_unprepared(&sql).await.inspect_err(|error| {
                record_if_ended(witness, error);
                self.pool.functions.invalidate_if_missing(error);
            });
            if ended?.rows_affected() == 1 {
                return Ok(true);
            }
            // The guard is released.
            statements.clear();
        }
        statements.extend(witness.restore(self.dialect.backend));

        // Round trips to SQLite cost nothing, so there the UPDATE is prepared. The deletion of a marker would add to its count.
        let shares_request = self.dialect.backend != DbBackend::Sqlite && !witness.is_marked();
        let update = self.statement(self.change(), &self.params());
        statements.extend(shares_request.then(|| update.to_string()));
        let result = tx.execute_unprepared(&statements.join("; ")).await;
        let mut marked = result.inspect_err(|error| record_if_ended(witness, error))?.rows_affected();
        if !shares_request {
            marked = self.execute(tx, update).await?;
        }
        if marked < self.count() as u64 && !self.handled.moved.is_empty() {
            marked += Box::pin(self.store_in_deliveries(tx)).await?;
        }
        Ok(marked == self.count() as u64)
    }

    /// Marks the handler as done for the rows that the relay has handed over during the call, and returns their number.
    ///
    /// The UPDATE of the events has waited for a hand-over that was being written, and keeps later hand-overs waiting. So the query
    /// finds the deliveries of all other rows.
    async fn store_in_deliveries(&self, tx: &GuardedTransaction) -> Result<u64, DbErr> {
        let HandledRow { moved, token, handler, .. } = self.handled;
        let params = Params::default()
            .with("messages", one_of(moved.iter().map(|id| id.as_uuid())))
            .with("queue", queue_name(handler, ""))
            .with("token", token.0);
        let found = tx.query_all_raw(self.statement(MOVED, &params)).await?;
        let ids = found.iter().map(|row| Ok(Table::Deliveries.id(RowId(row.try_get("", "id")?))));
        let ids = ids.collect::<Result<Vec<_>, DbErr>>()?;
        if ids.is_empty() {
            return Ok(0);
        }
        let params = self.params_of(&ids);
        self.execute(tx, self.statement_on(Table::Deliveries, self.dialect.finish_handler, &params)).await
    }

    /// Sends an UPDATE in a request of its own, and returns the number of its rows.
    async fn execute(&self, tx: &GuardedTransaction, update: Statement) -> Result<u64, DbErr> {
        let updated = if self.dialect.backend == DbBackend::Sqlite {
            tx.execute_raw(update).await?
        } else {
            tx.execute_unprepared(&update.to_string()).await?
        };
        Ok(updated.rows_affected())
    }

    /// Returns the SQL template that records the handler's success: it marks either only this handler as done, or the
    /// handled outbox rows as fully dispatched.
    fn change(&self) -> &'static str {
        if self.handled.dispatch.is_some() { DISPATCHED } else { self.dialect.finish_handler }
    }

    /// Returns the SQL call of the stored function that restores the session's settings and marks the handler as done.
    /// Returns `None` if the function is unavailable, the row is to be marked as dispatched, or
    /// if there are several rows. A batch doesn't need the function, because its statement is planned only once.
    fn as_call(&self) -> Option<String> {
        if self.count() > 1 || self.handled.dispatch.is_some() {
            return None;
        }
        let schema = self.pool.functions.schema()?;
        Some(schema.qualify(&self.statement(END_CALL, &self.params()).to_string()))
    }

    /// Determines why the handler couldn't be marked as done. Returns `Ok` if an earlier commit, whose response was
    /// lost, has already done so. That happens when a layer repeats a call, or the relay repeats it after a batch.
    pub(super) async fn explain(&self) -> Result<(), HandlerError> {
        let HandledRow { row, handler, .. } = self.handled;
        let leased =
            self.pool.db.query_all_raw(self.statement(self.dialect.own_progress, &self.params())).await?;
        let mut done = 0;
        for own in &leased {
            done += usize::from(progress(own, Table::of(*row).id(*row))?.contains_key(&**handler));
        }
        if done == self.count() { Ok(()) } else { Err(HandlerError::lease_lost(LEASE_LOST)) }
    }

    fn count(&self) -> usize {
        self.handled.others.len() + 1
    }

    fn params(&self) -> Params {
        self.params_of(&[&[self.handled.row], &self.handled.others[..]].concat())
    }

    fn params_of(&self, rows: &[RowId]) -> Params {
        let HandledRow { row, token, handler, .. } = self.handled;
        let rows = rows.iter().map(|row| Table::of(*row).id(*row).0);
        let params = self
            .dialect
            .at(None)
            .with("ids", self.dialect.ids(rows.clone()))
            .with("id", Table::of(*row).id(*row).0)
            .with("id_array", format!("{{{}}}", rows.map(|id| id.to_string()).collect::<Vec<_>>().join(",")));
        let done = json!({ &**handler: HandlerState::Done }).to_string();
        if self.dialect.backend != DbBackend::MySql {
            return params.with("token", token.0).with("handler", &**handler).with("done", done);
        }
        // Bytes are written in hexadecimal, so nothing depends on the server's rules for quotes.
        let params = params.with("token", token.0.as_bytes().to_vec());
        params.with("handler", handler.as_bytes().to_vec()).with("done", done.into_bytes())
    }

    fn statement(&self, sql: &str, params: &Params) -> Statement {
        self.statement_on(Table::of(self.handled.row), sql, params)
    }

    fn statement_on(&self, table: Table, sql: &str, params: &Params) -> Statement {
        let names = self.pool.tables.for_backend(self.dialect.backend).of(table);
        statement(self.dialect.backend, &names, sql, params)
    }
}

/// Records that the handler has ended its transaction, if the error shows that the savepoint created at the
/// transaction's start is missing.
fn record_if_ended(witness: &Witness, error: &DbErr) {
    if has_no_savepoint(error) {
        witness.set_ended();
    }
}
