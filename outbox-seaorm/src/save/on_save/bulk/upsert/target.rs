//! Decides which row a model means, from the columns that the caller has named and the table's unique indexes.

use crate::{
    save::{Raising, on_save::change::OnSaveEntity, version::version_column},
    sql::{
        entity_table::EntityTable,
        upsert::{Catalogue, Formula, TableColumn, UniqueIndex},
    },
};
use sea_orm::{
    ActiveModelTrait, ColumnTrait, ConnectionTrait, DbBackend, DbErr, IdenStatic, Iterable,
    PrimaryKeyToColumn, Value,
    sea_query::{Expr, ExprTrait, OnConflict},
};
use std::collections::BTreeSet;

/// How an index relates to the named columns, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fit {
    /// It has exactly these columns, for all rows.
    Exact,
    /// It depends on exactly these columns, but is partial or has expressions.
    Equivalent,
    /// It has some of these columns, or a part of their values.
    Narrower,
    /// It has further columns.
    Wider,
}

/// Supplies the values of [assigned columns](Target::assigned_columns).
type AssignedValues<'a> = &'a dyn Fn(&TableColumn) -> Option<Expr>;

pub(super) struct Target<E: OnSaveEntity> {
    pub(super) unique: Vec<E::Column>,
    pub(super) update: Vec<E::Column>,
    pub(super) catalogue: Catalogue,
    /// Whether a lookup on MySQL has to lock what it scans, in order to see rows that are newer than the snapshot.
    pub(super) scans_with_locks: bool,
    backend: DbBackend,
    /// The best fit of any index, and the positions of the indexes that have it.
    fit: Option<Fit>,
    chosen: Vec<usize>,
}

impl<E: OnSaveEntity> Target<E> {
    /// Reads what the database's catalogue has about the rows of these models.
    pub(super) async fn read(
        tx: &impl ConnectionTrait,
        models: &[E::ActiveModel],
        unique: Vec<E::Column>,
        update: Vec<E::Column>,
    ) -> Result<Self, DbErr> {
        let table = EntityTable::of::<E>();
        let mut target =
            Self::new(tx.get_database_backend(), Catalogue::read(tx, &table).await?, unique, update);
        let is_unset =
            |name| !target.names(name) && models.iter().any(|model| target.given(model, name).is_none());
        let is_required = |name| target.table_column(name).is_some_and(|column| column.is_required);
        let unset: Vec<_> =
            target.identifying().flat_map(Formula::names).filter(|name| is_unset(name)).collect();
        if target.backend != DbBackend::MySql && !unset.is_empty() {
            target.catalogue.read_columns(tx, &table).await?;
        } else if unset.into_iter().any(is_required) {
            target.catalogue.read_mode(tx).await?;
        }
        Ok(target)
    }

    fn new(
        backend: DbBackend,
        catalogue: Catalogue,
        unique: Vec<E::Column>,
        mut update: Vec<E::Column>,
    ) -> Self {
        let mut seen = BTreeSet::new();
        // The stored key stays, also if it is equal only by its collation.
        update.retain(|column| {
            seen.insert(column.as_str())
                && (!is_key::<E>(*column) || unique.iter().all(|other| other.as_str() != column.as_str()))
        });
        let mut target = Self {
            unique,
            update,
            catalogue,
            scans_with_locks: false,
            backend,
            fit: None,
            chosen: Vec::new(),
        };
        let fits: Vec<_> = target.catalogue.indexes.iter().map(|index| target.fit_of(index)).collect();
        target.fit = fits.iter().flatten().min().copied();
        target
            .chosen
            .extend((0..fits.len()).filter(|&index| fits[index].is_some() && fits[index] == target.fit));
        if target.fit == Some(Fit::Exact) {
            target.chosen.sort_by_key(|&index| target.catalogue.indexes[index].is_deferrable);
            target.chosen.truncate(1);
        }
        target
    }

