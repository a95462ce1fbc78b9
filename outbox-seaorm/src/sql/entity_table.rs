//! The names of tables, for queries of the database's catalogue.

use super::{
    names::TableNames,
    tokens::{is_blank, name_of, tokens},
};
use outbox_core::spi::code;
use sea_orm::{ConnectionTrait, DbBackend, DbErr, EntityTrait, QueryResult, Statement, Value};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    fmt,
};

const OTHER_ENGINES: &str =
    "SELECT CAST(t.TABLE_NAME AS CHAR), CAST(t.ENGINE AS CHAR) FROM information_schema.TABLES AS t
     WHERE t.TABLE_SCHEMA = COALESCE(?, DATABASE()) AND t.TABLE_NAME IN ({tables})
       AND t.ENGINE IN (SELECT e.ENGINE FROM information_schema.ENGINES AS e WHERE e.TRANSACTIONS = 'NO')";

/// The other server commits a foreign table's changes separately.
const FOREIGN_OR_UNLOGGED: &str =
    "SELECT t.name, CASE WHEN c.relkind = 'f' THEN 'a foreign table' ELSE 'unlogged' END FROM (VALUES {tables}) AS t (schema, name)
      JOIN pg_class AS c ON c.relname = t.name JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE (c.relkind = 'f' OR c.relkind = 'r' AND c.relpersistence = 'u') AND COALESCE(n.nspname = t.schema, pg_table_is_visible(c.oid))";

/// What [`unsafe_tables`] calls a table that has transactions, but doesn't survive a crash.
pub(crate) const UNLOGGED: &str = "unlogged";

// These queries return a table's name, and SQL in which a table behind it follows each `FROM` or `JOIN`.

/// There can be thousands of partitions, so the query omits each partition that adds nothing to its parent.
const BEHIND_ON_POSTGRES: &str = "SELECT t.name, format('FROM %s.%I', b.relnamespace::regnamespace, b.relname)
      FROM (VALUES {tables}) AS t (schema, name) JOIN pg_class AS c ON c.relname = t.name AND (c.relkind = 'v' OR c.relhassubclass)
      JOIN pg_namespace AS n ON n.oid = c.relnamespace AND COALESCE(n.nspname = t.schema, pg_table_is_visible(c.oid))
      JOIN pg_class AS b ON b.oid <> c.oid AND b.oid = ANY (ARRAY(
        SELECT d.refobjid FROM pg_rewrite AS w JOIN pg_depend AS d ON d.classid = w.tableoid AND d.objid = w.oid
         WHERE w.ev_class = c.oid AND w.ev_type = '1' AND d.refclassid = c.tableoid
        UNION ALL SELECT inhrelid FROM pg_inherits WHERE inhparent = c.oid))
     WHERE c.relkind = 'v' OR b.relhassubclass OR b.relkind = 'f' OR b.relpersistence = 'u'
        OR EXISTS (SELECT FROM pg_constraint WHERE conrelid = b.oid AND contype = 'f' AND conparentid = 0)";

/// The definition is empty for a login that has neither defined the view nor may `SHOW VIEW`.
const BEHIND_ON_MYSQL: &str = "SELECT CAST(TABLE_NAME AS CHAR), CAST(COALESCE(VIEW_DEFINITION, '') AS CHAR) FROM information_schema.VIEWS
     WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME IN ({tables})";

const BEHIND_ON_SQLITE: &str = "SELECT t.column2, v.sql FROM (VALUES {tables}) AS t
      JOIN sqlite_master AS v ON v.type = 'view' AND v.name = t.column2 COLLATE NOCASE WHERE COALESCE(t.column1, 'main') = 'main'";

/// The schema in which PostgreSQL finds a table, or would create it.
const SCHEMA_OF_TABLE: &str =
    "SELECT COALESCE((SELECT n.nspname FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE c.oid = to_regclass($1)), current_schema())::text";

const VIEW_ON_MYSQL: &str = "SELECT 1 FROM information_schema.TABLES
     WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND TABLE_TYPE = 'VIEW'";

/// The table of an entity or of the outbox, or a table behind one of them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntityTable {
    pub(super) schema: Option<String>,
    pub(crate) name: Cow<'static, str>,
}

