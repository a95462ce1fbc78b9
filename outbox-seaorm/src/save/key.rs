//! Primary keys: their text for `aggregate_id`, and what their shape says about a row.

use super::{Aggregate, SaveError};
use chrono::{DateTime, NaiveDateTime, NaiveTime};
use sea_orm::{
    ModelTrait, Value,
    sea_query::{OptionEnum, ValueTuple},
};

/// Returns the key as text. The parts of a composite key are joined with `/`; within them, `/` and `%` are escaped, so
/// that different keys have different texts.
pub(super) fn key_text<A: Aggregate>(saved: &A::Model) -> Result<String, SaveError> {
    text_of(saved.get_primary_key_value())
        .map_err(|reason| SaveError::Key { aggregate_type: A::AGGREGATE_TYPE, reason })
}

/// Formats a primary key as text. The error is the name of a column type that has no text form.
pub(crate) fn text_of(key: ValueTuple) -> Result<String, String> {
    key.into_iter().map(|value| value_text(&value)).collect::<Result<_, _>>().map(join)
}

/// Whether a row can be a junction row that exists already. SeaORM tolerates inserting one only if its primary key is composite.
pub(super) fn may_be_link(key: &ValueTuple) -> bool {
    !matches!(key, ValueTuple::One(_))
}

fn join(mut parts: Vec<String>) -> String {
    if parts.len() > 1 {
        for part in &mut parts {
            *part = part.replace('%', "%25").replace('/', "%2F");
        }
    }
    parts.join("/")
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        text.push(char::from_digit(u32::from(byte >> 4), 16).unwrap_or('0'));
        text.push(char::from_digit(u32::from(byte & 15), 16).unwrap_or('0'));
        text
    })
}

/// Formats one value as text. The error is the name of its type.
pub(super) fn value_text(value: &Value) -> Result<String, String> {
    let text = match value {
        Value::String(Some(text)) => text.clone(),
        Value::Uuid(Some(id)) => id.to_string(),
        Value::TinyInt(Some(n)) => n.to_string(),
        Value::SmallInt(Some(n)) => n.to_string(),
        Value::Int(Some(n)) => n.to_string(),
        Value::BigInt(Some(n)) => n.to_string(),
        Value::TinyUnsigned(Some(n)) => n.to_string(),
        Value::SmallUnsigned(Some(n)) => n.to_string(),
        Value::Unsigned(Some(n)) => n.to_string(),
        Value::BigUnsigned(Some(n)) => n.to_string(),
        Value::Char(Some(c)) => c.to_string(),
        Value::Bool(Some(b)) => b.to_string(),
        Value::ChronoDate(Some(date)) => date.to_string(),
        Value::ChronoDateTime(Some(time)) => time.to_string(),
        Value::ChronoTime(Some(time)) => time.to_string(),
        Value::ChronoDateTimeUtc(Some(time)) => time.to_rfc3339(),
        // In UTC, because databases may return another time zone than that of the INSERT.
        Value::ChronoDateTimeWithTimeZone(Some(time)) => time.to_utc().to_rfc3339(),
        Value::Bytes(Some(bytes)) => hex(bytes),
        Value::ChronoDateTimeLocal(Some(time)) => time.to_utc().to_rfc3339(),
        Value::Enum(OptionEnum::Some(variant)) => variant.value.to_string(),
        other => {
            // The error has only the variant's name, because the value may be sensitive.
            let text = format!("{other:?}");
            let kind = text.split(['(', ' ']).next().unwrap_or_default();
            let literal = (*other != other.as_null()).then(|| other.to_string());
            literal.and_then(|literal| literal_text(kind, literal.trim_matches('\''))).ok_or(kind)?
        }
    };
    Ok(text)
}

/// Formats a key value from its SQL literal, for `Value` variants behind SeaORM features that this crate
/// doesn't enable. Times get the same text as with chrono, so an application can switch its time library.
fn literal_text(kind: &str, literal: &str) -> Option<String> {
    let instant = |time: DateTime<_>| time.to_utc().to_rfc3339();
    match kind {
        "TimeTime" | "JiffTime" => literal.parse::<NaiveTime>().ok().map(|time| time.to_string()),
        "TimeDateTime" | "JiffDateTime" => {
            literal.replacen(' ', "T", 1).parse::<NaiveDateTime>().ok().map(|time| time.to_string())
        }
        "TimeDateTimeWithTimeZone" => DateTime::parse_from_str(literal, "%F %T%.f %:z").ok().map(instant),
        "JiffTimestamp" => DateTime::parse_from_rfc3339(literal).ok().map(instant),
        // A database returns a number with the scale of its column.
        "Decimal" | "BigDecimal" if literal.contains('.') && !literal.contains(['e', 'E']) => {
            Some(literal.trim_end_matches('0').trim_end_matches('.').to_owned())
        }
        "Decimal" | "BigDecimal" | "TimeDate" | "JiffDate" | "IpNetwork" | "MacAddress" => {
            Some(literal.to_owned())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_common_key_type_has_a_text() {
        let id = uuid::Uuid::from_u128(7);
        let texts = [Value::from(-5), 5_u64.into(), "a/b".into(), id.into(), vec![1_u8, 255].into()];
        let texts: Vec<_> = texts.iter().map(value_text).collect();
        assert_eq!(
            texts,
            ["-5", "5", "a/b", "00000000-0000-0000-0000-000000000007", "01ff"].map(|t| Ok(t.to_owned()))
        );
        let time = DateTime::parse_from_rfc3339("2026-12-20T01:00:00+01:00").unwrap();
        assert_eq!(value_text(&time.into()), value_text(&time.to_utc().into()));
        assert_eq!(value_text(&1.5_f64.into()), Err("Double".to_owned()));
    }

    #[test]
    fn different_composite_keys_have_different_texts() {
        let join = |parts: [&str; 2]| join(parts.map(str::to_owned).to_vec());
        assert_eq!(join(["a", "b/c"]), "a/b%2Fc");
        assert_ne!(join(["a/b", "c"]), join(["a", "b/c"]));
        assert_ne!(join(["%2F", "c"]), join(["/", "c"]));
    }
}