    fn is_same_name(&self, first: &str, second: &str) -> bool {
        if self.backend == DbBackend::Postgres { first == second } else { first.eq_ignore_ascii_case(second) }
    }

    pub(super) fn column(&self, name: &str) -> Option<E::Column> {
        E::Column::iter().find(|column| self.is_same_name(column.as_str(), name))
    }

    fn table_column(&self, name: &str) -> Option<&TableColumn> {
        self.catalogue.columns.iter().find(|column| self.is_same_name(&column.name, name))
    }

    /// Whether the caller has named this column as unique.
    fn names(&self, name: &str) -> bool {
        self.unique.iter().any(|column| self.is_same_name(column.as_str(), name))
    }

    pub(super) fn given(&self, model: &E::ActiveModel, name: &str) -> Option<(E::Column, Value)> {
        self.column(name).and_then(|column| Some((column, model.get(column).into_value()?)))
    }

    fn fit_of(&self, index: &UniqueIndex) -> Option<Fit> {
        let named: BTreeSet<&str> = self.unique.iter().map(IdenStatic::as_str).collect();
        let mut used = BTreeSet::new();
        for formula in index.parts.iter().map(|part| &part.formula) {
            let is_certain = self.backend == DbBackend::MySql || formula.column().is_some();
            let known = |name| self.column(name).map(|column| column.as_str()).or(is_certain.then_some(name));
            used.extend(formula.names().filter_map(known));
        }
        if used.is_empty() || named.is_empty() {
            None
        } else if used == named && !index.is_inexact {
            Some(if index.is_plain() { Fit::Exact } else { Fit::Equivalent })
        } else if used.is_subset(&named) {
            Some(Fit::Narrower)
        } else {
            (used.is_superset(&named) && (!index.is_inexact || index.is_plain())).then_some(Fit::Wider)
        }
    }

    fn indexes(&self) -> impl Iterator<Item = &UniqueIndex> {
        self.chosen.iter().map(|&index| &self.catalogue.indexes[index])
    }

    /// Whether a chosen index has this column as it is, and not only in a formula or a condition.
    pub(super) fn is_part(&self, name: &str) -> bool {
        let mut parts =
            self.indexes().flat_map(|index| &index.parts).filter_map(|part| part.formula.column());
        parts.any(|part| self.is_same_name(part, name))
    }

    /// Whether any index has a bearing on the named columns.
    pub(super) fn has_index(&self) -> bool {
        self.fit.is_some()
    }

    /// Whether MySQL shows the table's definition, and no index in it has a bearing on the named columns. A view can hide one.
    pub(super) fn lacks_index_on_mysql(&self) -> bool {
        let is_shown = self.backend == DbBackend::MySql && !self.catalogue.columns.is_empty();
        is_shown && !self.unique.is_empty() && !self.has_index()
    }

    /// Whether the chosen indexes decide which row a model means. Otherwise the row has the model's values in the named
    /// columns. A further column of an index can name a tenant, or imitate a partial index on MySQL.
    fn follows_indexes(&self) -> bool {
        matches!(self.fit, Some(Fit::Exact | Fit::Equivalent | Fit::Wider))
    }

    /// Whether a conflict in this index is one in the named columns.
    pub(super) fn is_named(&self, index: &UniqueIndex) -> bool {
        let fit = self.fit_of(index);
        matches!(fit, Some(Fit::Exact | Fit::Equivalent))
            || (fit == self.fit && self.follows_indexes() && !index.is_inexact)
    }

    /// Returns the condition for the row that a model means, or `None` if no lookup can find one.
    pub(super) fn condition(&self, model: &E::ActiveModel) -> Option<Expr> {
        if self.follows_indexes() {
            return self.condition_with(model, &|_| None);
        }
        let equals = |column: &E::Column| {
            let value = model.get(*column).into_value().filter(|value| !is_null(value))?;
            Some(ColumnTrait::eq(column, value))
        };
        let equal: Vec<_> = self.unique.iter().map(equals).collect::<Option<_>>()?;
        let mut is_indexed = None;
        if self.has_index() && self.indexes().all(|index| index.condition.is_some()) {
            is_indexed = Some(self.condition_with(model, &|_| None)?);
        }
        equal.into_iter().chain(is_indexed).reduce(ExprTrait::and)
    }

