//! Upserts one model on MySQL or MariaDB, whose conflict clause has no target.
//!
//! All reads lock. A plain read would take a snapshot, and MariaDB can refuse to write rows that are newer.

use super::{
    lookup::several_rows_error,
    outcome::{Upserted, key_changed_error, updated},
    target::Target,
};
use crate::{
    save::{
        on_save::{bulk::rows::inserted_row, change::OnSaveEntity},
        root::by_key,
        snapshot::despite_snapshot,
    },
    sql::{
        Dialect, Fault, fault, is_out_of_range, rejects_values,
        upsert::{ClauseText, TableColumn, note_conflict, stop_at_conflict, violated_index},
    },
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbBackend, DbErr, ExecResult, IdenStatic, Iterable,
    ModelTrait, PrimaryKeyToColumn, QueryFilter, QuerySelect, QueryTrait, Select, Statement,
    sea_query::{Expr, OnConflict, Query},
};

/// Whether MariaDB's snapshot isolation applies to a statement.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Snapshot {
    Checked,
    /// The upsert's own lookup may have taken the snapshot.
    Ignored,
}

impl Snapshot {
    async fn run<T, F: Future<Output = Result<T, DbErr>>>(
        self,
        statement: Statement,
        run: impl Fn(Statement) -> F,
    ) -> Result<T, DbErr> {
        match self {
            Self::Checked => run(statement).await,
            Self::Ignored => despite_snapshot(Dialect::of(DbBackend::MySql)?, statement, run).await,
        }
    }

    pub(super) async fn insert<E: OnSaveEntity>(
        self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
        clause: Option<OnConflict>,
    ) -> Result<ExecResult, DbErr> {
        let insert = clause.into_iter().fold(E::insert(model.clone()), sea_orm::Insert::on_conflict);
        self.run(insert.build(DbBackend::MySql), |insert| tx.execute_raw(insert)).await
    }

    /// Inserts a model with NULL in further columns. In a required column, that is an error in any `sql_mode`, unless a trigger
    /// replaces it.
    pub(super) async fn insert_with_nulls<E: OnSaveEntity>(
        self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
        nulls: &[&TableColumn],
        clause: OnConflict,
    ) -> Result<ExecResult, DbErr> {
        let given = |column: E::Column| {
            Some((column.as_str().to_owned(), column.save_as(Expr::val(model.get(column).into_value()?))))
        };
        let nulls = nulls.iter().map(|column| (column.name.clone(), Expr::null()));
        let (columns, values): (Vec<_>, Vec<_>) = E::Column::iter().filter_map(given).chain(nulls).unzip();
        let mut insert = Query::insert();
        insert.into_table(E::default().table_ref()).columns(columns).values_panic(values).on_conflict(clause);
        self.run(DbBackend::MySql.build(&insert), |insert| tx.execute_raw(insert)).await
    }

    async fn lock<E: OnSaveEntity>(
        self,
        tx: &impl ConnectionTrait,
        select: Select<E>,
    ) -> Result<Option<E::Model>, DbErr> {
        let select = select.lock_exclusive().build(DbBackend::MySql);
        let mut rows = self.run(select, |select| E::find().from_raw_sql(select).all(tx)).await?;
        if rows.len() > 1 { Err(several_rows_error::<E>()) } else { Ok(rows.pop()) }
    }

    pub(super) async fn lock_where<E: OnSaveEntity>(
        self,
        tx: &impl ConnectionTrait,
        condition: Option<Expr>,
    ) -> Result<Option<E::Model>, DbErr> {
        let Some(condition) = condition else { return Ok(None) };
        self.lock(tx, E::find().filter(condition)).await
    }
}

/// Inserts a model and returns its row as `Ok`, or locks the existing row and returns it as `Err`.
///
/// A conflict outside the named columns is an error. If the caller has named none, a conflict in any index selects its row.
pub(super) async fn insert_or_lock<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    snapshot: Snapshot,
) -> Result<Result<E::Model, E::Model>, DbErr> {
    let is_named = !target.unique.is_empty();
    let error = match snapshot.insert::<E>(tx, model, Some(stop_at_conflict::<E>())).await {
        Ok(result) => return inserted_row::<E>(tx, model, &result).await.map(Ok),
        Err(error) if is_out_of_range(&error) => error,
        // A model that can't be inserted, for example without a required column, can still update its row.
        Err(error) if is_named && rejects_values(&error) => error,
        Err(error) => return Err(error),
    };
    let expected = match &target.catalogue.indexes[..] {
        _ if is_named => target.condition(model),
        [only] => target.conflict_in(only, model),
        _ => None,
    };
    if let Some(row) = snapshot.lock_where::<E>(tx, expected).await? {
        return Ok(Err(row));
    }
    if !is_out_of_range(&error) {
        return Err(error);
    }
    // The error of a plain INSERT names the index. Searching each index instead would lock gaps in the others.
    let error = match snapshot.insert::<E>(tx, model, None).await {
        Ok(result) => return inserted_row::<E>(tx, model, &result).await.map(Ok),
        Err(error) if fault(&error) == Fault::Duplicate => error,
        Err(error) => return Err(error),
    };
    let index = violated_index(&error, &target.catalogue);
    if is_named && !index.is_some_and(|index| target.is_named(index)) {
        return Err(error);
    }
    let condition = index.and_then(|index| target.conflict_in(index, model));
    if let Some(row) = snapshot.lock_where::<E>(tx, condition).await? {
        return Ok(Err(row));
    }
    let (note, noted_row) = note_conflict::<E>();
    match snapshot.insert::<E>(tx, model, Some(note)).await {
        Ok(result) => inserted_row::<E>(tx, model, &result).await.map(Ok),
        Err(stopped) if is_out_of_range(&stopped) => {
            snapshot.lock(tx, noted_row).await?.map(Err).ok_or(error)
        }
        Err(error) => Err(error),
    }
}

/// Runs a clause on a locked row.
pub(super) async fn update<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    model: &E::ActiveModel,
    before: E::Model,
    clause: &OnConflict,
    snapshot: Snapshot,
) -> Result<Upserted<E::Model>, DbErr> {
    let text = ClauseText::new(clause, DbBackend::MySql);
    let mut model = model.clone();
    // With the stored key, the INSERT meets this row first. With a new key, it could deadlock on a gap of the index.
    for column in E::PrimaryKey::iter().map(PrimaryKeyToColumn::into_column) {
        if model.get(column).into_value() != Some(before.get(column)) && text.reads_new_value(column) {
            return Err(key_changed_error::<E>());
        }
        model.try_set(column, before.get(column))?;
    }
    snapshot.insert::<E>(tx, &model, Some(clause.clone())).await?;
    let after = snapshot.lock(tx, E::find().filter(by_key(&model)?)).await?;
    updated::<E>(Some(before), after)
}
