//! Reads a table's columns from the catalogue, and has the SQL with which a backfill selects, binds and measures their values.

use super::{entity_table::EntityTable, names::QuotedNames, setup::ROW_SECURITY, template};
use sea_orm::{
    ConnectionTrait, DbBackend, DbErr, ExprTrait, QueryResult, Statement,
    sea_query::{Expr, Func},
};

/// A view has no primary key, and an entity can declare another one, so the other columns have a position too. A domain is replaced
/// by its base type, whose casts check no constraints.
const POSTGRES: &str = "SELECT CAST(a.attname AS text) AS name, NOT a.attnotnull AS is_nullable,
        CAST(COALESCE(array_position(CAST(i.indkey AS smallint[]), a.attnum), 100 + a.attnum) AS bigint) AS key_position,
        format_type(COALESCE(d.typbasetype, a.atttypid), NULL) AS data_type,
        format_type(COALESCE(d.typbasetype, a.atttypid), COALESCE(d.typtypmod, a.atttypmod)) AS full_type,
        CAST(c.collname AS text) AS collation_name,
        row_security_active(a.attrelid) OR (SELECT relkind = 'v' FROM pg_class WHERE oid = a.attrelid) AS may_have_policies,
        (SELECT string_agg(quote_literal(e.enumlabel), ',' ORDER BY e.enumsortorder) FROM pg_enum AS e
          WHERE e.enumtypid = COALESCE(d.typbasetype, a.atttypid)) AS members
      FROM pg_attribute AS a LEFT JOIN pg_index AS i ON i.indrelid = a.attrelid AND i.indisprimary
      LEFT JOIN pg_type AS d ON d.oid = a.atttypid AND d.typtype = 'd'
      LEFT JOIN pg_collation AS c ON c.oid = a.attcollation
     WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND NOT a.attisdropped";

const MYSQL: &str = "SELECT CAST(c.COLUMN_NAME AS CHAR) AS name, c.IS_NULLABLE = 'YES' AS is_nullable,
        CAST((SELECT s.SEQ_IN_INDEX FROM information_schema.STATISTICS AS s
               WHERE s.TABLE_NAME = ? AND s.TABLE_SCHEMA = COALESCE(?, DATABASE())
                 AND s.INDEX_NAME = 'PRIMARY' AND s.COLUMN_NAME = c.COLUMN_NAME) AS SIGNED) AS key_position,
        CAST(c.DATA_TYPE AS CHAR) AS data_type, CAST(c.COLUMN_TYPE AS CHAR) AS full_type,
        CAST(c.CHARACTER_SET_NAME AS CHAR) AS charset_name, CAST(c.COLLATION_NAME AS CHAR) AS collation_name,
        CAST(IF(@@time_zone = 'SYSTEM', @@system_time_zone, @@time_zone) AS CHAR) AS zone_name
      FROM information_schema.COLUMNS AS c WHERE c.TABLE_NAME = ? AND c.TABLE_SCHEMA = COALESCE(?, DATABASE())";

const SQLITE: &str = "SELECT name, NOT \"notnull\" AS is_nullable, NULLIF(pk, 0) AS key_position FROM pragma_table_xinfo(?, ?)";

/// The form in which a key column's values are selected and bound. A bound value then compares as its column sorts, whatever type
/// the entity has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum KeyForm {
    /// SQLite has a type for each value, and not for the column.
    #[default]
    Dynamic,
    Signed,
    Unsigned,
    /// The position of a member of MySQL's `ENUM`. The server sorts by position, but compares with a text alphabetically.
    Position {
        members: i64,
    },
    Uuid,
    Bytes,
    /// The text that the server prints for a value, and parses again. It also exists for dates such as `infinity`.
    Printed,
    /// A text on MySQL.
    Text {
        charset: String,
        collation: String,
    },
    /// A type that has no exact form. The text follows the column's name in a sentence.
    Unsupported(String),
}

