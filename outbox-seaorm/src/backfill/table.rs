//! The queries of a backfill on the application's table. Each reads a range of the primary key, or looks up a list of keys.

use super::{
    key::RowKey,
    key_column::KeyColumn,
    obstacle::{Obstacle, shortened},
    source::Source,
};
use crate::{
    connection::{GuardedTransaction, TransactionTimeouts},
    save::root::root_lock,
    sql::{
        any_of, in_values,
        key_columns::{self, KeyForm, StoredColumn},
        with_variable,
    },
    store::SeaOrmStore,
};
use outbox_core::operate::LeftOutRow;
use sea_orm::{
    Condition, ConnectionTrait, DbBackend, DbErr, ExprTrait, Order, QueryResult, Statement,
    sea_query::{
        Asterisk, BinOper, Expr, Func, LockBehavior, SelectStatement,
        extension::mysql::{IndexHintScope, MySqlSelectStatementExt},
    },
};

/// The most rows with NULL in their key that are left out. More are a mistake in the entity.
const MAX_KEYLESS_ROWS: usize = 500;

/// Makes MySQL sort by the whole of a long key, as it compares. By default, it sorts by the first 1,024 bytes.
const SORT_WHOLE_KEYS: &str = "max_sort_length = 8192";

/// The rows of a table that a backfill reads.
pub(super) struct SourceTable<'a> {
    pub(super) source: &'a Source,
    backend: DbBackend,
    /// The key columns in the order of their index, which can differ from the entity's order.
    columns: Vec<KeyColumn<'a>>,
    /// Whether this is MySQL, and the entity's key is the primary key of the table.
    can_force_index: bool,
    /// The bytes of a row's columns of variable size. `None` if it has none.
    size: Option<Expr>,
    filter: Condition,
}

impl<'a> SourceTable<'a> {
    /// Reads the table's layout, and checks that no rows are hidden.
    pub(super) async fn open(
        store: &SeaOrmStore,
        source: &'a Source,
        filter: Condition,
    ) -> Result<Self, Obstacle> {
        let (backend, table) = (store.dialect.backend, &source.table);
        let stored = key_columns::read(&store.db, &store.names, table).await?;
        if let Some(policy) = &stored.missing_policy {
            return Err(Obstacle::Problem(format!(
                "row-level security can hide rows of {table} from this login; run `{policy}`, and drop restrictive policies"
            )));
        }
        let find = |name: &str| {
            let similar = || stored.columns.iter().find(|column| column.name.eq_ignore_ascii_case(name));
            stored.columns.iter().find(|column| column.name == name).or_else(similar)
        };

        let mut columns = Vec::new();
        for (index, entity) in source.key.iter().enumerate() {
            let unreadable =
                |why: &str| Obstacle::Problem(format!("the key column {} of {table} {why}", entity.name));
            let column = match find(&entity.name) {
                Some(StoredColumn { form: KeyForm::Unsupported(why), .. }) => return Err(unreadable(why)),
                Some(column) => column.clone(),
                // The catalogue lacks `rowid`.
                None if backend == DbBackend::Sqlite => StoredColumn::default(),
                None => {
                    // The server's error tells a missing table from a missing privilege.
                    let mut select = source.from_table.clone();
                    let select = backend.build(select.expr(entity.expr.clone()).limit(0));
                    query_alone(store, source, select, None).await?;
                    return Err(unreadable("isn't in the database's catalogue"));
                }
            };
            columns.push(KeyColumn::new(index, entity, column));
        }
        columns.sort_by_key(|column| column.stored.key_position);

        let primary = stored.columns.iter().filter(|column| column.key_position.is_some()).count();
        let is_primary = columns.len() == primary && columns[0].stored.key_position.is_some();
        let sizes = source.columns.iter().filter(|column| column.has_variable_size()).map(|column| {
            let is_bytes = find(&column.name).is_some_and(|stored| stored.form == KeyForm::Bytes);
            key_columns::size_of(backend, column.expr.clone(), is_bytes)
        });
        let size = sizes.reduce(ExprTrait::add);
        let can_force_index = is_primary && backend == DbBackend::MySql;
        Ok(Self { source, backend, columns, can_force_index, size, filter })
    }