    /// Returns the condition for the row that a model means in the chosen indexes.
    pub(super) fn condition_with(
        &self,
        model: &E::ActiveModel,
        assigned: AssignedValues<'_>,
    ) -> Option<Expr> {
        self.indexes().filter_map(|index| self.equal_in(index, model, assigned)).reduce(ExprTrait::or)
    }

    /// Returns the condition for the row with which a model conflicts in one index.
    pub(super) fn conflict_in(&self, index: &UniqueIndex, model: &E::ActiveModel) -> Option<Expr> {
        self.equal_in(index, model, &|_| None).filter(|_| !index.is_inexact)
    }

    fn equal_in(
        &self,
        index: &UniqueIndex,
        model: &E::ActiveModel,
        assigned: AssignedValues<'_>,
    ) -> Option<Expr> {
        let of_model = |formula: &Formula| {
            let value = |name: &str| self.value(model, name).or_else(|| assigned(self.table_column(name)?));
            let is_keyword = |name| {
                self.backend != DbBackend::MySql
                    && self.column(name).is_none()
                    && self.table_column(name).is_none()
            };
            let is_known =
                !index.is_garbled && formula.names().all(|name| value(name).is_some() || is_keyword(name));
            is_known.then(|| formula.with_values(value))
        };
        let mut conditions = Vec::new();
        for part in &index.parts {
            conditions.push(match part.formula.column().and_then(|name| self.given(model, name)) {
                Some((_, value)) if is_null(&value) => {
                    index.has_equal_nulls.then(|| part.indexed.of_row().is_null())?
                }
                _ => part.equals(of_model(&part.formula)?),
            });
        }
        if let Some(condition) = &index.condition {
            // A model outside a partial index conflicts with no row in it.
            conditions.extend([condition.of_row(), of_model(condition)?]);
        }
        conditions.into_iter().reduce(ExprTrait::and)
    }

    /// Returns a model's value for a column of a formula, unless only an INSERT can determine it.
    fn value(&self, model: &E::ActiveModel, name: &str) -> Option<Expr> {
        if let Some((column, value)) = self.given(model, name) {
            return Some(column.save_as(Expr::val(value)));
        }
        let default = self.table_column(name)?.default.clone();
        default.filter(|_| !self.catalogue.may_have_trigger).map(Expr::cust)
    }

    /// The formulas of the chosen indexes that a lookup computes for a model.
    fn identifying(&self) -> impl Iterator<Item = &Formula> {
        self.indexes().filter(|index| self.follows_indexes() || index.condition.is_some()).flat_map(formulas)
    }

    /// Returns the columns of the chosen indexes that a model leaves to a trigger, or to a default that no lookup can
    /// compute. A named column that is generated, such as an id, identifies no existing row.
    pub(super) fn assigned_columns(&self, model: &E::ActiveModel) -> Vec<&TableColumn> {
        let is_assigned = |column: &&TableColumn| {
            self.identifying().flat_map(Formula::names).any(|name| self.is_same_name(name, &column.name))
                && self.value(model, &column.name).is_none()
                && (column.default.is_some() || column.is_required || !self.names(&column.name))
        };
        self.catalogue.columns.iter().filter(is_assigned).collect()
    }

    /// The largest number of parameters in [`condition`](Self::condition).
    pub(super) fn values_per_condition(&self) -> usize {
        let names = self.indexes().flat_map(formulas).flat_map(Formula::names);
        self.unique.len() + names.filter(|name| self.column(name).is_some()).count()
    }

