//! Reads the unique indexes of an application's table, and the defaults of its columns.

use crate::sql::{
    Fault,
    entity_table::{EntityTable, quoted},
    fault,
};
use crate::sql::{
    formula::{Formula, split_list, without_order},
    tokens::{is_blank, name_of, tokens},
};
use sea_orm::{
    ConnectionTrait, DbBackend, DbErr, QueryResult, Statement,
    sea_query::{Expr, ExprTrait},
};

/// What an upsert needs to know about a table.
#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // They are independent properties.
pub(crate) struct Catalogue {
    pub(crate) indexes: Vec<UniqueIndex>,
    /// Whether the table has a deferrable constraint, which makes PostgreSQL reject a conflict clause without a target.
    pub(crate) has_deferrable: bool,
    /// Whether PostgreSQL reads from the transaction's snapshot, and refuses to lock a row that has changed since.
    pub(crate) has_fixed_snapshot: bool,
    /// Whether the login may not update the table, without which PostgreSQL locks no row.
    pub(crate) forbids_locks: bool,
    /// The table's columns. Except on MySQL, they are empty until [`read_columns`](Self::read_columns).
    pub(crate) columns: Vec<TableColumn>,
    /// Whether a trigger may change a new row. MySQL hides triggers from a login that may not create them.
    pub(crate) may_have_trigger: bool,
    /// Whether MySQL gives a required column the zero of its type, instead of rejecting an INSERT without it. It is `false`
    /// until [`read_mode`](Self::read_mode).
    pub(crate) has_implicit_defaults: bool,
}

#[derive(Debug)]
pub(crate) struct TableColumn {
    pub(crate) name: String,
    /// The SQL for the column's default, if a query can compute it.
    pub(crate) default: Option<String>,
    /// Whether an INSERT or its trigger has to set the column.
    pub(crate) is_required: bool,
    /// Whether PostgreSQL or SQLite compute it from other columns. On MySQL, an index has the formula of such a column.
    pub(crate) is_computed: bool,
    /// Whether it is an `ENUM` of MySQL, whose first value is a default even in strict mode.
    pub(crate) is_enum: bool,
}

#[derive(Debug, Default)]
#[allow(clippy::struct_excessive_bools)] // They are independent properties.
pub(crate) struct UniqueIndex {
    pub(crate) name: String,
    pub(crate) parts: Vec<Part>,
    /// The condition of a partial index.
    pub(crate) condition: Option<Formula>,
    pub(crate) is_deferrable: bool,
    pub(crate) has_equal_nulls: bool,
    /// Whether MySQL indexes only the beginning of a value, or each element of an array.
    pub(crate) is_inexact: bool,
    /// Whether MySQL may have printed `?` for a character of an expression, so that no lookup can compute it.
    pub(crate) is_garbled: bool,
}

impl UniqueIndex {
    /// Whether the index has only columns, and covers all rows.
    pub(crate) fn is_plain(&self) -> bool {
        self.condition.is_none() && self.parts.iter().all(|part| part.formula.column().is_some())
    }
}

/// A column or an expression of an index.
#[derive(Debug)]
pub(crate) struct Part {
    pub(crate) indexed: Formula,
    /// How the indexed value is computed. It differs from `indexed` for a generated column of MySQL.
    pub(crate) formula: Formula,
    text_type: Option<String>,
    collation: Option<String>,
}

impl Part {
    fn new(indexed: Formula) -> Self {
        Self { formula: indexed.clone(), indexed, text_type: None, collation: None }
    }

    /// Compares the indexed value as the index does. PostgreSQL would otherwise compare `citext` with a parameter as
    /// `text`, which is case-sensitive and can't use the index.
    pub(crate) fn equals(&self, mut value: Expr) -> Expr {
        if let Some(text_type) = &self.text_type {
            value = Expr::cust_with_exprs("CAST($1 AS $2)", [value, Expr::cust(text_type.clone())]);
        }
        if let Some(collation) = &self.collation {
            let placeholder = if self.indexed.is_for(DbBackend::Postgres) { "$1" } else { "?" };
            value = Expr::cust_with_expr(format!("{placeholder} COLLATE {collation}"), value);
        }
        self.indexed.of_row().eq(value)
    }
}

