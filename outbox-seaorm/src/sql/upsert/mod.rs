//! SQL that finds the row with which an upsert conflicts.
//!
//! No supported database reports whether an upsert has inserted or updated, or returns the old row.

mod catalogue;
mod reach;

pub(crate) use super::formula::Formula;
pub(crate) use catalogue::{Catalogue, TableColumn, UniqueIndex};
pub(crate) use reach::{Reach, view_or_function};

use sea_orm::{
    DbBackend, DbErr, EntityTrait, IdenStatic, Iterable, PrimaryKeyToColumn, QueryFilter, QueryTrait, Select,
    SqlErr, Statement,
    sea_query::{
        CommonTableExpression, Expr, ExprTrait, Func, InsertStatement, OnConflict, Query, UnionType,
    },
};
use uuid::Uuid;

fn key_columns<E: EntityTrait>() -> impl Iterator<Item = E::Column> {
    E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column)
}

/// The SQL of a conflict clause, whose fields `sea_query` keeps private.
pub(crate) struct ClauseText {
    sql: String,
    quote: char,
}

impl ClauseText {
    pub(crate) fn new(clause: &OnConflict, backend: DbBackend) -> Self {
        let sql = backend.build(Query::insert().on_conflict(clause.clone())).sql;
        Self { sql, quote: if backend == DbBackend::MySql { '`' } else { '"' } }
    }

    /// Whether the clause has an action, which can be to do nothing.
    pub(crate) fn has_action(&self) -> bool {
        self.sql.contains(" DO NOTHING") || self.sql.ends_with(" IGNORE") || !self.assignments().is_empty()
    }

    /// Whether the clause has a target. Only the text for PostgreSQL and SQLite shows one.
    pub(crate) fn has_target(&self) -> bool {
        !self.target().is_empty()
    }

    /// Whether the clause's target is a list that has this column.
    pub(crate) fn targets(&self, column: impl IdenStatic) -> bool {
        self.target().starts_with('(')
            && Formula::parse(DbBackend::Postgres, self.target()).names().any(|name| name == column.as_str())
    }

    fn target(&self) -> &str {
        let target = self.sql.split_once(" ON CONFLICT ").map_or("", |(_, target)| target);
        [" WHERE ", " DO "].iter().fold(target, |text, end| text.split(end).next().unwrap_or(text))
    }

    /// Whether the clause writes this column.
    pub(crate) fn assigns(&self, column: impl IdenStatic) -> bool {
        let quote = self.quote;
        let name = column.as_str();
        format!(", {}", self.assignments()).contains(&format!(", {quote}{name}{quote} = "))
    }

    /// Whether a clause for MySQL reads the value that the INSERT has for this column.
    pub(crate) fn reads_new_value(&self, column: impl IdenStatic) -> bool {
        let call = format!("values({})", column.as_str()).to_lowercase();
        self.sql.replace(['`', ' '], "").to_lowercase().contains(&call)
    }

    fn assignments(&self) -> &str {
        let parts = self.sql.split_once(" DO UPDATE SET ").or_else(|| self.sql.split_once(" KEY UPDATE "));
        parts.map_or("", |(_, assignments)| assignments)
    }
}

