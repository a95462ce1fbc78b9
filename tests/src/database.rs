//! Test databases.

use outbox_seaorm::{TableNames, migrate, migration::migration_sql};
use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr,
    TransactionOptions, TransactionTrait,
};
use std::{
    env,
    fs::{self, File},
    io::ErrorKind,
    path::PathBuf,
    time::Duration,
};

/// The sessions of MySQL or MariaDB. MySQL's `information_schema` fails while a statement has a binary value.
pub const SESSIONS: &str =
    "/*!80022 performance_schema.processlist */ /*M! information_schema.processlist */";

/// A supported database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// SQLite, in a file.
    Sqlite,
    /// PostgreSQL.
    Postgres,
    /// MySQL or MariaDB.
    MySql,
}

impl Backend {
    /// Whether two transactions can write at once.
    pub fn has_concurrent_writers(self) -> bool {
        self != Self::Sqlite
    }

    fn server_url(self) -> String {
        server_url(match self {
            Self::Postgres => "OUTBOX_TEST_POSTGRES_URL",
            Self::MySql => "OUTBOX_TEST_MYSQL_URL",
            Self::Sqlite => unreachable!("SQLite has no server"),
        })
    }
}

fn server_url(variable: &str) -> String {
    env::var(variable).unwrap_or_else(|_| {
        panic!("{variable} is not set; run ./scripts/test.sh, which finds or starts the databases, or set it to a login that may create databases")
    })
}

/// The URL of a PostgreSQL database through a pooler in transaction mode.
pub fn behind_pooler(database: &TestDatabase) -> String {
    with_database(&server_url("OUTBOX_TEST_PGBOUNCER_URL"), &database.name)
}

/// The database of one test. It is dropped if the test succeeds, and kept for debugging if it fails.
#[derive(Debug)]
pub struct TestDatabase {
    /// The kind of database.
    pub backend: Backend,
    /// Its URL, for other processes.
    pub url: String,
    /// A connection pool.
    pub db: DatabaseConnection,
    name: String,
}

impl TestDatabase {
    /// Creates an empty database, named after the test.
    pub async fn empty(backend: Backend, test: &str) -> Self {
        Self::create(backend, unique_name(test), None).await
    }

    /// Creates a database with the outbox tables and the tables of the sample entities.
    pub async fn ready(backend: Backend, test: &str) -> Self {
        if backend == Backend::MySql {
            // It can't copy a database.
            return Self::empty(backend, test).await.with_tables().await;
        }
        Self::create(backend, unique_name(test), Some(&template(backend).await)).await
    }

    async fn create(backend: Backend, name: String, template: Option<&str>) -> Self {
        let url = if backend == Backend::Sqlite {
            let path = sqlite_path(&name);
            remove_sqlite(&path);
            if let Some(template) = template {
                fs::copy(sqlite_path(template), &path).unwrap();
            }
            format!("sqlite://{}?mode=rwc", path.display())
        } else {
            on_server(backend, &[drop_database(backend, &name), create_database(backend, &name, template)])
                .await;
            with_database(&backend.server_url(), &name)
        };
        let db = connect(&url, 10).await;
        Self { backend, url, db, name }
    }

    async fn with_tables(self) -> Self {
        migrate(&self.db).await.unwrap();
        crate::entities::create_tables(&self.db).await.unwrap();
        self
    }

    /// Opens another pool, like another process.
    pub async fn connect(&self) -> DatabaseConnection {
        connect(&self.url, 10).await
    }

    /// Counts the rows of `SELECT … FROM {from}`.
    pub async fn count(&self, from: &str) -> i64 {
        count(&self.db, from).await.unwrap()
    }