/// A column, as the database has it.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredColumn {
    pub(crate) name: String,
    /// The column's position in the index of the primary key.
    pub(crate) key_position: Option<i64>,
    pub(crate) is_nullable: bool,
    pub(crate) form: KeyForm,
    /// On PostgreSQL, the type to which values are cast. As a plain text, a value would compare differently from how a `char(n)` or
    /// `citext` column sorts.
    pub(crate) cast: Option<String>,
    /// What decides the order of the values. A change that keeps the order, such as another member of an `ENUM`, only appends to it.
    pub(crate) order: String,
}

/// What the catalogue has about a table.
#[derive(Debug)]
pub(crate) struct StoredTable {
    pub(crate) columns: Vec<StoredColumn>,
    /// If row-level security may hide rows from this login, the statement that creates the missing policy.
    pub(crate) missing_policy: Option<String>,
}

/// Reads the catalogue, which waits for no lock of the table.
pub(crate) async fn read(
    db: &impl ConnectionTrait,
    names: &QuotedNames,
    table: &EntityTable,
) -> Result<StoredTable, DbErr> {
    let backend = db.get_database_backend();
    let name = || [(&*table.name).into(), table.schema.clone().into()];
    let query = match backend {
        DbBackend::Postgres => {
            Statement::from_sql_and_values(backend, POSTGRES, [table.quoted(backend).into()])
        }
        DbBackend::MySql => Statement::from_sql_and_values(backend, MYSQL, [name(), name()].concat()),
        _ => Statement::from_sql_and_values(backend, SQLITE, name()),
    };
    let rows = db.query_all_raw(query).await?;
    let columns = rows.iter().map(|row| StoredColumn::of(backend, row)).collect::<Result<_, _>>()?;

    let mut missing_policy = None;
    if backend == DbBackend::Postgres
        && let Some(first) = rows.first()
        && first.try_get("", "may_have_policies")?
    {
        let params = template::Params::default().with("table", table.quoted(backend));
        for login in db.query_all_raw(template::statement(backend, names, ROW_SECURITY, &params)).await? {
            if login.try_get("", "is_own")? && login.try_get("", "hides_rows")? {
                missing_policy = login.try_get("", "remedy")?;
            }
        }
    }
    Ok(StoredTable { columns, missing_policy })
}

impl StoredColumn {
    fn of(backend: DbBackend, row: &QueryResult) -> Result<Self, DbErr> {
        let text = |name| row.try_get::<Option<String>>("", name).map(Option::unwrap_or_default);
        let (form, order) = match backend {
            DbBackend::Postgres => {
                on_postgres(&text("data_type")?, &text("collation_name")?, text("members")?)
            }
            DbBackend::MySql => on_mysql(
                (&text("data_type")?, &text("full_type")?),
                (text("charset_name")?, text("collation_name")?),
                &text("zone_name")?,
            ),
            _ => (KeyForm::Dynamic, String::new()),
        };
        Ok(Self {
            name: text("name")?,
            key_position: row.try_get("", "key_position")?,
            is_nullable: row.try_get("", "is_nullable")?,
            form,
            cast: (backend == DbBackend::Postgres).then(|| text("full_type")).transpose()?,
            order,
        })
    }

    /// Selects a value in this column's form.
    pub(crate) fn selected(&self, backend: DbBackend, column: Expr) -> Expr {
        let is_postgres = backend == DbBackend::Postgres;
        match &self.form {
            KeyForm::Signed => column.cast_as(if is_postgres { "bigint" } else { "SIGNED" }),
            KeyForm::Unsigned | KeyForm::Position { .. } => column.cast_as("UNSIGNED"),
            KeyForm::Printed => column.cast_as(if is_postgres { "text" } else { "CHAR" }),
            // It is NULL for a text that would return from Unicode as another one.
            KeyForm::Text { charset, .. } if charset != "utf8mb4" => Expr::cust_with_exprs(
                format!(
                    "IF(CAST(CONVERT(CONVERT(? USING utf8mb4) USING {charset}) AS BINARY) = CAST(? AS BINARY), ?, NULL)"
                ),
                [column.clone(), column.clone(), column],
            ),
            _ => column,
        }
    }

