//! Objects: structs, variants and maps.

use super::{Branch, Comparison, Kind, UnknownFields};
use crate::schema::field_path;
use serde_json::Value;

impl Comparison<'_> {
    pub(super) fn compare_objects(&mut self, written: &Branch, readable: &Branch, path: &str) {
        if written.get("const").is_some() {
            return self.report(Kind::Unsupported, path, "this check doesn't support constant objects");
        }
        self.compare_required(written, readable, path);
        if self.unknown_fields == UnknownFields::ReportedIfReplaced {
            self.report_replaced(written, readable, path);
        }
        let rest = readable.get("additionalProperties");
        for (name, schema) in written.members("properties") {
            let path = field_path(path, name);
            match readable.member("properties", name) {
                Some(reader) => self.compare(schema, reader, &path),
                None if readable.get("patternProperties").is_some() => {
                    self.report(Kind::Keys, &path, "the reader accepts only keys that match a pattern");
                }
                None => self.compare_unknown_field(schema, rest, &path),
            }
        }
        self.compare_open_keys(written, readable, path);
    }

    fn report_replaced(&mut self, before: &Branch, after: &Branch, path: &str) {
        let only_in = |own: &Branch, other: &Branch| -> Vec<String> {
            let names = own.members("properties").map(|(name, _)| name);
            names.filter(|name| other.member("properties", name).is_none()).map(str::to_owned).collect()
        };
        let gained = only_in(after, before).join("`, `");
        for lost in only_in(before, after).iter().filter(|_| !gained.is_empty()) {
            let text = format!(
                "the object has lost this field and gained `{gained}`. To rename it, write #[serde(rename = {lost:?})], or its value is lost"
            );
            self.report(Kind::Renamed, &field_path(path, lost), text);
        }
    }

    fn compare_required(&mut self, written: &Branch, readable: &Branch, path: &str) {
        let required = readable.get("required").and_then(Value::as_array);
        for name in required.into_iter().flatten().filter_map(Value::as_str) {
            if written.requires(name) {
                continue;
            }
            let path = field_path(path, name);
            if written.member("properties", name).is_some() {
                self.report(Kind::Optional, &path, "the field can be left out, but the reader requires it");
            } else {
                self.report(Kind::Missing, &path, "the field is not written, but the reader requires it");
            }
        }
    }

    /// Checks a serialized field that the reader's schema doesn't declare against `rest`, the reader's
    /// `additionalProperties`.
    fn compare_unknown_field(&mut self, written: &Value, rest: Option<&Value>, path: &str) {
        match rest {
            Some(Value::Bool(false)) => {
                self.report(
                    Kind::Rejected,
                    path,
                    "the field is written, but the reader rejects unknown fields",
                );
            }
            Some(reader) => self.compare(written, reader, path),
            // Only a round trip reports this. Between two builds or services, ignoring a new field is compatible.
            None if self.unknown_fields == UnknownFields::Reported => {
                self.report(
                    Kind::Ignored,
                    path,
                    "the field is written, but handlers get its default instead",
                );
            }
            None => {}
        }
    }

    /// Compares the keys that the writer's schema doesn't list: those of a map, or of a map flattened into a struct.
    fn compare_open_keys(&mut self, written: &Branch, readable: &Branch, path: &str) {
        let any_key = field_path(path, "*");
        let closed = Value::Bool(false);
        if let Some(schema) = written.get("additionalProperties").filter(|schema| **schema != closed) {
            if readable.get("patternProperties").is_some() {
                return self.report(
                    Kind::Keys,
                    path,
                    "any key can be written, but the reader accepts only keys that match a pattern",
                );
            }
            self.compare_map_values(schema, written, readable, path);
        }
        for (pattern, schema) in written.members("patternProperties") {
            match readable.member("patternProperties", pattern) {
                Some(reader) => self.compare(schema, reader, &any_key),
                None if readable.get("patternProperties").is_some() => {
                    let text =
                        format!("keys that match {pattern} are written, but the reader expects others");
                    self.report(Kind::Keys, path, text);
                }
                None => self.compare_map_values(schema, written, readable, path),
            }
        }
    }

    /// Checks that `readable` accepts the values of a serialized map, which `schema` describes. The map can have any
    /// key, so its values must also fit each field that `readable` declares and `written` doesn't.
    fn compare_map_values(&mut self, schema: &Value, written: &Branch, readable: &Branch, path: &str) {
        for (name, reader) in readable.members("properties") {
            if written.member("properties", name).is_none() {
                self.compare(schema, reader, &field_path(path, name));
            }
        }
        match readable.get("additionalProperties") {
            Some(Value::Bool(false)) => {
                self.report(Kind::Keys, path, "any key can be written, but the reader rejects unknown keys");
            }
            Some(reader) => self.compare(schema, reader, &field_path(path, "*")),
            None => {}
        }
    }
}
