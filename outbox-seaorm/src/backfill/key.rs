//! The primary key of a row, in a form that can be stored as JSON.

use crate::save::key::text_of;
use schemars::JsonSchema;
use sea_orm::{ColumnType, DbErr, Value, sea_query::ValueTuple};
use serde::{Deserialize, Serialize};
use std::fmt;
use uuid::Uuid;

/// The values of a primary key, in the order of the entity's columns. Only the database compares their order, because it has the
/// collation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackfillKey")]
pub(super) struct RowKey(Vec<KeyPart>);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "BackfillKeyPart")]
enum KeyPart {
    Int(i64),
    /// A number that is too large for `Int`.
    Unsigned(u64),
    Text(String),
    Uuid(#[schemars(with = "String")] Uuid),
    Bytes(Vec<u8>),
}

/// Whether a key column of this type survives the round trip through [`RowKey`], and compares as it sorts.
pub(super) fn is_supported(column: &ColumnType) -> bool {
    use ColumnType as Type;
    let is_signed =
        matches!(column, Type::TinyInteger | Type::SmallInteger | Type::Integer | Type::BigInteger);
    let is_unsigned =
        matches!(column, Type::TinyUnsigned | Type::SmallUnsigned | Type::Unsigned | Type::BigUnsigned);
    let is_text = matches!(column, Type::Char(_) | Type::String(_) | Type::Text)
        || matches!(column, Type::Custom(name) if name.to_string().eq_ignore_ascii_case("citext"));
    let is_binary = matches!(column, Type::Uuid | Type::Binary(_) | Type::VarBinary(_) | Type::Blob);
    is_signed || is_unsigned || is_text || is_binary
}

impl RowKey {
    pub(super) fn of(values: ValueTuple) -> Result<Self, DbErr> {
        let parts: Option<_> = values.into_iter().map(KeyPart::of).collect();
        parts.map(Self).ok_or_else(|| DbErr::Type("a key is no integer, text, UUID or bytes".to_owned()))
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the value of the key's column with this index.
    pub(super) fn value(&self, index: usize) -> Value {
        match self.0[index].clone() {
            KeyPart::Int(number) => number.into(),
            KeyPart::Unsigned(number) => number.into(),
            KeyPart::Text(text) => text.into(),
            KeyPart::Uuid(id) => id.into(),
            KeyPart::Bytes(bytes) => bytes.into(),
        }
    }
}

impl KeyPart {
    fn of(value: Value) -> Option<Self> {
        Some(match value {
            Value::TinyInt(number) => Self::Int(number?.into()),
            Value::SmallInt(number) => Self::Int(number?.into()),
            Value::Int(number) => Self::Int(number?.into()),
            Value::BigInt(number) => Self::Int(number?),
            Value::TinyUnsigned(number) => Self::Int(number?.into()),
            Value::SmallUnsigned(number) => Self::Int(number?.into()),
            Value::Unsigned(number) => Self::Int(number?.into()),
            Value::BigUnsigned(number) => number?.try_into().map_or(Self::Unsigned(number?), Self::Int),
            Value::Char(letter) => Self::Text(letter?.into()),
            Value::String(text) => Self::Text(text?),
            Value::Uuid(id) => Self::Uuid(id?),
            Value::Bytes(bytes) => Self::Bytes(bytes?),
            _ => return None,
        })
    }
}

/// Writes the key as the `aggregate_id` of the row's events.
impl fmt::Display for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values = ValueTuple::Many((0..self.len()).map(|index| self.value(index)).collect());
        f.write_str(&text_of(values).unwrap_or_default())
    }
}
