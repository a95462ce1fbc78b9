//! Builds statements from text that all databases share.
//!
//! `:name` is a value, `{outbox}` a table, and `{ids}` or `{text payload}` a fragment with its own text for each
//! database (see [`Dialect::fragments`]). `{event_of column}` is the name of the event in the `event_type` of either table.
//! `{kind relay}` is a [kind of control row](ControlKind). `{tenant_tag_start}` and `{handler_end}` are parts of a [`last_error`].

use super::{Dialect, control_kind::ControlKind, names::QuotedNames};
use outbox_core::spi::{delivery::Table, last_error};
use sea_orm::{DbBackend, Statement, Value};

/// The replacement for a `:name` placeholder in a SQL template.
#[derive(Clone, Debug)]
pub(crate) enum Param {
    /// A bound value.
    Value(Value),
    /// Bound values, separated by commas.
    Values(Vec<Value>),
    /// Rows of bound values: `(a, b), (c, d)`.
    Rows(Vec<Vec<Value>>),
    /// A SQL template that is repeated for each set of parameters, joined by commas.
    Each(&'static str, Vec<Params>),
    /// A SQL template that is repeated for each set of parameters, joined by UNION ALL.
    Union(&'static str, Vec<Params>),
    /// A `WHEN` clause that is repeated for each set of parameters.
    Cases(&'static str, Vec<Params>),
    /// SQL conditions with their own parameters, joined by AND.
    All(Vec<(&'static str, Params)>),
    /// Constant SQL text.
    Sql(&'static str),
}

impl<T: Into<Value>> From<T> for Param {
    fn from(value: T) -> Self {
        Self::Value(value.into())
    }
}

/// The values of one statement, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Params(Vec<(&'static str, Param)>);

impl Params {
    pub(crate) fn with(mut self, name: &'static str, param: impl Into<Param>) -> Self {
        debug_assert!(self.get(name).is_none(), "the value :{name} is given twice");
        self.0.push((name, param.into()));
        self
    }

    fn get(&self, name: &str) -> Option<&Param> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, param)| param)
    }
}

/// Builds the statement for one database.
///
/// PostgreSQL's `::` isn't supported; write `CAST(… AS …)`. A `:` or `{` that starts no known name is kept.
pub(crate) fn statement(backend: DbBackend, names: &QuotedNames, sql: &str, params: &Params) -> Statement {
    let text = String::with_capacity(sql.len() + 256);
    let mut writer = Writer { backend, names, text, values: Vec::new() };
    writer.fill(sql, params);
    Statement::from_sql_and_values(backend, writer.text, writer.values)
}

const COMMA: &str = ", ";

struct Writer<'a> {
    backend: DbBackend,
    names: &'a QuotedNames,
    text: String,
    values: Vec<Value>,
}

impl Writer<'_> {
    fn fill(&mut self, sql: &str, params: &Params) {
        let mut rest = sql;
        while let Some(start) = rest.find([':', '{']) {
            self.text.push_str(&rest[..start]);
            let (mark, after) = rest[start..].split_at(1);
            rest = after;
            if mark == "{" {
                match after.split_once('}') {
                    Some((inside, tail)) if self.braces(inside, params) => rest = tail,
                    // A brace of the SQL itself, such as an empty JSON object.
                    _ => self.text.push('{'),
                }
                continue;
            }
            let end = after.find(|c: char| !c.is_ascii_lowercase() && c != '_').unwrap_or(after.len());
            let (name, tail) = after.split_at(end);
            match params.get(name) {
                Some(param) => self.param(param),
                None => self.text.extend([":", name]),
            }
            rest = tail;
        }
        self.text.push_str(rest);
    }

    /// Expands the placeholder `{inside}` to a table name or a fragment. Returns false if the placeholder is unknown.
    fn braces(&mut self, inside: &str, params: &Params) -> bool {
        if let Some(name) = self.names.placeholder(inside) {
            // Not filled again, because a name can contain `:` and `{`.
            self.text.push_str(&name);
            return true;
        }
        let (word, argument) = inside.split_once(' ').unwrap_or((inside, ""));
        let literal = match word {
            "kind" => ControlKind::parse(argument).map(|kind| kind.as_str().to_owned()),
            "tenant_tag_start" => Some(last_error::TENANT_TAG_START.to_owned()),
            "handler_end" => Some(last_error::HANDLER_END.to_string()),
            _ => None,
        };
        if let Some(literal) = literal {
            self.text.extend(["'", &literal, "'"]);
            return true;
        }
        let for_other_table = match (word, self.names.table) {
            ("event_of", Table::Outbox) => Some(argument.to_owned()),
            ("and_without_history", Table::Outbox) => Some(String::new()),
            ("headers_with_due", Table::Deliveries) => Some(format!("{argument}headers")),
            _ => None,
        };
        if let Some(text) = for_other_table {
            self.fill(&text, params);
            return true;
        }
        let Some(fragment) = Dialect::of(self.backend).ok().and_then(|dialect| dialect.fragment(word)) else {
            return false;
        };
        if !fragment.contains('@') {
            self.fill(fragment, params);
        } else if self.names.placeholder(argument).is_some() {
            self.fill(&fragment.replace('@', &format!("{{{argument}}}")), params);
        } else {
            self.fill(&fragment.replace('@', argument), params);
        }
        true
    }

    fn param(&mut self, param: &Param) {
        match param {
            Param::Value(value) => self.bind(value),
            Param::Values(values) => self.separated(COMMA, values, Self::bind),
            Param::Rows(rows) => self.separated(COMMA, rows, |writer, row| {
                writer.text.push('(');
                writer.separated(COMMA, row, Self::bind);
                writer.text.push(')');
            }),
            Param::Each(text, rows) => {
                self.separated(COMMA, rows, |writer, params| writer.fill(text, params));
            }
            Param::Union(text, rows) => {
                self.separated(" UNION ALL ", rows, |writer, params| writer.fill(text, params));
            }
            Param::Cases(text, rows) => self.separated(" ", rows, |writer, params| writer.fill(text, params)),
            Param::All(texts) => {
                self.separated(" AND ", texts, |writer, (text, params)| writer.fill(text, params));
            }
            Param::Sql(text) => self.fill(text, &Params::default()),
        }
    }

    fn separated<T>(&mut self, separator: &str, items: &[T], write: impl Fn(&mut Self, &T)) {
        for (i, item) in items.iter().enumerate() {
            if i > 0 {
                self.text.push_str(separator);
            }
            write(self, item);
        }
    }

    fn bind(&mut self, value: &Value) {
        self.values.push(value.clone());
        if self.backend == DbBackend::Postgres {
            self.text.push('$');
            self.text.push_str(&self.values.len().to_string());
        } else {
            self.text.push('?');
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::{Dialect, names::TableNames};
    use std::collections::BTreeSet;

    fn built(backend: DbBackend, sql: &str, params: &Params) -> Statement {
        statement(backend, &TableNames::new().for_backend(backend), sql, params)
    }

    #[test]
    fn values_become_placeholders_in_order() {
        let params = Params::default()
            .with("numbers", Param::Values(vec![1.into(), 2.into()]))
            .with("routes", Param::Rows(vec![vec!["a".into(), 1.into()], vec!["b".into(), 2.into()]]))
            .with("now", Param::Sql("now()"))
            .with("by", "me");
        let sql = "UPDATE {outbox} SET at = :now, by = :by, t = '10:30:x{}' WHERE id IN (:numbers) AND (t, v) IN (:routes)";
        let postgres = built(DbBackend::Postgres, sql, &params);
        assert_eq!(
            postgres.sql,
            r#"UPDATE "outbox" SET at = now(), by = $1, t = '10:30:x{}' WHERE id IN ($2, $3) AND (t, v) IN (($4, $5), ($6, $7))"#
        );
        assert_eq!(postgres.values.map(|values| values.0.len()), Some(7));
        assert!(
            built(DbBackend::MySql, sql, &params).sql.contains("by = ?, t = '10:30:x{}' WHERE id IN (?, ?)")
        );
    }

    #[test]
    fn each_database_writes_its_own_fragments() {
        let sql = "SELECT {text o.payload} FROM {outbox} AS o WHERE id {ids}{lock}";
        let text = |backend, ids: Param| built(backend, sql, &Params::default().with("ids", ids)).sql;
        assert_eq!(
            text(DbBackend::Postgres, "1,2".into()),
            "SELECT CAST(o.payload AS text) FROM \"outbox\" AS o WHERE id = ANY(CAST(string_to_array($1, ',') AS bigint[])) FOR UPDATE"
        );
        assert_eq!(
            text(DbBackend::MySql, Param::Values(vec![1.into(), 2.into()])),
            "SELECT o.payload FROM `outbox` AS o WHERE id IN (?, ?) FOR UPDATE"
        );
        assert_eq!(
            text(DbBackend::Sqlite, "[1,2]".into()),
            "SELECT o.payload FROM \"outbox\" AS o WHERE id IN (SELECT value FROM json_each(?))"
        );
    }
    #[test]
    fn lists_of_ids_need_few_statements() {
        let lists = |backend| {
            let dialect = Dialect::of(backend).unwrap();
            let text = |ids| {
                let params = Params::default().with("ids", dialect.ids(1..=ids));
                built(backend, "DELETE FROM {outbox} WHERE id {ids}", &params).sql
            };
            (1..=1_000).map(text).collect::<BTreeSet<_>>().len()
        };
        assert_eq!([DbBackend::Postgres, DbBackend::MySql, DbBackend::Sqlite].map(lists), [1, 11, 1]);
    }
}
