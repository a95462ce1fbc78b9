//! Finds the stored functions that begin and end a handler call on PostgreSQL. They are in
//! `migration/sql/calls/postgres.sql`.
//!
//! An error would abort the handler's transaction, so they are used only if they are known to work. The handler can change its
//! role and its search path. So every role must be able to call them, and their names include the schema.
//!
//! Returning to the login's role first would be wrong after `RESET ALL`, which removes the note of the pool's own role.

use crate::{
    connection::{GuardedTransaction, TransactionTimeouts, WatchedPool},
    sql::{
        Fault, fault,
        handler::{BEGIN_CALL, FIND_FUNCTIONS},
        names::QuotedNames,
        template::{Param, Params, statement},
    },
};
use outbox_core::spi::log;
use parking_lot::Mutex;
use sea_orm::{ConnectionTrait, DbBackend, DbErr};
use std::sync::Arc;

const NAMES: [&str; 3] = ["outbox_begin_call", "outbox_end_call", "outbox_end_call_deliveries"];

/// A cache of whether the stored functions that begin and end a handler call are usable, and of their schema.
#[derive(Debug, Default)]
pub(crate) struct Functions(Mutex<FunctionLookup>);

#[derive(Debug, Default)]
enum FunctionLookup {
    #[default]
    Unknown,
    Unusable,
    InSchema(Schema),
}

/// The quoted name of the schema with the stored functions for handler calls.
#[derive(Clone, Debug)]
pub(crate) struct Schema(Arc<str>);

impl Schema {
    /// Prefixes a function call with this schema.
    pub(crate) fn qualify(&self, call: &str) -> String {
        format!("{}.{call}", self.0)
    }
}

impl Functions {
    /// Returns the schema of the stored functions, or `None` unless they are known to be usable.
    pub(crate) fn schema(&self) -> Option<Schema> {
        match &*self.0.lock() {
            FunctionLookup::InSchema(schema) => Some(schema.clone()),
            FunctionLookup::Unknown | FunctionLookup::Unusable => None,
        }
    }

    /// Begins the transaction of a handler call. Also looks up the stored functions if no result is cached.
    pub(crate) async fn begin(
        &self,
        db: &WatchedPool,
        names: &QuotedNames,
        timeouts: TransactionTimeouts,
    ) -> Result<GuardedTransaction, DbErr> {
        if let Some(schema) = self.schema() {
            match db.begin_for_handler(timeouts, Some(&schema.qualify(&names.fill(BEGIN_CALL)))).await {
                // The transaction has no changes yet, so it can begin again without the function.
                Err(error) if self.invalidate_if_missing(&error) => {}
                begun => return begun,
            }
        }
        let tx = db.begin_for_handler(timeouts, None).await?;
        let supports_functions = db.is_server() && db.get_database_backend() == DbBackend::Postgres;
        if !supports_functions || !matches!(*self.0.lock(), FunctionLookup::Unknown) {
            return Ok(tx);
        }
        match find(&tx, names).await {
            Ok(schema) => {
                self.set(schema);
                Ok(tx)
            }
            Err(error) if matches!(fault(&error), Fault::Unavailable | Fault::Conflict) => Err(error),
            // The login may not read the catalogue, or the server is only compatible with PostgreSQL.
            Err(_) => {
                self.set(None);
                tx.rollback().await?;
                db.begin_for_handler(timeouts, None).await
            }
        }
    }

    fn set(&self, schema: Option<Schema>) {
        let is_unusable = schema.is_none();
        let before = std::mem::replace(
            &mut *self.0.lock(),
            schema.map_or(FunctionLookup::Unusable, FunctionLookup::InSchema),
        );
        if is_unusable && !matches!(before, FunctionLookup::Unusable) {
            log!(
                info,
                "calls with `Tx` are a little slower, because the functions of table format 5 are missing, or `PUBLIC` may not \
                 call them; see \"Capacity\" in docs/databases.md"
            );
        }
    }

    /// Invalidates the cache if the error may mean that a stored function or a privilege is missing, and returns
    /// whether it did. The next transaction then repeats the lookup.
    pub(crate) fn invalidate_if_missing(&self, error: &DbErr) -> bool {
        let may_be_gone = matches!(fault(error), Fault::Other | Fault::Denied | Fault::Schema);
        if may_be_gone {
            *self.0.lock() = FunctionLookup::Unknown;
        }
        may_be_gone
    }
}

/// Returns the schema of the stored functions for handler calls, if all exist and every role may call them.
async fn find(tx: &GuardedTransaction, names: &QuotedNames) -> Result<Option<Schema>, DbErr> {
    let params = Params::default()
        .with("table", names.qualified("outbox"))
        .with("names", Param::Values(NAMES.map(|name| names.names().raw(name).into()).into()));
    let found = tx.query_all_raw(statement(DbBackend::Postgres, names, FIND_FUNCTIONS, &params)).await?;
    if found.len() != NAMES.len() {
        return Ok(None);
    }
    Ok(Some(Schema(found[0].try_get_by_index::<String>(0)?.into())))
}