impl EntityTable {
    pub(crate) fn of<E: EntityTrait>() -> Self {
        let entity = E::default();
        Self { schema: entity.schema_name().map(str::to_owned), name: entity.table_name().into() }
    }

    pub(crate) fn of_outbox(tables: TableNames, table: &str) -> Self {
        Self { schema: tables.schema_name().map(str::to_owned), name: tables.raw(table).into() }
    }

    /// Adds the schema that the connection uses for this table, unless the entity names one.
    pub(crate) async fn with_schema(&self, db: &impl ConnectionTrait) -> Result<Self, DbErr> {
        let backend = db.get_database_backend();
        let query = match backend {
            _ if self.schema.is_some() => return Ok(self.clone()),
            DbBackend::Postgres => {
                Statement::from_sql_and_values(backend, SCHEMA_OF_TABLE, [self.quoted(backend).into()])
            }
            DbBackend::MySql => Statement::from_string(backend, "SELECT CAST(DATABASE() AS CHAR)"),
            _ => Statement::from_string(backend, "SELECT 'main'"),
        };
        let schema = db.query_one_raw(query).await?.map(|row| row.try_get_by_index(0)).transpose()?;
        Ok(Self { schema: schema.flatten(), name: self.name.clone() })
    }

    pub(crate) async fn is_view_on_mysql(&self, db: &impl ConnectionTrait) -> Result<bool, DbErr> {
        let values: [Value; 2] = [self.schema.clone().into(), (&*self.name).into()];
        let query = Statement::from_sql_and_values(DbBackend::MySql, VIEW_ON_MYSQL, values);
        Ok(db.query_one_raw(query).await?.is_some())
    }

    /// Returns the quoted schema and a dot, or nothing if the entity names no schema.
    pub(super) fn prefix(&self, backend: DbBackend) -> String {
        self.schema.as_ref().map_or_default(|schema| quoted(backend, schema) + ".")
    }

    pub(crate) fn quoted(&self, backend: DbBackend) -> String {
        self.prefix(backend) + &quoted(backend, &self.name)
    }
}

impl fmt::Display for EntityTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.schema.iter().try_for_each(|schema| write!(f, "{schema}."))?;
        f.write_str(&self.name)
    }
}

/// Runs a query of the catalogue once for each schema, and returns each row with the table that its first column names.
///
/// On MySQL, each `{tables}` is a list of names, and follows a `?` for the schema. Unless the schema is a constant, MariaDB opens
/// the tables of all schemas. Elsewhere, `{tables}` is a list of pairs of a schema and a name.
pub(super) async fn query_catalogue<'a>(
    db: &impl ConnectionTrait,
    sql: &str,
    tables: &'a BTreeSet<EntityTable>,
) -> Result<Vec<(&'a EntityTable, QueryResult)>, DbErr> {
    let backend = db.get_database_backend();
    let tables = Vec::from_iter(tables);
    let mut found = Vec::new();
    for tables in tables.chunk_by(|first, second| first.schema == second.schema) {
        let mut values = vec![Value::from(tables[0].schema.clone())];
        values.extend(tables.iter().map(|table| Value::from(&*table.name)));
        let item = |index| {
            if backend == DbBackend::MySql { "?".to_owned() } else { format!("($1, ${})", index + 2) }
        };
        let list: Vec<_> = (0..tables.len()).map(item).collect();
        let repeats = if backend == DbBackend::MySql { sql.matches("{tables}").count() } else { 1 };
        let values: Vec<_> = std::iter::repeat_n(values, repeats).flatten().collect();
        let statement =
            Statement::from_sql_and_values(backend, sql.replace("{tables}", &list.join(", ")), values);
        for row in db.query_all_raw(statement).await? {
            let name: String = row.try_get_by_index(0)?;
            // MySQL can be set to store names in lower case.
            let similar = || tables.iter().find(|table| table.name.to_lowercase() == name.to_lowercase());
            let table = tables.iter().find(|table| table.name == name).or_else(similar);
            found.extend(table.map(|table| (*table, row)));
        }
    }
    Ok(found)
}