    /// Selects the stored bytes of a text, if the database can have texts that aren't Unicode. It is NULL for other values.
    pub(crate) fn selected_raw(&self, column: Expr) -> Option<Expr> {
        match self.form {
            KeyForm::Text { .. } => Some(column.cast_as("BINARY")),
            KeyForm::Dynamic => Some(Expr::cust_with_exprs(
                "CASE WHEN typeof(?) = 'text' THEN CAST(? AS BLOB) END",
                [column.clone(), column],
            )),
            _ => None,
        }
    }

    /// Turns the result of [`selected_raw`](Self::selected_raw) into a text again.
    pub(crate) fn raw_text(&self, bytes: Vec<u8>) -> Expr {
        let bytes = Expr::Constant(bytes.into());
        match &self.form {
            KeyForm::Text { charset, collation } => {
                Expr::cust_with_expr(format!("CONVERT(? USING {charset}) COLLATE {collation}"), bytes)
            }
            _ => bytes.cast_as("TEXT"),
        }
    }
}

fn on_postgres(data_type: &str, collation: &str, members: String) -> (KeyForm, String) {
    match data_type {
        // A migration reorders an enum by replacing it with another type of the same name.
        _ if !members.is_empty() => (KeyForm::Printed, members),
        "smallint" | "integer" | "bigint" => (KeyForm::Signed, "integer;".to_owned()),
        "uuid" => (KeyForm::Uuid, "uuid;".to_owned()),
        "bytea" => (KeyForm::Bytes, "bytes;".to_owned()),
        "character varying" => on_postgres("text", collation, members),
        _ => (KeyForm::Printed, format!("{data_type} {collation};")),
    }
}

fn on_mysql(
    (data_type, full_type): (&str, &str),
    (charset, collation): (String, String),
    zone: &str,
) -> (KeyForm, String) {
    let members = || full_type.trim_end_matches(')').to_owned();
    match data_type {
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "year" | "bit" => {
            let is_signed = data_type.ends_with("int") && !full_type.contains("unsigned");
            (if is_signed { KeyForm::Signed } else { KeyForm::Unsigned }, "integer;".to_owned())
        }
        "enum" => {
            // Each second part is outside the quotes.
            let commas = full_type.split('\'').step_by(2).filter(|part| *part == ",");
            (KeyForm::Position { members: commas.fold(1, |members, _| members + 1) }, members())
        }
        "set" => (KeyForm::Unsigned, members()),
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => {
            (KeyForm::Bytes, "bytes;".to_owned())
        }
        // MariaDB's index sorts such values with their padding, but a condition compares them without it.
        "char" if collation.contains("_nopad_") => {
            let why = format!(
                "is a CHAR with the collation {collation}, which MariaDB sorts and compares differently; make it a VARCHAR"
            );
            (KeyForm::Unsupported(why), String::new())
        }
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => {
            let order = format!("{collation};");
            (KeyForm::Text { charset, collation }, order)
        }
        "date" | "datetime" | "uuid" | "inet4" | "inet6" => (KeyForm::Printed, format!("{data_type};")),
        "timestamp" if matches!(zone, "UTC" | "+00:00") => (KeyForm::Printed, "timestamp;".to_owned()),
        "timestamp" if zone.starts_with(['+', '-']) => (KeyForm::Printed, format!("timestamp {zone};")),
        "timestamp" => {
            let why = format!(
                "is a TIMESTAMP, and an hour can repeat in the connection's time zone {zone}; connect with a fixed offset, such as the default +00:00"
            );
            (KeyForm::Unsupported(why), String::new())
        }
        _ => {
            (KeyForm::Unsupported(format!("has the type {full_type}, which it can't page by")), String::new())
        }
    }
}

/// Returns the number of bytes that a column's value has when it is read, or 0 for NULL.
pub(crate) fn size_of(backend: DbBackend, column: Expr, is_bytes: bool) -> Expr {
    let (function, value) = match backend {
        DbBackend::MySql => ("LENGTH", column),
        // For texts and bytes, the server needs only the header of the value. `pg_column_size` would be the compressed size.
        DbBackend::Postgres => ("octet_length", if is_bytes { column } else { column.cast_as("text") }),
        _ => ("length", column.cast_as("BLOB")),
    };
    Func::coalesce([Func::cust(function).arg(value).into(), Expr::Constant(0.into())]).into()
}