/// Whether the target or the action of a clause has a condition. A value can contain `WHERE` too, so this adds a condition
/// to both, and tests whether it comes first.
pub(crate) fn has_condition(clause: &OnConflict) -> bool {
    let mut marked = clause.clone();
    marked.target_and_where(Expr::col("outbox_marker")).action_and_where(Expr::col("outbox_marker"));
    ClauseText::new(&marked, DbBackend::Postgres).sql.matches(r#" WHERE "outbox_marker""#).count() < 2
}

/// The column of [`with_old_row`] that is true for an updated row, false for an inserted row, and NULL for the old row.
pub(crate) const IS_UPDATE: &str = "outbox_is_update";

/// Builds an upsert for PostgreSQL that returns the written row and, after an update, the old row.
///
/// The old row comes from the statement's snapshot. If another transaction has changed it since, the statement only locks it,
/// and returns nothing.
pub(crate) fn with_old_row<E: EntityTrait>(mut insert: InsertStatement, mut clause: OnConflict) -> Statement {
    const SEEN: &str = "outbox_seen";
    const WRITTEN: &str = "outbox_written";
    let table = E::default().table_name();
    let key = |table| Expr::tuple(key_columns::<E>().map(|column| Expr::col((table, column))));
    // Compare rows as text, because types such as `json` have no equality operator.
    let text = |table| {
        Func::cust("ROW").args(E::Column::iter().map(|column| Expr::col((table, column)))).cast_as("text")
    };
    let mut seen = Query::select();
    seen.expr(text(SEEN)).from_as(E::default().table_ref(), SEEN).and_where(key(SEEN).eq(key(table)));
    // Only a conflict evaluates the condition. The snapshot is no proof of one: its row may have been deleted since.
    let token = Uuid::now_v7().to_string();
    let note_conflict = Expr::cust_with_values("set_config('outbox.upsert', $1, true) <> ''", [&token]);
    let is_update = format!("current_setting('outbox.upsert', true) IS NOT DISTINCT FROM $1 AS {IS_UPDATE}");
    // Under REPEATABLE READ, a key can have two visible rows: one that another transaction has deleted, and one that this
    // transaction has inserted since. The text identifies the row of the conflict.
    let note_row = Expr::cust_with_expr("set_config('outbox.old_row', $1, true) <> ''", text(table));
    for condition in [text(table).in_subquery(seen), note_conflict, note_row] {
        clause.action_and_where(condition);
    }
    let returned = E::Column::iter().map(Expr::col).chain([Expr::cust_with_values(is_update, [token])]);
    insert.on_conflict(clause).returning(Query::returning().exprs(returned));

    let mut updated_key = Query::select();
    updated_key.columns(key_columns::<E>()).from(WRITTEN).and_where(Expr::col(IS_UPDATE));
    let mut old_text = Query::select();
    old_text.expr(Expr::cust("current_setting('outbox.old_row', true)")).from(WRITTEN);
    let mut old = E::find().filter(key(table).eq(updated_key)).filter(text(table).eq(old_text)).into_query();
    old.expr(Expr::null());
    let mut rows = E::find().into_query();
    rows.column(IS_UPDATE).from_clear().from_as(WRITTEN, table).union(UnionType::All, old);
    let written = CommonTableExpression::new().table_name(WRITTEN).query(insert).to_owned();
    DbBackend::Postgres.build(&rows.with(written.into()))
}

/// Builds a MySQL conflict clause that locks the conflicting row and then aborts the INSERT with a deliberate [overflow
/// error](super::is_out_of_range).
///
/// An update that changes nothing would run the table's triggers, and the driver would count it like an insert. A plain
/// INSERT would take a shared lock, and two transactions that have one deadlock when they update the row.
pub(crate) fn stop_at_conflict<E: EntityTrait>() -> OnConflict {
    // The column keeps the server from evaluating the expression before there is a conflict.
    let length = |column| Expr::cust_with_expr("LENGTH(?)", Expr::col(column));
    overflow::<E>(key_columns::<E>().map(length).fold(Expr::Constant(1.into()), ExprTrait::add))
}

/// Builds a clause like [`stop_at_conflict`] that also notes the row's key, and the query that reads that row afterwards.
///
/// MySQL has deprecated `:=` in expressions, and has no other way to pass a key out of a statement. So this is only for
/// a row that no lookup finds, because a trigger or the column's type has changed the model's values.
pub(crate) fn note_conflict<E: EntityTrait>() -> (OnConflict, Select<E>) {
    let (clause, is_noted) = note::<E>(key_columns::<E>().map(Expr::col));
    let has_key = |(index, column)| Expr::col((E::default(), column)).eq(noted_value(index));
    (
        clause,
        key_columns::<E>().enumerate().map(has_key).fold(E::find().filter(is_noted), QueryFilter::filter),
    )
}

/// Builds a clause like [`note_conflict`] that notes what the INSERT, with its defaults and triggers, has put into these
/// columns. Also returns the condition that each [`noted_value`] comes from this clause.
pub(crate) fn note_new_values<E: EntityTrait>(columns: &[&TableColumn]) -> (OnConflict, Expr) {
    note::<E>(columns.iter().map(|column| Expr::cust_with_expr("VALUES(?)", Expr::col(column.name.clone()))))
}

fn note<E: EntityTrait>(values: impl Iterator<Item = Expr>) -> (OnConflict, Expr) {
    let token = Uuid::now_v7().as_u64_pair().1.cast_signed();
    let mut noted = Expr::cust_with_values("LENGTH(@outbox_upsert := ?)", [token]);
    for (index, value) in values.enumerate() {
        noted = noted.add(Expr::cust_with_exprs("COALESCE(LENGTH(? := ?), 0)", [noted_value(index), value]));
    }
    (overflow::<E>(noted), Expr::cust("@outbox_upsert").eq(token))
}

/// Returns the variable in which a clause has noted one of its values.
pub(crate) fn noted_value(index: usize) -> Expr {
    Expr::cust(format!("@outbox_key_{index}"))
}

/// Builds a MySQL conflict clause that fails after it has evaluated a positive number.
fn overflow<E: EntityTrait>(positive: Expr) -> OnConflict {
    // Convert to text, because MariaDB rejects assigning a number to types such as UUID before it runs the statement.
    let overflow = Expr::cust_with_expr("CONCAT(~0 + (?))", positive);
    OnConflict::new().values(key_columns::<E>().zip([overflow])).to_owned()
}

/// Returns the index that MySQL's error about a duplicate names. The name follows the duplicate value.
pub(crate) fn violated_index<'a>(error: &DbErr, catalogue: &'a Catalogue) -> Option<&'a UniqueIndex> {
    let Some(SqlErr::UniqueConstraintViolation(text)) = error.sql_err() else { return None };
    let name = text.rsplit('\'').nth(1)?;
    // MySQL puts the table's name in front.
    let names = [Some(name), name.split_once('.').map(|(_, name)| name)];
    names.into_iter().flatten().find_map(|name| catalogue.indexes.iter().find(|index| index.name == name))
}