    /// Creates a trigger with which PostgreSQL or SQLite silently skip the deletion of rows that meet a condition.
    pub async fn keep_rows(&self, table: &str, condition: &str) {
        let trigger = format!("CREATE TRIGGER keep BEFORE DELETE ON {table} FOR EACH ROW WHEN ({condition})");
        let sql = match self.backend {
            Backend::Sqlite => format!("{trigger} BEGIN SELECT RAISE(IGNORE); END"),
            _ => format!(
                "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
                 {trigger} EXECUTE FUNCTION keep()"
            ),
        };
        self.db.execute_unprepared(&sql).await.unwrap();
    }

    /// The number of sessions of this database that wait for a lock on a row.
    pub async fn waiting_sessions(&self) -> i64 {
        if self.backend != Backend::MySql {
            let waiting = "pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'";
            return self.count(waiting).await;
        }
        // InnoDB caches this table, and refreshes it only if nobody on the server has read it for 0.1 s. So tests take turns.
        let _turn = take_turn("obx-innodb-trx-lock").await;
        tokio::time::sleep(Duration::from_millis(270)).await;
        let waiting = format!(
            "information_schema.innodb_trx AS t JOIN {SESSIONS} AS p ON p.id = t.trx_mysql_thread_id
              WHERE t.trx_state = 'LOCK WAIT' AND p.db = DATABASE()"
        );
        // MySQL can't show transactions while a statement has a binary value, and MariaDB lacks these tables.
        let threads = "performance_schema.threads WHERE processlist_db = DATABASE()
            AND thread_id IN (SELECT requesting_thread_id FROM performance_schema.data_lock_waits)";
        match count(&self.db, &waiting).await {
            Ok(waiting) => waiting,
            Err(_) => self.count(threads).await,
        }
    }

    /// The number of sessions of this database that don't belong to [`db`](Self::db).
    pub async fn other_sessions(&self) -> i64 {
        let (all, own) = if self.backend == Backend::MySql {
            (
                self.count(&format!("{SESSIONS} WHERE db = DATABASE()")).await,
                self.db.get_mysql_connection_pool().size(),
            )
        } else {
            let clients =
                "pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend'";
            (self.count(clients).await, self.db.get_postgres_connection_pool().size())
        };
        all - i64::from(own)
    }

    /// Drops the database after the test has succeeded.
    pub async fn drop(self) {
        let Self { backend, db, name, .. } = self;
        db.close().await.unwrap();
        if backend == Backend::Sqlite {
            remove_sqlite(&sqlite_path(&name));
        } else {
            on_server(backend, &[drop_database(backend, &name)]).await;
        }
    }
}

/// The name of a database with all tables. Copying it takes a fraction of the time of the migrations.
///
/// The first test makes it. Its name follows from the definitions of the tables, so later runs can use it too.
async fn template(backend: Backend) -> String {
    let kind = if backend == Backend::Sqlite { DbBackend::Sqlite } else { DbBackend::Postgres };
    let name = unique_name(&format!(
        "{}{} template",
        migration_sql(kind, TableNames::new()),
        include_str!("entities.rs")
    ));
    let exists = async || {
        if backend == Backend::Sqlite {
            return sqlite_path(&name).exists();
        }
        let server = connect(&backend.server_url(), 1).await;
        let found = count(&server, &format!("pg_database WHERE datname = '{name}'")).await.unwrap();
        server.close().await.unwrap();
        found == 1
    };
    if exists().await {
        return name;
    }
    let _turn = take_turn(&format!("{name}-lock")).await;
    if !exists().await {
        // It gets its name when it is complete.
        let draft = TestDatabase::create(backend, format!("{name}_draft"), None).await.with_tables().await;
        if backend == Backend::Sqlite {
            draft.db.execute_unprepared("PRAGMA wal_checkpoint(TRUNCATE)").await.unwrap();
        }
        draft.db.close().await.unwrap();
        if backend == Backend::Sqlite {
            fs::rename(sqlite_path(&draft.name), sqlite_path(&name)).unwrap();
        } else {
            on_server(backend, &[format!("ALTER DATABASE {} RENAME TO {name}", draft.name)]).await;
        }
    }
    name
}

