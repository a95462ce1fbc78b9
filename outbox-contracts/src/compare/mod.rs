//! Finds out whether a type with one schema can read everything that a type with another schema writes.
//!
//! General tools for JSON Schema get this wrong, because the two schemas have different rules. The writer's schema is
//! complete: serde writes no other fields. The reader's schema isn't: serde ignores unknown fields by default.
//!
//! Unsupported keywords are an error (`cannot-prove`), so the check may reject too much, but never too little.
//! `tests/it/contracts/differential.rs` compares its results with serde.

mod array;
mod branch;
mod object;
mod scalar;

use crate::{
    difference::{Compatibility, Difference, Kind},
    schema::SEALED,
};
use branch::{Branch, branches};
use serde_json::Value;
use std::{collections::HashSet, rc::Rc};

/// Returns every reason why a payload serialized with the schema `written` may fail to deserialize with the schema
/// `readable`. Both schemas must have been normalized by `canonicalize`.
pub(crate) fn differences(written: &Value, readable: &Value, breaks: Compatibility) -> Vec<Difference> {
    compare(written, readable, breaks, UnknownFields::Accepted)
}

/// Returns every reason why a type may be unable to read its own output. With `needs_all_fields`, a field that is
/// written but ignored when reading is also reported.
pub(crate) fn round_trip(written: &Value, readable: &Value, needs_all_fields: bool) -> Vec<Difference> {
    let unknown_fields = if needs_all_fields { UnknownFields::Reported } else { UnknownFields::Accepted };
    compare(written, readable, Compatibility::RoundTrip, unknown_fields)
}

/// Returns each field that an object has lost while it has gained another. Both schemas are of the same kind: for writing, or for
/// reading.
pub(crate) fn renamed_fields(before: &Value, after: &Value) -> Vec<Difference> {
    compare(before, after, Compatibility::Backward, UnknownFields::ReportedIfReplaced)
}

/// How a comparison treats a field that is written, and that the reader ignores.
#[derive(Clone, Copy, PartialEq)]
enum UnknownFields {
    Accepted,
    Reported,
    /// Reported if the reader has a field that isn't written.
    ReportedIfReplaced,
}

fn compare(
    written: &Value,
    readable: &Value,
    breaks: Compatibility,
    unknown_fields: UnknownFields,
) -> Vec<Difference> {
    let mut comparison = Comparison {
        unknown_fields,
        written,
        readable,
        breaks,
        seen: HashSet::new(),
        order: Vec::new(),
        found: Vec::new(),
        remaining_steps: MAX_STEPS,
        depth: 0,
    };
    comparison.compare(written, readable, "");
    let mut found = comparison.found;
    found.sort();
    found.dedup();
    found
}

/// The maximum number of schema pairs to compare. It is far more than real payloads need, and takes less than a second.
const MAX_STEPS: usize = 20_000;
/// The maximum nesting depth of schemas. Recursive types don't reach it, because each pair of schemas is compared once.
const MAX_DEPTH: usize = 100;

/// Two JSON Schemas under comparison, as text: the serializing type's schema, then the deserializing type's.
type Pair = (String, String);

pub(super) struct Comparison<'a> {
    /// The writer's root schema, against which its references are resolved.
    written: &'a Value,
    readable: &'a Value,
    breaks: Compatibility,
    unknown_fields: UnknownFields,
    /// The schema pairs that were compared or are being compared. Skipping these pairs ends the recursion for recursive
    /// types.
    seen: HashSet<Rc<Pair>>,
    /// The schema pairs of `seen` in insertion order, so that backtracking can remove the latest pairs.
    order: Vec<Rc<Pair>>,
    found: Vec<Difference>,
    remaining_steps: usize,
    depth: usize,
}

