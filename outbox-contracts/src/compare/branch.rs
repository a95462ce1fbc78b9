//! Splits a schema into alternatives with one type each.

use crate::schema::{SEALED, referenced_definition};
use serde_json::{Map, Value, json};

/// The maximum number of alternatives that a schema may expand to. It is above the size of realistic enums.
const MAX_BRANCHES: usize = 2_000;
/// The maximum nesting depth of references and unions.
const MAX_NESTING: usize = 64;

/// The JSON Schema keyword under which two schemas are kept if a value must satisfy both, but they can't be merged.
pub(super) const UNMERGED: &str = "allOf";

/// The JSON Schema keywords that the compatibility check supports. Extensions that begin with `x-` aren't listed: they
/// are either this library's own, or don't affect the JSON.
const SUPPORTED: [&str; 20] = [
    "additionalProperties",
    "const",
    "contentEncoding",
    "contentMediaType",
    "format",
    "items",
    "maxItems",
    "maxLength",
    "maximum",
    "minItems",
    "minLength",
    "minimum",
    "multipleOf",
    "pattern",
    "patternProperties",
    "prefixItems",
    "properties",
    "required",
    "type",
    "uniqueItems",
];

/// One alternative that a JSON Schema allows, such as an enum variant. Holds keywords without unions or references.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Branch(Map<String, Value>);

/// Expands the unions and references of `schema` into a flat list of alternatives, or `None` if there are too many.
pub(super) fn branches(root: &Value, schema: &Value) -> Option<Vec<Branch>> {
    let found = expand(root, schema, 0)?;
    Some(
        found
            .into_iter()
            .map(|mut keywords| {
                if let Some(open) = keywords.remove("unevaluatedProperties") {
                    keywords.insert("additionalProperties".to_owned(), open);
                }
                Branch(keywords)
            })
            .collect(),
    )
}

fn expand(root: &Value, schema: &Value, nesting: usize) -> Option<Vec<Map<String, Value>>> {
    let mut base = match schema {
        Value::Bool(true) => return Some(vec![Map::new()]),
        Value::Bool(false) => return Some(Vec::new()),
        Value::Object(_) if nesting == MAX_NESTING => return None,
        Value::Object(object) => object.clone(),
        _ => return None,
    };
    base.remove("$defs");
    let mut parts = Vec::new();
    if let Some(name) = referenced_definition(&base) {
        base.remove("$ref");
        parts.push(expand(root, root.get("$defs")?.get(name)?, nesting + 1)?);
    }
    for keyword in ["oneOf", "anyOf"] {
        if let Some(Value::Array(alternatives)) = base.remove(keyword) {
            let mut any = Vec::new();
            for alternative in &alternatives {
                any.extend(expand(root, alternative, nesting + 1)?);
            }
            parts.push(any);
        }
    }
    if let Some(Value::Array(all)) = base.remove("allOf") {
        for part in &all {
            parts.push(expand(root, part, nesting + 1)?);
        }
    }
    let mut found = split(base);
    for part in parts {
        let both = found.iter().flat_map(|one| part.iter().filter_map(move |other| merge(one, other)));
        found = both.take(MAX_BRANCHES + 1).collect();
        if found.len() > MAX_BRANCHES {
            return None;
        }
    }
    Some(found)
}

/// Splits a schema into one schema for each value of its `enum`, or for each entry of its `type` list.
fn split(mut base: Map<String, Value>) -> Vec<Map<String, Value>> {
    let with = |base: &Map<String, Value>, keyword: &str, value: Value| {
        let mut copy = base.clone();
        copy.insert(keyword.to_owned(), value);
        copy
    };
    if let Some(Value::Array(values)) = base.remove("enum") {
        base.remove("type");
        return values.into_iter().map(|value| with(&base, "const", value)).collect();
    }
    if let Some(Value::Array(types)) = base.get("type").cloned() {
        return types.into_iter().map(|one| with(&base, "type", one)).collect();
    }
    vec![base]
}

/// Merges two schemas that must both hold; `None` if no value can satisfy both.
fn merge(one: &Map<String, Value>, other: &Map<String, Value>) -> Option<Map<String, Value>> {
    let mut both = one.clone();
    for (keyword, value) in other {
        let Some(existing) = both.get(keyword).filter(|existing| *existing != value).cloned() else {
            both.insert(keyword.clone(), value.clone());
            continue;
        };
        let value = match (keyword.as_str(), existing, value.clone()) {
            ("properties" | "patternProperties", Value::Object(mut members), Value::Object(others)) => {
                for (name, schema) in others {
                    let schema = match members.get(&name) {
                        Some(existing) if *existing != schema => json!({ "allOf": [existing, schema] }),
                        _ => schema,
                    };
                    members.insert(name, schema);
                }
                Value::Object(members)
            }
            ("required", Value::Array(mut names), Value::Array(others)) => {
                names.extend(others);
                Value::Array(names)
            }
            ("type", Value::String(a), Value::String(b)) => match (a.as_str(), b.as_str()) {
                ("integer", "number") | ("number", "integer") => "integer".into(),
                _ => return None,
            },
            ("const", ..) => return None,
            // `false` forbids further fields; with `true` the other schema decides.
            ("additionalProperties" | "unevaluatedProperties", Value::Bool(open), other)
            | ("additionalProperties" | "unevaluatedProperties", other, Value::Bool(open)) => {
                if open {
                    other
                } else {
                    Value::Bool(false)
                }
            }
            _ => {
                both.insert(UNMERGED.to_owned(), json!([one, other]));
                continue;
            }
        };
        both.insert(keyword.clone(), value);
    }
    Some(both)
}

