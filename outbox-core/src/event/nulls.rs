//! Finds the values that `serde_json` silently writes as `null`: NaN, infinities and `Some(None)`.

use serde::ser::{self, Serialize};
use std::{cell::Cell, fmt::Display};

/// Counts each `Some` in a value that is written as `null`, like `None`. Returns `None` if a floating-point number can't be
/// written as JSON. `json` is the value's text.
pub(crate) fn count_null_somes(json: &str, value: &impl Serialize) -> Option<usize> {
    let count = Cell::new(0);
    let walker = Walker { count: &count, is_in_some: false };
    (!json.contains("null") || value.serialize(walker) != Err(WalkError::NotFinite)).then(|| count.get())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a number is not finite")]
enum WalkError {
    NotFinite,
    /// The value's own `Serialize` failed. `serde_json` reports this error too.
    Other,
}

impl ser::Error for WalkError {
    fn custom<T: Display>(_: T) -> Self {
        Self::Other
    }
}

#[derive(Clone, Copy)]
struct Walker<'a> {
    count: &'a Cell<usize>,
    /// Whether the JSON of the value is also that of a `Some` around it.
    is_in_some: bool,
}

type WalkResult = Result<(), WalkError>;

macro_rules! skip_scalars {
    ($($method:ident($($type:ty),+)),+ $(,)?) => { $(
        fn $method(self, $(_: $type),+) -> WalkResult {
            Ok(())
        }
    )+ };
}

macro_rules! enter_compounds {
    ($($method:ident($($type:ty),+)),+ $(,)?) => { $(
        fn $method(self, $(_: $type),+) -> Result<Self, WalkError> {
            Ok(Self { is_in_some: false, ..self })
        }
    )+ };
}

impl ser::Serializer for Walker<'_> {
    type Ok = ();
    type Error = WalkError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    skip_scalars! {
        serialize_bool(bool), serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64),
        serialize_i128(i128), serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64),
        serialize_u128(u128), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_unit_variant(&'static str, u32, &'static str),
    }

    enter_compounds! {
        serialize_seq(Option<usize>), serialize_tuple(usize), serialize_map(Option<usize>),
        serialize_tuple_struct(&'static str, usize), serialize_struct(&'static str, usize),
        serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize),
    }

    fn serialize_f32(self, number: f32) -> WalkResult {
        number.is_finite().ok_or(WalkError::NotFinite)
    }

    fn serialize_f64(self, number: f64) -> WalkResult {
        number.is_finite().ok_or(WalkError::NotFinite)
    }

    fn serialize_none(self) -> WalkResult {
        self.count.update(|count| count + usize::from(self.is_in_some));
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> WalkResult {
        value.serialize(Self { is_in_some: true, ..self })
    }

    fn serialize_unit(self) -> WalkResult {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: &'static str) -> WalkResult {
        self.serialize_none()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> WalkResult {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> WalkResult {
        value.serialize(Self { is_in_some: false, ..self })
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> WalkResult {
        Ok(())
    }
}

/// Visits each part of a compound value.
macro_rules! walk_parts {
    ($($trait:ident :: $method:ident($($name:ty)?)),+ $(,)?) => { $(
        impl ser::$trait for Walker<'_> {
            type Ok = ();
            type Error = WalkError;

            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> WalkResult {
                value.serialize(*self)
            }

            fn end(self) -> WalkResult {
                Ok(())
            }
        }
    )+ };
}

walk_parts! {
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(&'static str),
    SerializeStructVariant::serialize_field(&'static str),
}

impl ser::SerializeMap for Walker<'_> {
    type Ok = ();
    type Error = WalkError;

    // serde_json itself rejects map keys that are not finite.
    fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> WalkResult {
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> WalkResult {
        value.serialize(*self)
    }

    fn end(self) -> WalkResult {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::count_null_somes;
    use std::collections::BTreeMap;

    fn is_finite(value: &impl serde::Serialize) -> bool {
        count_null_somes("null", value).is_some()
    }

    #[test]
    fn nan_and_infinity_are_found_at_any_depth() {
        assert!(is_finite(&(1.5, Some(2.5_f32), "null", None::<f64>, [f64::MAX, f64::MIN_POSITIVE])));
        let nested = BTreeMap::from([("a", vec![Some((1, f64::NAN))])]);
        assert!(!is_finite(&nested));
        for number in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert!(!is_finite(&Some(number)));
            assert!(!is_finite(&serde_json::json!({}).as_object().map(|_| number)));
        }
        assert!(!is_finite(&f32::NAN));
    }
}
