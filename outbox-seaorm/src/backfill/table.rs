//! The queries of a backfill on the application's table. Each reads a range of the primary key, or looks up a list of keys.

use super::{key::RowKey, obstacle::Obstacle, source::Source};
use crate::{
    save::root::root_lock,
    sql::{any_of, in_values, key_columns},
    store::SeaOrmStore,
};
use sea_orm::{
    Condition, ConnectionTrait, DbBackend, DbErr, ExprTrait, Order, QueryResult,
    sea_query::{Asterisk, BinOper, Expr, Func, LockBehavior, SelectStatement},
};

/// A column of the primary key, as the database has it.
struct IndexColumn {
    /// The column's index among the key columns of the entity.
    index: usize,
    /// On PostgreSQL, the type to which values are cast. As a plain text, a value would compare differently from how a `char(n)` or
    /// `citext` column sorts, and rows would be missed.
    type_name: Option<String>,
}

/// The rows of a table that a backfill reads.
pub(super) struct SourceTable<'a> {
    pub(super) source: &'a Source,
    backend: DbBackend,
    /// The key columns in the order of their index, which can differ from the entity's order.
    columns: Vec<IndexColumn>,
    filter: Condition,
}

impl<'a> SourceTable<'a> {
    /// Reads the table's layout, and checks that no rows are hidden.
    pub(super) async fn open(
        store: &SeaOrmStore,
        source: &'a Source,
        filter: Condition,
    ) -> Result<Self, Obstacle> {
        let stored = key_columns::read(&store.db, &store.names, &source.table, source.key.len() > 1).await?;
        if stored.hides_rows {
            return Err(Obstacle::Problem(format!(
                "row-level security can hide rows of {} from this login; give it BYPASSRLS, or a policy with USING (true)",
                source.table
            )));
        }
        let position =
            |index: usize| stored.columns.iter().position(|(name, _)| *name == source.key[index].name);
        let type_name = |index| position(index).and_then(|position| stored.columns[position].1.clone());
        let mut columns: Vec<_> =
            (0..source.key.len()).map(|index| IndexColumn { index, type_name: type_name(index) }).collect();
        columns.sort_by_key(|column| position(column.index));
        Ok(Self { source, backend: store.dialect.backend, columns, filter })
    }