    /// The updated columns on which another unique index depends.
    pub(super) fn contested_columns(&self) -> Vec<E::Column> {
        let others = self.catalogue.indexes.iter().filter(|index| !self.is_named(index));
        let names = others.flat_map(formulas).flat_map(Formula::names);
        let used: BTreeSet<_> = names.filter_map(|name| Some(self.column(name)?.as_str())).collect();
        self.update.iter().copied().filter(|column| used.contains(column.as_str())).collect()
    }

    /// Returns a clause without an action whose target is the chosen index, if PostgreSQL or SQLite accept one.
    pub(super) fn clause(&self) -> Option<OnConflict> {
        self.clauses().pop().filter(|_| self.chosen.len() == 1)
    }

    /// Returns a [`clause`](Self::clause) for each chosen index that can have one.
    pub(super) fn clauses(&self) -> Vec<OnConflict> {
        let clause = |index: &UniqueIndex| {
            let mut clause = OnConflict::new();
            clause.exprs(index.parts.iter().map(|part| part.indexed.of_row()));
            clause.target_and_where_option(index.condition.as_ref().map(Formula::of_row));
            clause
        };
        self.indexes().filter(|index| self.follows_indexes() && !index.is_deferrable).map(clause).collect()
    }

    /// Returns a column that an UPDATE can assign to itself. A column that a model sets isn't generated.
    pub(super) fn writable_column(&self, model: &E::ActiveModel) -> E::Column {
        let mut columns = self.unique.iter().copied().chain(E::Column::iter());
        columns.find(|column| !model.is_not_set(*column)).unwrap_or(self.unique[0])
    }

    /// Adds the updates to a clause.
    pub(super) fn with_updates(&self, mut clause: OnConflict) -> Result<OnConflict, DbErr> {
        clause.update_columns(self.update.iter().copied());
        if let Some(version) = version_column::<Raising<E>>()? {
            clause.value(version, Expr::col((E::default(), version)).add(1));
        }
        Ok(clause)
    }

    /// Whether a model has a value for each column to update. Only a conflict clause can write a column's default.
    pub(super) fn has_all_updates(&self, model: &E::ActiveModel) -> bool {
        self.update.iter().all(|column| !model.is_not_set(*column))
    }

    /// Splits models before each that repeats an earlier one of its run, because it has to see that model's result.
    pub(super) fn distinct_runs<'a>(&self, mut models: &'a [E::ActiveModel]) -> Vec<&'a [E::ActiveModel]> {
        let mut runs = Vec::new();
        while !models.is_empty() {
            let mut seen = BTreeSet::new();
            let is_new =
                |model: &&E::ActiveModel| self.similarity_key(model).is_none_or(|key| seen.insert(key));
            let (run, rest) = models.split_at(models.iter().take_while(is_new).count());
            runs.push(run);
            models = rest;
        }
        runs
    }

    /// Returns a text that is equal for models whose named columns are probably equal, or `None` if one has no value.
    pub(super) fn similarity_key(&self, model: &E::ActiveModel) -> Option<String> {
        let text = |column: &E::Column| model.get(*column).into_value().filter(|value| !is_null(value));
        let values: Vec<_> = self.unique.iter().map(text).collect::<Option<_>>()?;
        (!values.is_empty()).then(|| values.iter().map(folded).collect::<Vec<_>>().join(" "))
    }
}

fn formulas(index: &UniqueIndex) -> impl Iterator<Item = &Formula> {
    index.parts.iter().map(|part| &part.formula).chain(&index.condition)
}

pub(super) fn is_key<E: OnSaveEntity>(column: E::Column) -> bool {
    E::PrimaryKey::from_column(column).is_some()
}

pub(super) fn is_null(value: &Value) -> bool {
    *value == value.as_null()
}

/// Returns a value as text, without the differences that common collations ignore.
pub(super) fn folded(value: &Value) -> String {
    match value {
        Value::String(Some(text)) => text.trim_end().to_lowercase(),
        _ => value.to_string(),
    }
}