impl Branch {
    pub(super) fn get(&self, keyword: &str) -> Option<&Value> {
        self.0.get(keyword)
    }

    /// The value of a keyword such as `minLength`.
    pub(super) fn size(&self, keyword: &str) -> Option<u64> {
        self.get(keyword)?.as_u64()
    }

    /// The named schemas in a keyword such as `properties`.
    pub(super) fn members(&self, keyword: &str) -> impl Iterator<Item = (&str, &Value)> {
        let members = self.get(keyword).and_then(Value::as_object).into_iter().flatten();
        members.map(|(name, schema)| (name.as_str(), schema))
    }

    pub(super) fn member(&self, keyword: &str, name: &str) -> Option<&Value> {
        self.get(keyword)?.as_object()?.get(name)
    }

    pub(super) fn requires(&self, name: &str) -> bool {
        let required = self.get("required").and_then(Value::as_array);
        required.is_some_and(|required| required.iter().any(|other| other == name))
    }

    /// Returns whether this schema accepts every JSON value.
    pub(super) fn is_any(&self) -> bool {
        self.0.keys().all(|keyword| keyword.starts_with("x-") && keyword != SEALED)
    }

    pub(super) fn unsupported_keywords(&self) -> impl Iterator<Item = &str> {
        let is_supported = |keyword: &&str| SUPPORTED.contains(keyword) || keyword.starts_with("x-");
        self.0.keys().map(String::as_str).filter(move |keyword| !is_supported(keyword))
    }

    /// Returns the JSON type that this schema accepts. For a `const` schema, this is the type of the constant.
    pub(super) fn kind(&self) -> &str {
        match (self.get("const"), self.get("type").and_then(Value::as_str)) {
            (Some(Value::Null), _) => "null",
            (Some(Value::Bool(_)), _) => "boolean",
            (Some(Value::String(_)), _) => "string",
            (Some(Value::Number(number)), _) if number.is_f64() => "number",
            (Some(Value::Number(_)), _) => "integer",
            (Some(Value::Array(_)), _) => "array",
            (Some(Value::Object(_)), _) => "object",
            (None, Some(kind)) => kind,
            (None, None) if self.get("properties").is_some() || self.get("required").is_some() => "object",
            (None, None) => "any",
        }
    }

    /// The required fields with a constant value, which distinguish variants.
    fn tags(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.members("properties")
            .filter(|(name, _)| self.requires(name))
            .filter_map(|(name, schema)| Some((name, schema.get("const")?)))
    }

    /// Returns the field name if this schema allows and requires exactly one field, like an externally tagged enum
    /// variant.
    fn only_field(&self) -> Option<&str> {
        let mut fields = self.members("properties").map(|(name, _)| name);
        let only = fields.next().filter(|name| self.requires(name))?;
        let is_closed = self.get("additionalProperties") == Some(&Value::Bool(false));
        (is_closed && fields.next().is_none()).then_some(only)
    }

    pub(super) fn is_variant(&self) -> bool {
        self.get("const").is_some_and(|value| !value.is_null())
            || self.tags().next().is_some()
            || self.only_field().is_some()
    }

    /// Returns whether values of this schema could match the schema `reader`, judging only by JSON type, constant and
    /// enum tags. Only such pairs of schemas are compared in detail.
    pub(super) fn may_be_read_as(&self, reader: &Self) -> bool {
        if reader.is_any() {
            return true;
        }
        if let Some(value) = reader.get("const") {
            return self.get("const") == Some(value);
        }
        let written = self.kind();
        let readable = reader.kind();
        let is_same_type = written == readable || (written == "integer" && readable == "number");
        let tags_agree = || {
            self.tags().all(|(name, value)| {
                let theirs = reader.member("properties", name).and_then(|schema| schema.get("const"));
                theirs.is_none_or(|theirs| theirs == value)
            })
        };
        let fields_agree = || match (self.only_field(), reader.only_field()) {
            (Some(ours), Some(theirs)) => ours == theirs,
            _ => true,
        };
        // Without a type, the reader has other keywords, which the detailed comparison reports.
        readable == "any" || (is_same_type && (written != "object" || (tags_agree() && fields_agree())))
    }

    /// Describes this schema alternative for error messages, such as `string (uuid)`.
    pub(super) fn describe(&self) -> String {
        if let Some(value) = self.get("const") {
            return value.to_string();
        }
        let kind = self.kind();
        let tag = self.tags().next().map(|(name, value)| format!("the variant with {name} = {value}"));
        let variant = || self.only_field().map(|name| format!("the variant {name:?}"));
        match self.get("format").and_then(Value::as_str) {
            // With `Option`, the format applies to the null type too.
            Some(format) if kind != "null" => format!("{kind} ({format})"),
            _ => tag
                .or_else(variant)
                .unwrap_or_else(|| if self.is_any() { "anything" } else { kind }.to_owned()),
        }
    }
}