/// Waits until no other test, in any process, holds the file that this function returns for this name.
async fn take_turn(name: &str) -> File {
    let file = File::create(env::temp_dir().join(name)).unwrap();
    tokio::task::spawn_blocking(|| file.lock().map(|()| file)).await.unwrap().unwrap()
}

async fn on_server(backend: Backend, statements: &[String]) {
    let server = connect(&backend.server_url(), 1).await;
    for sql in statements {
        server.execute_unprepared(sql).await.unwrap();
    }
    server.close().await.unwrap();
}

/// Counts the rows of `SELECT … FROM {from}`.
///
/// # Errors
///
/// The database's error.
pub async fn count(db: &impl ConnectionTrait, from: &str) -> Result<i64, DbErr> {
    let sql = format!("SELECT COUNT(*) AS n FROM {from}");
    let backend = db.get_database_backend();
    let row = db.query_one_raw(sea_orm::Statement::from_string(backend, sql)).await?;
    row.map_or(Ok(0), |row| row.try_get("", "n"))
}

/// Opens a pool with a maximum number of connections.
///
/// # Panics
///
/// If the database is unreachable.
pub async fn connect(url: &str, connections: u32) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.max_connections(connections).acquire_timeout(Duration::from_secs(30)).sqlx_logging(false);
    let db =
        Database::connect(options).await.unwrap_or_else(|error| panic!("cannot connect to {url}: {error}"));
    if db.get_database_backend() == DbBackend::Sqlite {
        db.execute_unprepared("PRAGMA journal_mode = WAL").await.unwrap();
    }
    db
}

/// Builds a short name for a database or a topic from the test's path. The hash includes the directory of this checkout,
/// so that two checkouts can use one server at once.
pub fn unique_name(test: &str) -> String {
    let hash = concat!(env!("CARGO_MANIFEST_DIR"), " ")
        .bytes()
        .chain(test.bytes())
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
    let readable: String = test.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    let tail = &readable[readable.len().saturating_sub(30)..];
    format!("obx_{tail}_{:08x}", hash >> 32).to_lowercase()
}

fn with_database(server: &str, name: &str) -> String {
    let (base, _) = server.rsplit_once('/').expect("a database URL ends in /database");
    format!("{base}/{name}")
}

fn drop_database(backend: Backend, name: &str) -> String {
    match backend {
        Backend::Postgres => format!("DROP DATABASE IF EXISTS {name} WITH (FORCE)"),
        _ => format!("DROP DATABASE IF EXISTS {name}"),
    }
}

fn create_database(backend: Backend, name: &str, template: Option<&str>) -> String {
    match backend {
        // Many servers still have this default, so test that the outbox doesn't depend on it.
        Backend::MySql => format!("CREATE DATABASE {name} CHARACTER SET latin1"),
        _ => format!("CREATE DATABASE {name} TEMPLATE {}", template.unwrap_or("DEFAULT")),
    }
}

fn sqlite_path(name: &str) -> PathBuf {
    env::temp_dir().join(format!("{name}.sqlite"))
}

fn remove_sqlite(path: &std::path::Path) {
    for suffix in ["", "-wal", "-shm"] {
        let file = PathBuf::from(format!("{}{suffix}", path.display()));
        // Another pool of the test can be closing, which also removes the last two.
        if let Err(error) = fs::remove_file(&file) {
            assert_eq!(error.kind(), ErrorKind::NotFound, "{}: {error}", file.display());
        }
    }
}

/// Begins a transaction that can read before it writes. SQLite needs an immediate one for that.
///
/// # Panics
///
/// If the database fails.
pub async fn begin_immediate(db: &DatabaseConnection) -> DatabaseTransaction {
    let sqlite_transaction_mode = Some(sea_orm::SqliteTransactionMode::Immediate);
    db.begin_with_options(TransactionOptions { sqlite_transaction_mode, ..Default::default() }).await.unwrap()
}