const POSTGRES: &str = r#"SELECT i.indexrelid::text AS name, pg_get_indexdef(i.indexrelid, n + 1, false) AS part,
        pg_get_expr(i.indpred, i.indrelid) AS condition, NOT i.indimmediate AS is_deferrable,
        to_jsonb(i) @> '{"indnullsnotdistinct": true}' AS has_equal_nulls,
        CASE WHEN t.typcategory = 'S' THEN format_type(t.oid, -1) END AS text_type,
        NULLIF(i.indcollation[n], 0)::regcollation::text AS collation,
        EXISTS (SELECT FROM pg_index AS d WHERE d.indrelid = i.indrelid AND NOT d.indimmediate) AS has_deferrable,
        NOT has_any_column_privilege(i.indrelid, 'UPDATE') AS forbids_locks,
        current_setting('transaction_isolation') IN ('repeatable read', 'serializable') AS has_fixed_snapshot
      FROM pg_index AS i CROSS JOIN generate_series(0, i.indnkeyatts - 1) AS n
      JOIN pg_opclass AS c ON c.oid = i.indclass[n] JOIN pg_type AS t ON t.oid = c.opcintype
     WHERE i.indrelid = to_regclass($1) AND i.indisunique AND i.indisvalid
     ORDER BY i.indexrelid, n"#;

/// A key that is the row id has no index.
const SQLITE: &str = r#"SELECT l.name, x.seqno AS position, x.name AS part, x.coll AS collation,
        (SELECT sql FROM (SELECT * FROM {schema}sqlite_master UNION ALL SELECT * FROM sqlite_temp_master)
          WHERE type = 'index' AND name = l.name) AS definition
      FROM pragma_index_list(?{in_schema}) AS l, pragma_index_xinfo(l.name{in_schema}) AS x WHERE l."unique" AND x.key
     UNION ALL SELECT '', pk - 1, name, NULL, NULL FROM pragma_table_info(?{in_schema})
     WHERE pk > 0 AND NOT EXISTS (SELECT 1 FROM pragma_index_list(?{in_schema}) WHERE origin = 'pk')
     ORDER BY 1, 2"#;

/// A default that calls a function is put into a subquery, so that even a volatile function can be used to search an index.
/// The bits of `tgtype` mean `BEFORE INSERT … FOR EACH ROW`.
const POSTGRES_COLUMNS: &str = "SELECT a.attname::text AS name,
        CASE WHEN NOT (is_generated OR is_required OR COALESCE(given, '') LIKE '%nextval(%')
             THEN format(CASE WHEN given LIKE '%(%' THEN '(SELECT CAST(%s AS %s))' ELSE 'CAST(%s AS %s)' END,
                         COALESCE(given, 'NULL'), format_type(a.atttypid, a.atttypmod)) END AS value,
        is_required, a.attgenerated <> '' AS is_computed,
        EXISTS (SELECT FROM pg_trigger WHERE tgtype & 7 = 7 AND tgenabled <> 'D' AND tgrelid IN (
            SELECT to_regclass($1) UNION SELECT relid FROM pg_partition_tree(to_regclass($1)))) AS has_trigger
      FROM pg_attribute AS a JOIN pg_type AS t ON t.oid = a.atttypid
      LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum,
      LATERAL (SELECT COALESCE(pg_get_expr(d.adbin, d.adrelid), pg_get_expr(t.typdefaultbin, 0)) AS given,
                      a.attidentity <> '' OR a.attgenerated <> '' AS is_generated) AS source,
      LATERAL (SELECT (a.attnotnull OR t.typnotnull) AND given IS NULL AND NOT is_generated AS is_required) AS need
     WHERE a.attrelid = to_regclass($1) AND a.attnum > 0";

/// In a default, SQLite takes a bare or quoted name for a text, but a query would take it for a column.
const SQLITE_COLUMNS: &str = r#"SELECT name,
        CASE WHEN hidden THEN NULL WHEN dflt_value IS NULL AND NOT "notnull" THEN 'NULL'
             WHEN dflt_value GLOB '[-''0-9]*' OR dflt_value GLOB '*)' OR upper(dflt_value) IN ('NULL', 'TRUE', 'FALSE')
             THEN '(' || dflt_value || ')' END AS value,
        "notnull" AND dflt_value IS NULL AND NOT hidden AS is_required, hidden <> 0 AS is_computed, FALSE AS has_trigger
      FROM pragma_table_xinfo(?{in_schema})"#;

