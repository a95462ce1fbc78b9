//! Finds the row of a model that leaves a column of the index to the database, such as a tenant that a trigger sets.
//!
//! Only an INSERT can determine that value. A model that lacks required columns borrows them, for a trial that is undone.

use super::{clause::conflicting_row, lookup::several_rows_error, mysql::Snapshot, target::Target};
use crate::{
    save::{
        on_save::{
            bulk::rows::{by_primary_keys, inserted_row, lock_latest},
            change::OnSaveEntity,
        },
        savepoint,
    },
    sql::{
        is_null_in, is_out_of_range, lacks_default, rejects_null, rejects_values,
        upsert::{TableColumn, note_new_values, noted_value, stop_at_conflict},
    },
};
use sea_orm::{
    ActiveModelTrait, Condition, ConnectionTrait, DbBackend, DbErr, ModelTrait, QueryFilter, QuerySelect,
    sea_query::{Expr, ExprTrait},
};

/// The result of trying to insert a model.
pub(super) enum Trial<M> {
    /// The model means this row, which is now locked.
    Met(M),
    /// MySQL has inserted the model. Undoing that would leave locks on gaps of the indexes.
    Inserted(M),
    /// No row was found or written.
    New,
    /// The database has rejected the model's values. The caller's own INSERT reports why.
    Rejected,
}

pub(super) async fn find<E: OnSaveEntity>(
    tx: &impl ConnectionTrait,
    target: &Target<E>,
    model: &E::ActiveModel,
    snapshot: Snapshot,
) -> Result<Trial<E::Model>, DbErr> {
    let assigned = target.assigned_columns(model);
    if assigned.is_empty() {
        return Ok(Trial::New);
    }
    let Some(candidates) = target.condition_with(model, &|column| Some(Expr::col(column.name.clone())))
    else {
        return Ok(Trial::New);
    };
    let search = Search { target, assigned, candidates, snapshot };
    // Without strict mode, MariaDB can turn a NULL into a zero if a trigger runs and the INSERT omits another required column.
    if target.catalogue.has_implicit_defaults
        && !search.to_borrow(model).is_empty()
        && let Trial::Met(row) = search.with_borrowed_values(tx, model).await?
    {
        return Ok(Trial::Met(row));
    }
    match search.try_insert(tx, model).await? {
        Trial::Rejected => search.with_borrowed_values(tx, model).await,
        trial => Ok(trial),
    }
}

struct Search<'a, E: OnSaveEntity> {
    target: &'a Target<E>,
    assigned: Vec<&'a TableColumn>,
    /// The condition for the rows that equal the model in the rest of the index.
    candidates: Expr,
    snapshot: Snapshot,
}