    /// Checks that stored keys have as many values as the entity's key has columns.
    pub(super) fn check_keys<'k>(&self, mut keys: impl Iterator<Item = &'k RowKey>) -> Result<(), Obstacle> {
        if keys.all(|key| key.len() == self.columns.len()) {
            return Ok(());
        }
        let table = &self.source.table;
        Err(Obstacle::Problem(format!("its position doesn't fit the primary key of {table}; start it again")))
    }

    /// Returns the highest key, or `None` if there are no rows.
    pub(super) async fn last_key(&self, db: &impl ConnectionTrait) -> Result<Option<RowKey>, DbErr> {
        Ok(self.keys(db, &self.sorted_keys(&Order::Desc, 1)).await?.pop())
    }

    /// Returns the next keys behind `after`, up to and including `last`.
    pub(super) async fn next_keys(
        &self,
        db: &impl ConnectionTrait,
        after: Option<&RowKey>,
        last: Option<&RowKey>,
        limit: usize,
    ) -> Result<Vec<RowKey>, DbErr> {
        let mut select = self.sorted_keys(&Order::Asc, limit);
        let bounds = Condition::all()
            .add_option(after.map(|key| self.compare(key, BinOper::GreaterThan, BinOper::GreaterThan)))
            .add_option(last.map(|key| self.compare(key, BinOper::SmallerThan, BinOper::SmallerThanOrEqual)));
        self.keys(db, select.cond_where(bounds)).await
    }

    /// Returns the listed keys whose rows exist, without locking them.
    pub(super) async fn existing(
        &self,
        db: &impl ConnectionTrait,
        keys: &[RowKey],
    ) -> Result<Vec<RowKey>, DbErr> {
        self.keys(db, &self.with_keys(&self.source.select_keys, keys)).await
    }

    /// Locks and returns the listed rows, except those that another transaction has locked.
    pub(super) async fn lock_free_rows(
        &self,
        tx: &impl ConnectionTrait,
        keys: &[RowKey],
    ) -> Result<Vec<QueryResult>, DbErr> {
        let mut select = self.with_keys(&self.source.select_rows, keys);
        tx.query_all(select.lock_with_behavior(root_lock(tx), LockBehavior::SkipLocked)).await
    }

    /// Waits for the lock of one row. The transaction must hold no other lock.
    pub(super) async fn wait_for_row(&self, tx: &impl ConnectionTrait, key: &RowKey) -> Result<(), DbErr> {
        let mut select = self.source.select_keys.clone();
        tx.query_all(select.and_where(self.has_key(key)).lock(root_lock(tx))).await.map(drop)
    }

    pub(super) async fn count(&self, db: &impl ConnectionTrait) -> Result<u64, DbErr> {
        let mut select = self.source.select_keys.clone();
        let row = db.query_one(select.clear_selects().expr(Func::count(Expr::col(Asterisk)))).await?;
        Ok(row.map(|row| row.try_get_by_index::<i64>(0)).transpose()?.unwrap_or_default().unsigned_abs())
    }

    async fn keys(&self, db: &impl ConnectionTrait, select: &SelectStatement) -> Result<Vec<RowKey>, DbErr> {
        db.query_all(select).await?.iter().map(|row| self.source.key_of(row)).collect()
    }

    fn sorted_keys(&self, order: &Order, limit: usize) -> SelectStatement {
        let mut select = self.source.select_keys.clone();
        for column in self.exprs() {
            select.order_by_expr(column, order.clone());
        }
        select.cond_where(Condition::all().add(self.filter.clone())).limit(limit as u64).take()
    }

    fn with_keys(&self, select: &SelectStatement, keys: &[RowKey]) -> SelectStatement {
        let listed = match &self.columns[..] {
            [only] => {
                self.source.key[only.index].expr.clone().is_in(keys.iter().flat_map(|key| self.values(key)))
            }
            _ if self.backend == DbBackend::Postgres => in_values(
                Expr::tuple(self.exprs()),
                keys.iter().map(|key| Expr::tuple(self.values(key))).collect(),
            ),
            _ => any_of(keys.iter().map(|key| self.has_key(key))).unwrap_or(Expr::Constant(false.into())),
        };
        select.clone().cond_where(Condition::all().add(listed).add(self.filter.clone())).take()
    }

    fn has_key(&self, key: &RowKey) -> Expr {
        let columns = self.exprs().zip(self.values(key));
        columns.fold(Condition::all(), |all, (column, value)| all.add(column.eq(value))).into()
    }

    /// Compares the primary key with `key`: the leading columns with `strict`, and the last column with `last`.
    ///
    /// PostgreSQL and SQLite use the index for a comparison of rows. MySQL uses it only for `a > x OR (a = x AND b > y)`.
    fn compare(&self, key: &RowKey, strict: BinOper, last: BinOper) -> Expr {
        if self.columns.len() > 1 && self.backend != DbBackend::MySql {
            return Expr::tuple(self.exprs()).binary(last, Expr::tuple(self.values(key)));
        }
        let from_the_last = self.exprs().zip(self.values(key)).rev();
        let condition = from_the_last.fold(None, |rest: Option<Expr>, (column, value)| {
            Some(match rest {
                None => column.binary(last, value),
                Some(rest) => column.clone().binary(strict, value.clone()).or(column.eq(value).and(rest)),
            })
        });
        condition.unwrap_or(Expr::Constant(true.into()))
    }

    fn exprs(&self) -> impl DoubleEndedIterator<Item = Expr> + ExactSizeIterator {
        self.columns.iter().map(|column| self.source.key[column.index].expr.clone())
    }

    fn values(&self, key: &RowKey) -> impl DoubleEndedIterator<Item = Expr> + ExactSizeIterator {
        self.columns.iter().map(|column| {
            let value = Expr::Value(key.value(column.index));
            column.type_name.clone().into_iter().fold(value, ExprTrait::cast_as)
        })
    }
}