/// Builds the query about a table for PostgreSQL or for SQLite.
fn about_table(backend: DbBackend, table: &EntityTable, postgres: &str, sqlite: &str) -> Statement {
    if backend == DbBackend::Postgres {
        return Statement::from_sql_and_values(backend, postgres, [table.quoted(backend).into()]);
    }
    let in_schema =
        table.schema.as_ref().map_or_default(|schema| format!(", '{}'", schema.replace('\'', "''")));
    let sql = sqlite.replace("{schema}", &table.prefix(backend)).replace("{in_schema}", &in_schema);
    Statement::from_sql_and_values(backend, sql, sqlite.matches('?').map(|_| (&*table.name).into()))
}

impl Catalogue {
    /// Reads the unique indexes with one statement.
    pub(crate) async fn read(tx: &impl ConnectionTrait, table: &EntityTable) -> Result<Self, DbErr> {
        let backend = tx.get_database_backend();
        if backend == DbBackend::MySql {
            return Self::read_of_mysql(tx, &table.quoted(backend)).await;
        }
        let rows = tx.query_all_raw(about_table(backend, table, POSTGRES, SQLITE)).await?;
        let mut catalogue = Self::default();
        match backend {
            DbBackend::Postgres => rows.iter().try_for_each(|row| catalogue.add_of_postgres(row))?,
            _ => rows.iter().try_for_each(|row| catalogue.add_of_sqlite(row))?,
        }
        Ok(catalogue)
    }

    /// Reads the columns and triggers on PostgreSQL or SQLite, with one statement.
    pub(crate) async fn read_columns(
        &mut self,
        tx: &impl ConnectionTrait,
        table: &EntityTable,
    ) -> Result<(), DbErr> {
        let query = about_table(tx.get_database_backend(), table, POSTGRES_COLUMNS, SQLITE_COLUMNS);
        for row in tx.query_all_raw(query).await? {
            self.may_have_trigger = row.try_get("", "has_trigger")?;
            self.columns.push(TableColumn {
                name: row.try_get("", "name")?,
                default: text(&row, "value")?,
                is_required: row.try_get("", "is_required")?,
                is_computed: row.try_get("", "is_computed")?,
                is_enum: false,
            });
        }
        Ok(())
    }

    /// Reads whether the session of MySQL lacks strict mode, with one statement.
    pub(crate) async fn read_mode(&mut self, tx: &impl ConnectionTrait) -> Result<(), DbErr> {
        let sql = "SELECT 1 FROM DUAL WHERE @@SESSION.sql_mode NOT LIKE '%STRICT%'";
        self.has_implicit_defaults =
            !tx.query_all_raw(Statement::from_string(DbBackend::MySql, sql)).await?.is_empty();
        Ok(())
    }

    /// Whether a NULL can make two rows conflict.
    pub(crate) fn compares_nulls(&self) -> bool {
        self.indexes.iter().any(|index| {
            let has_expression = index.parts.iter().any(|part| part.formula.column().is_none());
            index.has_equal_nulls || index.condition.is_some() || has_expression
        })
    }

    /// Returns the index of that name, and adds it at its first part. The parts of an index are adjacent.
    fn index(&mut self, name: String) -> &mut UniqueIndex {
        if self.indexes.last().is_none_or(|index| index.name != name) {
            self.indexes.push(UniqueIndex { name, ..UniqueIndex::default() });
        }
        let last = self.indexes.len() - 1;
        &mut self.indexes[last]
    }

    fn add_of_postgres(&mut self, row: &QueryResult) -> Result<(), DbErr> {
        let parse = |sql: String| Formula::parse(DbBackend::Postgres, &sql);
        self.has_deferrable = row.try_get("", "has_deferrable")?;
        self.forbids_locks = row.try_get("", "forbids_locks")?;
        self.has_fixed_snapshot = row.try_get("", "has_fixed_snapshot")?;
        let index = self.index(row.try_get("", "name")?);
        index.condition = text(row, "condition")?.map(parse);
        index.is_deferrable = row.try_get("", "is_deferrable")?;
        index.has_equal_nulls = row.try_get("", "has_equal_nulls")?;
        let part = Part::new(parse(row.try_get("", "part")?));
        index.parts.push(Part {
            text_type: text(row, "text_type")?,
            collation: text(row, "collation")?,
            ..part
        });
        Ok(())
    }