/// Returns these tables, the tables behind their views, and their partitions. Each has the given tables whose rows it stores.
pub(crate) async fn storing_tables(
    db: &impl ConnectionTrait,
    mut tables: BTreeSet<EntityTable>,
) -> Result<BTreeMap<EntityTable, BTreeSet<EntityTable>>, DbErr> {
    let backend = db.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => BEHIND_ON_POSTGRES,
        DbBackend::MySql => BEHIND_ON_MYSQL,
        _ => BEHIND_ON_SQLITE,
    };
    let mut storing: BTreeMap<_, _> =
        tables.iter().map(|table| (table.clone(), BTreeSet::from([table.clone()]))).collect();
    // A view can read another one.
    while !tables.is_empty() {
        let outer = std::mem::take(&mut tables);
        for (table, row) in query_catalogue(db, sql, &outer).await? {
            let given = storing[table].clone();
            for behind in selected_tables(backend, &row.try_get_by_index::<String>(1)?) {
                let known = storing.entry(behind.clone()).or_default();
                if !given.is_subset(known) {
                    known.extend(given.iter().cloned());
                    tables.insert(behind);
                }
            }
        }
    }
    Ok(storing)
}

/// Returns the table after each `FROM` and `JOIN`.
fn selected_tables(backend: DbBackend, sql: &str) -> Vec<EntityTable> {
    let words: Vec<_> = tokens(backend, sql).filter(|word| !is_blank(word) && *word != "(").collect();
    let is_keyword = |word: &&str| ["from", "join", "straight_join"].contains(&&*word.to_lowercase());
    let first_table = |clause: &[&str]| {
        let (schema, name) = match clause {
            [schema, ".", name, ..] => (name_of(backend, schema), name),
            _ => (None, clause.first()?),
        };
        Some(EntityTable { schema, name: name_of(backend, name)?.into() })
    };
    words.split(is_keyword).skip(1).filter_map(first_table).collect()
}

/// Returns the tables that don't commit together with others or are [`UNLOGGED`], each with what it is and the fix.
pub(crate) async fn unsafe_tables<'a>(
    db: &impl ConnectionTrait,
    tables: &'a BTreeSet<EntityTable>,
) -> Result<Vec<(&'a EntityTable, String, String)>, DbErr> {
    let backend = db.get_database_backend();
    let sql = match backend {
        DbBackend::MySql => OTHER_ENGINES,
        DbBackend::Postgres => FOREIGN_OR_UNLOGGED,
        _ => return Ok(Vec::new()),
    };
    let mut found = Vec::new();
    for (table, row) in query_catalogue(db, sql, tables).await? {
        let kind: String = row.try_get_by_index(1)?;
        let alter =
            |change| format!("run {}", code(&format!("ALTER TABLE {} {change}", table.quoted(backend))));
        let fix = match backend {
            DbBackend::MySql => alter("ENGINE = InnoDB"),
            _ if kind == UNLOGGED => alter("SET LOGGED"),
            _ => "save its rows on the server that stores them, with an outbox there".to_owned(),
        };
        found.push((table, kind, fix));
    }
    Ok(found)
}

/// Returns whether a table exists. It neither fails a transaction of PostgreSQL, nor takes the snapshot of one on MySQL, as a query
/// of its catalogue can.
#[cfg(feature = "testing")]
pub(crate) async fn exists(tx: &impl ConnectionTrait, table: &'static str) -> Result<bool, DbErr> {
    use super::{Fault, fault};
    let backend = tx.get_database_backend();
    let sql = match backend {
        DbBackend::Postgres => format!("SELECT 1 WHERE to_regclass('{table}') IS NOT NULL"),
        DbBackend::MySql => format!("SELECT 1 FROM {table} WHERE FALSE"),
        _ => format!("SELECT 1 FROM sqlite_master WHERE name = '{table}'"),
    };
    match tx.query_all_raw(Statement::from_string(backend, sql)).await {
        Ok(rows) => Ok(backend == DbBackend::MySql || !rows.is_empty()),
        Err(error) if matches!(fault(&error), Fault::Schema | Fault::Denied) => Ok(false),
        Err(error) => Err(error),
    }
}

pub(super) fn quoted(backend: DbBackend, name: &str) -> String {
    let quote = if backend == DbBackend::MySql { "`" } else { "\"" };
    format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)))
}
