//! Reads, binds and compares the values of one key column.
//!
//! Keys never pass through the entity's types. Those can sort differently from the column, and can't represent each stored value.

use super::{key::KeyPart, source::EntityColumn};
use crate::sql::key_columns::{KeyForm, StoredColumn};
use sea_orm::{
    ColumnType, DbBackend, DbErr, ExprTrait, QueryResult,
    sea_query::{BinOper, Expr, SelectStatement},
};
use uuid::Uuid;

/// A column of the entity's primary key.
pub(super) struct KeyColumn<'a> {
    /// The column's index among the key columns of the entity.
    pub(super) index: usize,
    pub(super) entity: &'a EntityColumn,
    pub(super) stored: StoredColumn,
    alias: String,
    raw_alias: String,
}

impl<'a> KeyColumn<'a> {
    pub(super) fn new(index: usize, entity: &'a EntityColumn, stored: StoredColumn) -> Self {
        let (alias, raw_alias) = (format!("outbox_key_{index}"), format!("outbox_raw_key_{index}"));
        Self { index, entity, stored, alias, raw_alias }
    }

    pub(super) fn expr(&self) -> Expr {
        self.entity.expr.clone()
    }

    /// Adds what [`read`](Self::read) needs to a query.
    pub(super) fn select(&self, backend: DbBackend, select: &mut SelectStatement) {
        select.expr_as(self.stored.selected(backend, self.expr()), self.alias.clone());
        if let Some(raw) = self.stored.selected_raw(self.expr()) {
            select.expr_as(raw, self.raw_alias.clone());
        }
    }

    /// Reads the value. Fails if it is NULL.
    pub(super) fn read(&self, row: &QueryResult) -> Result<KeyPart, DbErr> {
        let alias = &*self.alias;
        let signed = || row.try_get_by(alias).map(KeyPart::Int);
        let text = || row.try_get_by(alias).map(KeyPart::Text);
        let raw = || row.try_get_by::<Option<Vec<u8>>, _>(&*self.raw_alias);
        let bytes = || {
            let bytes: Vec<u8> = row.try_get_by(alias)?;
            let id = Uuid::from_slice(&bytes).ok().filter(|_| self.entity.kind == ColumnType::Uuid);
            Ok(id.map_or(KeyPart::Bytes(bytes), KeyPart::Uuid))
        };
        match self.stored.form {
            KeyForm::Signed => signed(),
            KeyForm::Unsigned | KeyForm::Position { .. } => {
                let number: u64 = row.try_get_by(alias)?;
                Ok(number.try_into().map_or(KeyPart::Unsigned(number), KeyPart::Int))
            }
            KeyForm::Uuid => row.try_get_by(alias).map(KeyPart::Uuid),
            KeyForm::Bytes if self.stored.cast.is_some() => row.try_get_by(alias).map(KeyPart::Bytes),
            KeyForm::Bytes => bytes(),
            KeyForm::Printed | KeyForm::Unsupported(_) => text(),
            KeyForm::Text { .. } => text().or_else(|error| raw()?.map(KeyPart::RawText).ok_or(error)),
            KeyForm::Dynamic => match raw()? {
                Some(raw) => Ok(text().unwrap_or(KeyPart::RawText(raw))),
                None => signed()
                    .or_else(|_| bytes())
                    .or_else(|_: DbErr| row.try_get_by(alias).map(|real: f64| KeyPart::Real(real.to_bits()))),
            },
        }
    }

    /// Whether a stored value would compare as this column sorts. An older position can have the entity's type instead.
    pub(super) fn fits(&self, part: &KeyPart) -> bool {
        match self.stored.form {
            KeyForm::Position { .. } => matches!(part, KeyPart::Int(_)),
            KeyForm::Text { .. } => matches!(part, KeyPart::Text(_) | KeyPart::RawText(_)),
            _ => true,
        }
    }

    pub(super) fn bind(&self, part: &KeyPart) -> Expr {
        let value = Expr::Value(part.value());
        match (part, &self.stored.cast) {
            (KeyPart::RawText(bytes), _) => self.stored.raw_text(bytes.clone()),
            // A prepared statement keeps the types of its parameters, so texts need other SQL than numbers.
            (KeyPart::Text(_), Some(cast)) => value.cast_as("text").cast_as(cast.clone()),
            (_, Some(cast)) => value.cast_as(cast.clone()),
            (_, None) => value,
        }
    }

    /// Compares the column with a value. MySQL uses no index for a range of an `ENUM`, but does for a list.
    pub(super) fn compare(&self, operator: BinOper, part: &KeyPart) -> Expr {
        let (&KeyForm::Position { members }, &KeyPart::Int(position)) = (&self.stored.form, part) else {
            return self.expr().binary(operator, self.bind(part));
        };
        // An invalid value has the position 0.
        let positions = match operator {
            BinOper::GreaterThan => position + 1..members + 1,
            BinOper::SmallerThan => 0..position,
            _ => 0..position + 1,
        };
        self.expr().is_in(positions.map(|position| Expr::Constant(position.into())))
    }
}