    fn add_of_sqlite(&mut self, row: &QueryResult) -> Result<(), DbErr> {
        let parse = |sql: &str| Formula::parse(DbBackend::Sqlite, sql);
        let quoted = |name: String| quoted(DbBackend::Sqlite, &name);
        let definition = text(row, "definition")?.unwrap_or_default();
        let tokens: Vec<_> = tokens(DbBackend::Sqlite, &definition).collect();
        let (parts, rest) = split_list(&tokens);
        let condition = rest.iter().position(|token| token.eq_ignore_ascii_case("WHERE"));
        let index = self.index(row.try_get("", "name")?);
        index.condition = condition.map(|start| parse(&rest[start + 1..].concat()));
        let part = text(row, "part")?
            .map(quoted)
            .or_else(|| parts.get(index.parts.len()).copied().map(without_order));
        let part = Part::new(parse(part.as_deref().unwrap_or("NULL")));
        index.parts.push(Part { collation: text(row, "collation")?.map(quoted), ..part });
        Ok(())
    }

    /// Parses the table's definition, because a query of `information_schema` would take the transaction's snapshot.
    /// A view has no indexes, and a login with privileges only for columns sees none.
    async fn read_of_mysql(tx: &impl ConnectionTrait, table: &str) -> Result<Self, DbErr> {
        let show = Statement::from_string(DbBackend::MySql, format!("SHOW CREATE TABLE {table}"));
        let definition: Option<Vec<u8>> = match tx.query_all_raw(show).await {
            Ok(rows) => rows.first().and_then(|row| row.try_get("", "Create Table").ok()),
            Err(error) if fault(&error) == Fault::Denied => None,
            Err(error) => return Err(error),
        };
        let definition = String::from_utf8_lossy(definition.as_deref().unwrap_or_default());
        let tokens: Vec<_> = tokens(DbBackend::MySql, &definition).collect();
        let mut catalogue = Self { may_have_trigger: true, ..Self::default() };
        let mut generated = Vec::new();
        for item in split_list(&tokens).0 {
            let words = item.iter().copied().filter(|token| !is_blank(token)).collect::<Vec<_>>();
            let name = |token| name_of(DbBackend::MySql, token).unwrap_or_else(|| token.to_owned());
            let after = |word| words.iter().skip_while(|other| **other != word).nth(1).copied();
            match words[..] {
                ["PRIMARY", "KEY", ..] => catalogue.add_of_mysql("PRIMARY".to_owned(), item, &generated),
                ["UNIQUE", "KEY", index, ..] => catalogue.add_of_mysql(name(index), item, &generated),
                [column, ..] if after("AS") == Some("(") => {
                    let start = item.iter().position(|token| *token == "AS").unwrap_or_default();
                    generated.push((name(column), split_list(&item[start..]).0.concat().concat()));
                }
                [column, ..] if !["KEY", "CONSTRAINT", "FULLTEXT", "SPATIAL", "PERIOD"].contains(&column) => {
                    let is_nullable = after("NOT") != Some("NULL");
                    // MySQL can't compute a default in a query if it is an expression.
                    let is_known = after("DEFAULT").map_or(is_nullable, is_constant);
                    catalogue.columns.push(TableColumn {
                        name: name(column),
                        default: is_known.then(|| format!("DEFAULT({column})")),
                        is_required: !is_nullable
                            && after("DEFAULT").is_none()
                            && !words.contains(&"AUTO_INCREMENT"),
                        is_computed: false,
                        is_enum: words.get(1) == Some(&"enum"),
                    });
                }
                _ => {}
            }
        }
        Ok(catalogue)
    }

    fn add_of_mysql(&mut self, name: String, definition: &[&str], generated: &[(String, String)]) {
        let parse = |sql: &str| Formula::parse(DbBackend::MySql, sql);
        let index = self.index(name);
        for item in split_list(definition).0 {
            let Some(&first) = item.first() else { continue };
            let indexed = if first == "(" { without_order(item) } else { first.to_owned() };
            let column = name_of(DbBackend::MySql, first);
            let formula = generated
                .iter()
                .find(|(name, _)| Some(name) == column.as_ref())
                .map_or(&indexed, |(_, sql)| sql);
            index.is_inexact |= (first != "(" && item.contains(&"(")) || item.contains(&"array");
            index.is_garbled |= formula.contains(['?', char::REPLACEMENT_CHARACTER]);
            index.parts.push(Part { formula: parse(formula), ..Part::new(parse(&indexed)) });
        }
    }
}

/// Whether a default that begins with this token is a constant.
fn is_constant(token: &str) -> bool {
    token == "NULL" || token.starts_with(|first: char| first.is_ascii_digit() || matches!(first, '\'' | '-'))
}

fn text(row: &QueryResult, column: &str) -> Result<Option<String>, DbErr> {
    row.try_get("", column)
}