/// Builds a request for SQLite that returns the rows of a statement and undoes its effects.
///
/// It is one request, so that the rollback can't undo a statement of another future in the same transaction.
pub(crate) fn dry_run(statement: Statement) -> Statement {
    let sql = format!(
        "SAVEPOINT outbox_dry_run; {}; ROLLBACK TO outbox_dry_run; RELEASE outbox_dry_run",
        statement.sql
    );
    Statement { sql, ..statement }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entity::Column;

    #[test]
    fn the_parts_of_a_conflict_clause_are_found_in_the_text_of_sea_query() {
        let on_id = || OnConflict::column(Column::MessageId);
        for backend in [DbBackend::Postgres, DbBackend::MySql, DbBackend::Sqlite] {
            let is_mysql = backend == DbBackend::MySql;
            let update = ClauseText::new(on_id().update_column(Column::Payload), backend);
            assert!(update.has_action() && update.assigns(Column::Payload), "{}", update.sql);
            assert!(!update.assigns(Column::MessageId) && !update.targets(Column::Payload), "{}", update.sql);
            assert_eq!(update.targets(Column::MessageId), !is_mysql, "{}", update.sql);
            assert_eq!(update.reads_new_value(Column::Payload), is_mysql, "{}", update.sql);
            assert!(ClauseText::new(on_id().do_nothing(), backend).has_action(), "{backend:?}");
            assert!(!ClauseText::new(&on_id(), backend).has_action(), "{backend:?}");
        }
    }
}
