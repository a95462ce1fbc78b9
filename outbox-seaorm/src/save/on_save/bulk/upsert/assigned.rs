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
        is_out_of_range, rejects_null, rejects_values,
        upsert::{TableColumn, note_new_values, noted_value},
    },
};
use sea_orm::{
    ActiveModelTrait, Condition, ConnectionTrait, DbBackend, DbErr, ModelTrait, QueryFilter, QuerySelect,
    QueryTrait,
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

    /// Returns the required columns that a model doesn't set, and whose values another row can lend.
    fn to_borrow(&self, model: &E::ActiveModel) -> Vec<E::Column> {
        let columns = self.target.catalogue.columns.iter();
        let required = columns.filter(|column| column.is_required && self.position(column).is_none());
        required
            .filter_map(|column| self.target.column(&column.name))
            .filter(|column| model.is_not_set(*column))
            .collect()
    }

    /// Returns the rows whose values are tried. A trigger can derive a tenant from a borrowed value, so there are two of
    /// different tenants if possible, and both have to select the same row.
    async fn lenders(&self, tx: &impl ConnectionTrait) -> Result<Vec<E::Model>, DbErr> {
        // Borrowed values would select the lender itself.
        if self.assigned.iter().any(|column| column.is_computed) {
            return Ok(Vec::new());
        }
        let mut lenders = E::find().filter(self.candidates.clone()).limit(2).all(tx).await?;
        let differs = |column: &&TableColumn| {
            let value = || Expr::col(column.name.clone());
            let lent = E::find().select_only().expr(value()).filter(by_primary_keys::<E>(tx, &lenders));
            value().ne(lent.into_query()).or(value().is_null())
        };
        // Other columns of formulas, such as the time of a deletion, often have one value, and the query would scan the table.
        let tenants =
            self.assigned.iter().filter(|column| column.is_required || self.target.is_part(&column.name));
        if lenders.len() == 1
            && let Some(is_other) = tenants.map(differs).reduce(ExprTrait::or)
        {
            lenders.extend(E::find().filter(is_other).one(tx).await?);
        }
        Ok(lenders)
    }

    async fn with_borrowed_values(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
    ) -> Result<Trial<E::Model>, DbErr> {
        let mut found = None::<E::Model>;
        for lender in self.lenders(tx).await? {
            let mut complete = model.clone();
            for column in self.to_borrow(model) {
                complete.try_set(column, lender.get(column))?;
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
            match savepoint::unless_rejected(tx, conflict).await? {
                Some(Some(row)) => {
                    // The trial's rollback has released the lock, so the row may have changed.
                    let unchanged =
                        Condition::all().add(by_primary_keys::<E>(tx, &[row])).add(self.candidates.clone());
                    return Ok(lock_latest::<E>(tx, unchanged).await?.pop().map_or(Trial::New, Trial::Met));
                }
                Some(None) => {}
                None => trial = Trial::Rejected,
            }
        }
        Ok(trial)
    }

    /// Notes the assigned values instead of the conflicting row, because MySQL's conflict can be in any index.
    async fn on_mysql(
        &self,
        tx: &impl ConnectionTrait,
        model: &E::ActiveModel,
    ) -> Result<Trial<E::Model>, DbErr> {
        let (clause, is_noted) = note_new_values::<E>(&self.assigned);
        let mut nulls = self.assigned.clone();
        nulls.retain(|column| {
            self.target.catalogue.has_implicit_defaults && column.is_required && !column.is_enum
        });
        let inserted = match nulls[..] {
            [] => self.snapshot.insert::<E>(tx, model, Some(clause)).await,
            _ => self.snapshot.insert_with_nulls::<E>(tx, model, &nulls, clause).await,
        };
        let condition = match inserted {
            // No trigger sets the column. Without strict mode, the caller's own INSERT would store a zero instead of failing.
            Err(error) if !nulls.is_empty() && rejects_null(&error) => return Err(error),
            Ok(result) => return inserted_row::<E>(tx, model, &result).await.map(Trial::Inserted),
            Err(error) if is_out_of_range(&error) => {
                let row = self.target.condition_with(model, &|column| self.position(column).map(noted_value));
                row.map(|row| row.and(is_noted))
            }
            Err(error) if rejects_values(&error) => return Ok(Trial::Rejected),
            Err(error) => return Err(error),
        };
        Ok(self.snapshot.lock_where::<E>(tx, condition).await?.map_or(Trial::New, Trial::Met))
    }
}
