//! The primary key of a row, in a form that can be stored as JSON.

use crate::save::key::text_of;
use schemars::JsonSchema;
use sea_orm::{ColumnType, DbBackend, Value, sea_query::ValueTuple};
use serde::{Deserialize, Serialize};
use std::{fmt, ops::Deref};
use uuid::Uuid;

/// The values of a primary key, in the order of the entity's columns. Only the database compares their order, because it has the
/// collation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BackfillKey")]
pub(super) struct RowKey(Vec<KeyPart>);

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "BackfillKeyPart")]
pub(super) enum KeyPart {
    Int(i64),
    /// A number that is too large for `Int`.
    Unsigned(u64),
    Text(String),
    Uuid(#[schemars(with = "String")] Uuid),
    Bytes(Vec<u8>),
    // Only a key that the entity can't decode has the other forms. In the schema, they would change each event that has a cursor.
    /// The bytes of a text that isn't Unicode.
    #[schemars(skip)]
    RawText(Vec<u8>),
    /// The bits of a floating-point number, which SQLite allows in a column of integers.
    #[schemars(skip)]
    Real(u64),
}

/// Whether an entity's key column can have this type. SQLite compares times as texts, of which one time has several.
pub(super) fn is_supported(column: &ColumnType, backend: DbBackend) -> bool {
    use ColumnType as Type;
    let is_signed =
        matches!(column, Type::TinyInteger | Type::SmallInteger | Type::Integer | Type::BigInteger);
    let is_unsigned =
        matches!(column, Type::TinyUnsigned | Type::SmallUnsigned | Type::Unsigned | Type::BigUnsigned);
    let is_text = matches!(column, Type::Char(_) | Type::String(_) | Type::Text | Type::Enum { .. })
        || matches!(column, Type::Custom(name) if name.to_string().eq_ignore_ascii_case("citext"));
    let is_binary = matches!(column, Type::Uuid | Type::Binary(_) | Type::VarBinary(_) | Type::Blob);
    let is_time =
        matches!(column, Type::Date | Type::DateTime | Type::Timestamp | Type::TimestampWithTimeZone);
    is_signed || is_unsigned || is_text || is_binary || (is_time && backend != DbBackend::Sqlite)
}

impl Deref for RowKey {
    type Target = [KeyPart];

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl FromIterator<KeyPart> for RowKey {
    fn from_iter<I: IntoIterator<Item = KeyPart>>(parts: I) -> Self {
        Self(parts.into_iter().collect())
    }
}

impl KeyPart {
    pub(super) fn value(&self) -> Value {
        match self.clone() {
            Self::Int(number) => number.into(),
            Self::Unsigned(number) => number.into(),
            Self::Text(text) => text.into(),
            Self::Uuid(id) => id.into(),
            Self::Bytes(bytes) | Self::RawText(bytes) => bytes.into(),
            Self::Real(bits) => f64::from_bits(bits).into(),
        }
    }
}

impl fmt::Display for KeyPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.value();
        f.write_str(&text_of(ValueTuple::One(value.clone())).unwrap_or_else(|_| value.to_string()))
    }
}

/// Writes the key in the style of an `aggregate_id`.
impl fmt::Display for RowKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts = ValueTuple::Many(self.iter().map(|part| part.to_string().into()).collect());
        f.write_str(&text_of(texts).unwrap_or_default())
    }
}
