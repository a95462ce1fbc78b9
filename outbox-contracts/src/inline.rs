//! Replaces references to definitions with the definitions themselves.

use crate::schema::{map_subschemas, referenced_definition};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The maximum number of schema nodes to inline. It bounds exponential growth: twenty nested definitions that each use
/// the next twice would make a million copies.
const MAX_NODES: usize = 100_000;

/// Inlines all definitions except recursive ones, which stay in `$defs`.
pub(crate) fn inline_definitions(schema: &Value) -> Value {
    let Value::Object(root) = schema else {
        return schema.clone();
    };
    let mut root = root.clone();
    let Some(Value::Object(definitions)) = root.remove("$defs") else {
        return schema.clone();
    };
    let root = Value::Object(root);
    let recursive = definitions.keys().filter(|name| is_recursive(name, &definitions)).cloned().collect();
    let mut inliner = Inliner { definitions: &definitions, kept: recursive, nodes: 0 };
    let mut result = inliner.inline(&root);
    if inliner.nodes > MAX_NODES {
        // Keeps all references. The result is still correct, but a new type around the same JSON counts as a change.
        inliner =
            Inliner { definitions: &definitions, kept: definitions.keys().cloned().collect(), nodes: 0 };
        result = inliner.inline(&root);
    }
    let mut kept = Map::new();
    for name in inliner.kept.clone() {
        let definition = inliner.inline(&definitions[&name]);
        kept.insert(name, definition);
    }
    if let Some(root) = result.as_object_mut()
        && !kept.is_empty()
    {
        root.insert("$defs".to_owned(), Value::Object(kept));
    }
    result
}

struct Inliner<'a> {
    definitions: &'a Map<String, Value>,
    /// The names of the definitions that aren't inlined.
    kept: BTreeSet<String>,
    nodes: usize,
}

impl Inliner<'_> {
    fn inline(&mut self, schema: &Value) -> Value {
        self.nodes += 1;
        let Value::Object(object) = schema else {
            return schema.clone();
        };
        if self.nodes > MAX_NODES {
            return schema.clone();
        }
        let name = referenced_definition(object).filter(|name| !self.kept.contains(name));
        let Some(definition) = name.and_then(|name| self.definitions.get(&name)) else {
            return Value::Object(map_subschemas(object, |child| self.inline(child)));
        };
        let mut siblings = object.clone();
        siblings.remove("$ref");
        let siblings = map_subschemas(&siblings, |child| self.inline(child));
        merge(self.inline(definition), siblings)
    }
}

/// Combines the definition that a `$ref` points to with `siblings`, the other keywords in the object with that `$ref`.
fn merge(definition: Value, siblings: Map<String, Value>) -> Value {
    match definition {
        definition if siblings.is_empty() => definition,
        Value::Object(mut merged) if siblings.keys().all(|keyword| !merged.contains_key(keyword)) => {
            merged.extend(siblings);
            Value::Object(merged)
        }
        definition => json!({ "allOf": [definition, siblings] }),
    }
}

fn is_recursive(name: &str, definitions: &Map<String, Value>) -> bool {
    let mut seen = BTreeSet::new();
    let mut waiting: Vec<String> = definitions.get(name).map_or_default(references);
    while let Some(next) = waiting.pop() {
        if next == name {
            return true;
        }
        if let (Some(definition), true) = (definitions.get(&next), seen.insert(next)) {
            waiting.extend(references(definition));
        }
    }
    false
}

fn references(schema: &Value) -> Vec<String> {
    let mut found = Vec::new();
    if let Value::Object(object) = schema {
        found.extend(referenced_definition(object));
        map_subschemas(object, |child| {
            found.extend(references(child));
            Value::Null
        });
    }
    found
}