    /// Checks that stored keys have the columns of this key.
    pub(super) fn check_keys<'k>(&self, mut keys: impl Iterator<Item = &'k RowKey>) -> Result<(), Obstacle> {
        let fits = |key: &RowKey| {
            key.len() == self.columns.len()
                && self.columns.iter().all(|column| column.fits(&key[column.index]))
        };
        if keys.all(fits) {
            return Ok(());
        }
        let table = &self.source.table;
        Err(Obstacle::Problem(format!("its position doesn't fit the primary key of {table}; start it again")))
    }

    /// Checks that the keys sort as they did at the last page, and updates the description of their order.
    pub(super) fn check_order(&self, known: &mut Vec<String>) -> Result<(), Obstacle> {
        let describe = |column: &KeyColumn<'_>| format!("{} {}", column.index, column.stored.order);
        let order: Vec<_> = self.columns.iter().map(describe).collect();
        if order.iter().zip(&*known).any(|(order, known)| !order.starts_with(known)) {
            let table = &self.source.table;
            return Err(Obstacle::Problem(format!(
                "the order of the primary key of {table} has changed, so it would miss rows; start it again"
            )));
        }
        *known = order;
        Ok(())
    }

    /// Returns the highest key, or `None` if there are no rows.
    pub(super) async fn last_key(&self, store: &SeaOrmStore) -> Result<Option<RowKey>, Obstacle> {
        let select = self.sorted_keys(Condition::all(), &Order::Desc, 1);
        let rows = query_alone(store, self.source, select, store.dialect.index_plans).await?;
        Ok(self.keys_of(&rows)?.pop())
    }

    /// Returns the next keys behind `after`, up to and including `last`. Without `tx`, the query can sort the rows of a selective
    /// filter.
    pub(super) async fn next_keys(
        &self,
        store: &SeaOrmStore,
        tx: Option<&GuardedTransaction>,
        (after, last): (Option<&RowKey>, Option<&RowKey>),
        limit: usize,
    ) -> Result<Vec<RowKey>, Obstacle> {
        let bounds = Condition::all()
            .add_option(after.map(|key| self.compare(key, BinOper::GreaterThan, BinOper::GreaterThan)))
            .add_option(last.map(|key| self.compare(key, BinOper::SmallerThan, BinOper::SmallerThanOrEqual)));
        let select = self.sorted_keys(bounds, &Order::Asc, limit);
        self.keys_of(&match tx {
            Some(tx) => query(tx, self.source, select).await?,
            None => query_alone(store, self.source, select, None).await?,
        })
    }

    /// Returns the rows that have NULL in their key, as SQLite and views allow. No comparison finds them.
    pub(super) async fn keyless_rows(&self, store: &SeaOrmStore) -> Result<Vec<LeftOutRow>, Obstacle> {
        let Some(is_keyless) = self.is_keyless() else { return Ok(Vec::new()) };
        let mut select = self.select_keys(is_keyless);
        let select = self.backend.build(select.limit(MAX_KEYLESS_ROWS as u64 + 1));
        let rows = query_alone(store, self.source, select, None).await?;
        if rows.len() > MAX_KEYLESS_ROWS {
            let table = &self.source.table;
            return Err(Obstacle::Problem(format!(
                "more than {MAX_KEYLESS_ROWS} rows of {table} have NULL in their key; correct the entity or those rows"
            )));
        }
        let left_out = |row| {
            let part =
                |column: &KeyColumn<'_>| column.read(row).map_or("NULL".to_owned(), |part| part.to_string());
            let key = self.in_entity_order().map(part).collect::<Vec<_>>().join("/");
            LeftOutRow::new(shortened(&key), "its key can't be decoded, because it has a NULL".to_owned())
        };
        Ok(rows.iter().map(left_out).collect())
    }

    /// Returns the listed keys whose rows exist, each with the size of its row. It takes no locks.
    pub(super) async fn existing(
        &self,
        tx: &GuardedTransaction,
        keys: &[RowKey],
    ) -> Result<Vec<(RowKey, usize)>, Obstacle> {
        let size = self.size.clone().unwrap_or(Expr::Constant(0.into()));
        let size = size.cast_as(if self.backend == DbBackend::MySql { "SIGNED" } else { "bigint" });
        let select = self.backend.build(self.with_keys(keys).expr_as(size, "outbox_size"));
        let sized = |row: &QueryResult| {
            let size: i64 = row.try_get("", "outbox_size")?;
            Ok((self.key_of(row)?, size.try_into().unwrap_or(usize::MAX)))
        };
        query(tx, self.source, select).await?.iter().map(sized).collect()
    }

    /// Locks and returns the listed rows, except those that another transaction has locked or that exceed `max_row_bytes`.
    pub(super) async fn lock_free_rows(
        &self,
        tx: &GuardedTransaction,
        keys: &[RowKey],
        max_row_bytes: Option<usize>,
    ) -> Result<Vec<QueryResult>, Obstacle> {
        let mut select = self.with_keys(keys);
        self.source.select_row(&mut select);
        select.and_where_option(self.size.clone().zip(max_row_bytes).map(|(size, max)| size.lte(max as u64)));
        select.lock_with_behavior(root_lock(tx), LockBehavior::SkipLocked);
        query(tx, self.source, self.backend.build(&select)).await
    }

    /// Reads the listed rows in the form that [`Source::undecodable_column`] needs.
    pub(super) async fn columns_apart(
        &self,
        tx: &GuardedTransaction,
        keys: &[RowKey],
    ) -> Result<Vec<QueryResult>, Obstacle> {
        let mut select = self.with_keys(keys);
        self.source.select_columns_apart(&mut select);
        query(tx, self.source, self.backend.build(&select)).await
    }

    /// Waits for the lock of one row. The transaction must hold no other lock.
    pub(super) async fn wait_for_row(&self, tx: &GuardedTransaction, key: &RowKey) -> Result<(), DbErr> {
        tx.query_all(self.with_keys(std::slice::from_ref(key)).lock(root_lock(tx))).await.map(drop)
    }

    pub(super) async fn count(&self, store: &SeaOrmStore) -> Result<u64, Obstacle> {
        let mut select = self.source.from_table.clone();
        let select = self.backend.build(select.expr(Func::count(Expr::col(Asterisk))));
        let rows = query_alone(store, self.source, select, None).await?;
        Ok(rows.first().map_or(Ok(0), |row| row.try_get_by_index::<i64>(0))?.unsigned_abs())
    }

    /// Reads the key from a row of any query.
    pub(super) fn key_of(&self, row: &QueryResult) -> Result<RowKey, Obstacle> {
        Ok(self.in_entity_order().map(|column| column.read(row)).collect::<Result<_, _>>()?)
    }

    fn keys_of(&self, rows: &[QueryResult]) -> Result<Vec<RowKey>, Obstacle> {
        rows.iter().map(|row| self.key_of(row)).collect()
    }

    fn in_entity_order(&self) -> impl Iterator<Item = &KeyColumn<'a>> {
        (0..self.columns.len()).filter_map(|index| self.columns.iter().find(|column| column.index == index))
    }

    fn select_keys(&self, condition: impl Into<Condition>) -> SelectStatement {
        let mut select = self.source.from_table.clone();
        for column in &self.columns {
            column.select(self.backend, &mut select);
        }
        select.cond_where(Condition::all().add(condition).add(self.filter.clone()));
        select
    }

    fn sorted_keys(&self, bounds: Condition, order: &Order, limit: usize) -> Statement {
        let mut select = self.select_keys(bounds.add_option(self.is_keyless().map(ExprTrait::not)));
        for column in &self.columns {
            select.order_by_expr(column.expr(), order.clone());
        }
        with_variable(self.backend.build(select.limit(limit as u64)), SORT_WHOLE_KEYS)
    }

    /// Returns `None` if no key column is nullable.
    fn is_keyless(&self) -> Option<Expr> {
        let nullable = self.columns.iter().filter(|column| column.stored.is_nullable);
        any_of(nullable.map(|column| column.expr().is_null()))
    }

    fn with_keys(&self, keys: &[RowKey]) -> SelectStatement {
        let has_key = |key| {
            let columns = self.exprs().zip(self.values(key));
            columns.fold(Condition::all(), |all, (column, value)| all.add(column.eq(value))).into()
        };
        let mut select = self.select_keys(match &self.columns[..] {
            [only] => only.expr().is_in(keys.iter().flat_map(|key| self.values(key))),
            _ if self.backend == DbBackend::Postgres => in_values(
                Expr::tuple(self.exprs()),
                keys.iter().map(|key| Expr::tuple(self.values(key))).collect(),
            ),
            _ => any_of(keys.iter().map(has_key)).unwrap_or(Expr::Constant(false.into())),
        });
        // A locking scan of a small table would meet the new rows of open saves; see `sql/mysql.rs`.
        if self.can_force_index {
            select.force_index("PRIMARY", IndexHintScope::All);
        }
        select
    }

    /// Compares the primary key with `key`: the leading columns with `strict`, and the last column with `last`.
    ///
    /// PostgreSQL and SQLite use the index for a comparison of rows. MySQL uses it only for `a > x OR (a = x AND b > y)`.
    fn compare(&self, key: &RowKey, strict: BinOper, last: BinOper) -> Expr {
        if self.columns.len() > 1 && self.backend != DbBackend::MySql {
            return Expr::tuple(self.exprs()).binary(last, Expr::tuple(self.values(key)));
        }
        let condition = self.columns.iter().rev().fold(None, |rest: Option<Expr>, column| {
            let part = &key[column.index];
            Some(match rest {
                None => column.compare(last, part),
                Some(rest) => column.compare(strict, part).or(column.expr().eq(column.bind(part)).and(rest)),
            })
        });
        condition.unwrap_or(Expr::Constant(true.into()))
    }

    fn exprs(&self) -> impl Iterator<Item = Expr> {
        self.columns.iter().map(KeyColumn::expr)
    }

    fn values(&self, key: &RowKey) -> impl Iterator<Item = Expr> {
        self.columns.iter().map(|column| column.bind(&key[column.index]))
    }
}

async fn query(
    db: &impl ConnectionTrait,
    source: &Source,
    select: Statement,
) -> Result<Vec<QueryResult>, Obstacle> {
    db.query_all_raw(select).await.map_err(|error| Obstacle::of_table(&source.table, error))
}

/// Runs a query outside a page, with a lock timeout. `plans` are PostgreSQL's settings for the planner.
async fn query_alone(
    store: &SeaOrmStore,
    source: &Source,
    select: Statement,
    plans: Option<&str>,
) -> Result<Vec<QueryResult>, Obstacle> {
    // A transaction would hold SQLite's write lock.
    if select.db_backend == DbBackend::Sqlite {
        return query(&store.db, source, select).await;
    }
    let tx = store.db.begin(TransactionTimeouts::WITH_TABLE_LOCK_TIMEOUT, plans).await?;
    let rows = query(&tx, source, select).await;
    let ended = tx.rollback().await;
    let rows = rows?;
    Ok(ended.map(|()| rows)?)
}