impl Comparison<'_> {
    pub(super) fn report(&mut self, kind: Kind, path: &str, text: impl Into<String>) {
        // Other differences would decide between alternatives, although they aren't reported.
        if self.unknown_fields != UnknownFields::ReportedIfReplaced || matches!(kind, Kind::Renamed) {
            self.found.push(Difference::new(kind, self.breaks, path, text.into()));
        }
    }

    pub(super) fn compare(&mut self, written: &Value, readable: &Value, path: &str) {
        let pair = Rc::new((written.to_string(), readable.to_string()));
        if self.seen.contains(&pair) {
            return;
        }
        if self.remaining_steps == 0 || self.depth == MAX_DEPTH {
            return self.report(
                Kind::Unsupported,
                path,
                "the schema is too large or too deeply nested for this check",
            );
        }
        self.remaining_steps -= 1;
        self.seen.insert(pair.clone());
        self.order.push(pair);
        self.depth += 1;
        match (branches(self.written, written), branches(self.readable, readable)) {
            (Some(written), Some(readable)) => self.compare_alternatives(&written, &readable, path),
            _ => self.report(Kind::Unsupported, path, "the schema has too many alternatives for this check"),
        }
        self.depth -= 1;
    }

    /// Checks that each schema alternative (such as an enum variant) in `written` is accepted by an alternative in
    /// `readable`.
    fn compare_alternatives(&mut self, written: &[Branch], readable: &[Branch], path: &str) {
        for branch in written {
            let mut candidates: Vec<_> =
                readable.iter().filter(|reader| branch.may_be_read_as(reader)).collect();
            if self.unknown_fields == UnknownFields::ReportedIfReplaced {
                keep_successors(&mut candidates, branch, written);
            }
            match candidates.as_slice() {
                [] => self.report_unmatched(
                    branch,
                    has_variants(written) && has_variants(readable),
                    readable,
                    path,
                ),
                [only] => self.compare_branches(branch, only, path),
                _ => {
                    let mut attempts = candidates.iter().map(|reader| self.attempt(branch, reader, path));
                    let mut best = attempts.next().unwrap_or_default();
                    while !best.is_empty()
                        && let Some(found) = attempts.next()
                    {
                        if found.len() < best.len() {
                            best = found;
                        }
                    }
                    self.found.append(&mut best);
                }
            }
        }
    }

    /// Compares two schema alternatives as a trial, and returns their differences without reporting them. On a
    /// mismatch, the nested schemas are removed from the visited set, so that they can be compared again.
    fn attempt(&mut self, written: &Branch, readable: &Branch, path: &str) -> Vec<Difference> {
        let before = std::mem::take(&mut self.found);
        let start = self.order.len();
        self.compare_branches(written, readable, path);
        let found = std::mem::replace(&mut self.found, before);
        if !found.is_empty() {
            for pair in self.order.drain(start..) {
                self.seen.remove(&pair);
            }
        }
        found
    }

    fn report_unmatched(&mut self, branch: &Branch, are_variants: bool, readable: &[Branch], path: &str) {
        let mut expected: Vec<_> = readable.iter().map(Branch::describe).collect();
        expected.dedup();
        if expected.len() > 8 {
            expected.truncate(8);
            expected.push("…".to_owned());
        }
        let kind = if branch.kind() == "null" {
            Kind::Null
        } else if branch.is_variant() || are_variants {
            Kind::Variant
        } else {
            Kind::Type
        };
        let text =
            format!("{} is written, but the reader expects {}", branch.describe(), expected.join(" or "));
        self.report(kind, path, text);
    }

    fn compare_branches(&mut self, written: &Branch, readable: &Branch, path: &str) {
        if readable.is_any() {
            return;
        }
        let differs =
            |keyword: &&str| *keyword == branch::UNMERGED || written.get(keyword) != readable.get(keyword);
        if let Some(keyword) =
            readable.unsupported_keywords().chain(written.unsupported_keywords()).find(differs)
        {
            let text = format!("the schema uses `{keyword}`, which this check doesn't support");
            return self.report(Kind::Unsupported, path, text);
        }
        match written.kind() {
            "object" => self.compare_objects(written, readable, path),
            "array" => self.compare_arrays(written, readable, path),
            "string" => self.compare_strings(written, readable, path),
            "integer" | "number" => self.compare_numbers(written, readable, path),
            _ => {}
        }
        self.compare_seals(written, readable, path);
    }

    /// Checks that both sides or neither use `Sealed` encryption, and that the decrypted value is readable.
    fn compare_seals(&mut self, written: &Branch, readable: &Branch, path: &str) {
        match (written.get(SEALED), readable.get(SEALED)) {
            (None, None) => {}
            (Some(written), Some(readable)) => self.compare(written, readable, path),
            (written, _) => {
                let text = if written.is_some() {
                    "the value is written sealed, but the reader expects plaintext"
                } else {
                    "the value is written in plaintext, but the reader expects it sealed"
                };
                self.report(Kind::Seal, path, text);
            }
        }
    }
}

/// Keeps the alternatives that `branch` has most likely become: those with most of its fields, except the unchanged other ones.
fn keep_successors(candidates: &mut Vec<&Branch>, branch: &Branch, before: &[Branch]) {
    let is_unchanged = candidates.contains(&branch);
    candidates
        .retain(|candidate| if is_unchanged { *candidate == branch } else { !before.contains(candidate) });
    let shared = |candidate: &Branch| {
        branch
            .members("properties")
            .filter(|(name, _)| candidate.member("properties", name).is_some())
            .count()
    };
    let most = candidates.iter().map(|candidate| shared(candidate)).max();
    candidates.retain(|candidate| Some(shared(candidate)) == most);
}

/// Returns whether a schema has several non-null alternatives, as an enum does. Null is ignored, because `Option` adds
/// it.
fn has_variants(branches: &[Branch]) -> bool {
    branches.iter().filter(|branch| branch.kind() != "null").count() > 1
}