impl<E: OnSaveEntity> Search<'_, E> {
    fn position(&self, column: &TableColumn) -> Option<usize> {
        self.assigned.iter().position(|assigned| assigned.name == column.name)
    }

    /// Returns the required columns that a model doesn't set.
    fn missing(&self, model: &E::ActiveModel) -> Vec<&TableColumn> {
        let columns = self.target.catalogue.columns.iter();
        columns
            .filter(|column| column.is_required && self.target.given(model, &column.name).is_none())
            .collect()
    }

    /// Returns the missing columns whose values a candidate can lend.
    fn to_borrow(&self, model: &E::ActiveModel) -> Vec<E::Column> {
        let others = self.missing(model).into_iter().filter(|missing| self.position(missing).is_none());
        others.filter_map(|missing| self.target.column(&missing.name)).collect()
    }

    /// Tries the values of two candidates, because a trigger can derive its value from a borrowed one.
    async fn with_borrowed_values(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
    ) -> Result<Trial<E::Model>, DbErr> {
        let mut found = None::<E::Model>;
        for candidate in E::find().filter(self.candidates.clone()).limit(2).all(tx).await? {
            let mut complete = model.clone();
            for column in self.to_borrow(model) {
                complete.try_set(column, candidate.get(column))?;
            }
            savepoint::begin(tx).await?;
            let Trial::Met(row) = self.try_insert(tx, &complete).await? else {
                return savepoint::roll_back(tx).await.map(|()| Trial::Rejected);
            };
            if found.is_some_and(|other| other.get_primary_key_value() != row.get_primary_key_value()) {
                return Err(several_rows_error::<E>());
            }
            found = savepoint::end(tx, Ok::<_, DbErr>(Some(row))).await?;
        }
        Ok(found.map_or(Trial::Rejected, Trial::Met))
    }

    async fn try_insert(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
    ) -> Result<Trial<E::Model>, DbErr> {
        if tx.get_database_backend() == DbBackend::MySql {
            return self.on_mysql(tx, model).await;
        }
        let mut trial = Trial::New;
        for clause in self.target.clauses() {
            let conflict = conflicting_row::<E>(tx, model, clause, self.target.writable_column(model));
            let mut is_unset = false;
            let note = |error: &DbErr| {
                is_unset = matches!(self.assigned[..], [only] if is_null_in(error, &only.name));
            };
            let conflict = async { conflict.await.inspect_err(note) };
            match savepoint::unless_rejected(tx, conflict).await? {
                Some(Some(row)) => {
                    // The trial's rollback has released the lock, so the row may have changed.
                    let unchanged =
                        Condition::all().add(by_primary_keys::<E>(tx, &[row])).add(self.candidates.clone());
                    return Ok(lock_latest::<E>(tx, unchanged).await?.pop().map_or(Trial::New, Trial::Met));
                }
                Some(None) => {}
                None if is_unset => return self.of_only_tenant(tx).await,
                None => trial = Trial::Rejected,
            }
        }
        Ok(trial)
    }

    /// Finds the row of a model whose assigned column no trigger has set. The trigger may be unrelated, or the session may
    /// lack its tenant. So a row counts only if all visible rows have one value, as under row-level security.
    async fn of_only_tenant(&self, tx: &impl ConnectionTrait) -> Result<Trial<E::Model>, DbErr> {
        let tenants = E::find().select_only().expr(Expr::col(self.assigned[0].name.clone()).count_distinct());
        if tenants.into_tuple::<i64>().one(tx).await? != Some(1) {
            return Ok(Trial::New);
        }
        let mut rows = lock_latest::<E>(tx, Condition::all().add(self.candidates.clone())).await?;
        if rows.len() > 1 {
            Err(several_rows_error::<E>())
        } else {
            Ok(rows.pop().map_or(Trial::New, Trial::Met))
        }
    }

    /// Notes the assigned values instead of the conflicting row, because MySQL's conflict can be in any index.
    async fn on_mysql(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
    ) -> Result<Trial<E::Model>, DbErr> {
        let (clause, is_noted) = note_new_values::<E>(&self.assigned);
        let lacks_only_assigned = matches!(
            (&self.missing(model)[..], &self.assigned[..]),
            ([missing], [assigned]) if missing.name == assigned.name
        );
        let mut nulls = self.assigned.clone();
        nulls.retain(|column| {
            self.target.catalogue.has_implicit_defaults && column.is_required && !column.is_enum
        });
        let inserted = match nulls[..] {
            [] => self.snapshot.insert::<E>(tx, model, Some(clause)).await,
            _ => self.snapshot.insert_with_nulls::<E>(tx, model, &nulls, clause).await,
        };
        let condition = match inserted {
            Err(error) if !nulls.is_empty() && rejects_null(&error) => {
                return Box::pin(self.without_assigned_value(tx, model, error)).await;
            }
            Ok(result) => return inserted_row::<E>(tx, model, &result).await.map(Trial::Inserted),
            Err(error) if is_out_of_range(&error) => {
                let row = self.target.condition_with(model, &|column| self.position(column).map(noted_value));
                row.map(|row| row.and(is_noted))
            }
            // No trigger sets the column, so the model means an existing row with any value.
            Err(error) if lacks_default(&error) && lacks_only_assigned => Some(self.candidates.clone()),
            Err(error) if rejects_values(&error) => return Ok(Trial::Rejected),
            Err(error) => return Err(error),
        };
        Ok(self.snapshot.lock_where::<E>(tx, condition).await?.map_or(Trial::New, Trial::Met))
    }

    /// Finds the row of a model whose assigned column has stayed NULL without strict mode. As in strict mode, the model means a row
    /// with any value if no trigger sets the column. A trigger that sets it to NULL, as in a session without a tenant, selects none.
    async fn without_assigned_value(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
        error: DbErr,
    ) -> Result<Trial<E::Model>, DbErr> {
        // Locking a missing row would lock its gap, on which the inserts of new models deadlock.
        let exists = E::find().filter(self.candidates.clone()).one(tx).await?.is_some();
        let Some(row) = self.snapshot.lock_where::<E>(tx, exists.then(|| self.candidates.clone())).await?
        else {
            return Ok(Trial::New);
        };
        if self.assigned.len() > 1 {
            return Err(error);
        }
        let insert = self.snapshot.insert::<E>(tx, model, Some(stop_at_conflict::<E>()));
        match savepoint::undone(tx, insert).await? {
            Err(error) if !is_out_of_range(&error) => Err(error),
            _ => Ok(Trial::Met(row)),
        }
    }
}
