//! Pool operations that need sqlx, because SeaORM doesn't expose them.

use crate::sql::probe::ServerState;
use sea_orm::{DatabaseConnection, DbErr};

/// The idle timeout of the auxiliary pools that [`auxiliary_pool`] creates.
#[cfg(any(feature = "mysql", feature = "postgres"))]
const AUXILIARY_IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// Evaluates an expression with the driver's pool. `None` for SQLite and mocks.
macro_rules! with_server_pool {
    ($db:expr, |$pool:ident| $body:expr) => {
        match &$db.inner {
            #[cfg(feature = "postgres")]
            sea_orm::DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
                let $pool = $db.get_postgres_connection_pool();
                Some($body)
            }
            #[cfg(feature = "mysql")]
            sea_orm::DatabaseConnectionType::SqlxMySqlPoolConnection(_) => {
                let $pool = $db.get_mysql_connection_pool();
                Some($body)
            }
            _ => None,
        }
    };
}

/// Returns the connection limit of a PostgreSQL or MySQL pool, or `None` for SQLite and mocks.
pub(super) fn max_connections(db: &DatabaseConnection) -> Option<u32> {
    with_server_pool!(db, |pool| pool.options().get_max_connections())
}

/// Returns the name with which a PostgreSQL or MySQL pool logs in.
pub(crate) fn login(db: &DatabaseConnection) -> Option<String> {
    with_server_pool!(db, |pool| pool.connect_options().get_username().to_owned())
}

/// Returns an address that identifies a PostgreSQL or MySQL pool while it exists. All handles of a pool refer to the same options.
pub(super) fn address(db: &DatabaseConnection) -> Option<usize> {
    with_server_pool!(db, |pool| std::ptr::from_ref(pool.options()).addr())
}

/// Whether all connections that the pool may have are in use.
pub(super) fn is_exhausted(db: &DatabaseConnection) -> bool {
    with_server_pool!(db, |pool| pool.num_idle() == 0 && pool.size() >= pool.options().get_max_connections())
        .unwrap_or(false)
}

/// Returns the file name of a SQLite pool, or `None` for other backends.
pub(super) fn sqlite_file(db: &DatabaseConnection) -> Option<std::path::PathBuf> {
    match &db.inner {
        #[cfg(feature = "sqlite")]
        sea_orm::DatabaseConnectionType::SqlxSqlitePoolConnection(_) => {
            Some(db.get_sqlite_connection_pool().connect_options().get_filename().to_owned())
        }
        _ => None,
    }
}

/// Closes the connections that aren't in use, without waiting for the server. Returns their number.
pub(super) fn close_idle(db: &DatabaseConnection) -> usize {
    with_server_pool!(db, |pool| {
        let idle = (0..pool.size()).map_while(|_| pool.try_acquire());
        idle.map(|connection| drop(connection.detach())).count()
    })
    .unwrap_or(0)
}

/// Closes up to `count` idle connections gracefully, in the background.
#[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(unused_variables))]
pub(super) fn close_some_idle(db: &DatabaseConnection, count: usize) {
    let _: Option<()> = with_server_pool!(db, |pool| (0..count)
        .map_while(|_| pool.try_acquire())
        .for_each(|mut idle| idle.close_on_drop()));
}

/// Returns the number of open connections of a PostgreSQL or MySQL pool, idle or not.
pub(crate) fn open_connections(db: &DatabaseConnection) -> u32 {
    with_server_pool!(db, |pool| pool.size()).unwrap_or(0)
}

pub(super) fn idle_connections(db: &DatabaseConnection) -> usize {
    with_server_pool!(db, |pool| pool.num_idle()).unwrap_or(0)
}

/// Creates an empty pool with the options of `db` and a limit of `connections`. Returns `None` for SQLite and mocks.
#[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(unused_variables))]
pub(super) fn auxiliary_pool(db: &DatabaseConnection, connections: u32) -> Option<DatabaseConnection> {
    with_server_pool!(db, |pool| {
        let options = pool
            .options()
            .clone()
            .min_connections(0)
            .max_connections(connections)
            .idle_timeout(AUXILIARY_IDLE_TIMEOUT);
        options.connect_lazy_with((*pool.connect_options()).clone()).into()
    })
}

/// Runs SQL on a new connection outside the pool, and returns the number of result rows. Returns `None` if it can't
/// connect.
#[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(clippy::unused_async, unused_variables))]
pub(super) async fn run_on_new_connection(
    db: &DatabaseConnection,
    sql: String,
) -> Option<Result<usize, DbErr>> {
    let own = auxiliary_pool(db, 1)?;
    with_server_pool!(own, |pool| {
        use sea_orm::sqlx::{AssertSqlSafe, Connection, raw_sql};
        let mut connection = pool.acquire().await.ok()?.detach();
        let rows = raw_sql(AssertSqlSafe(sql)).fetch_all(&mut connection).await;
        drop(connection.close().await);
        rows.map(|rows| rows.len()).map_err(|error| DbErr::Exec(sea_orm::RuntimeErr::SqlxError(error.into())))
    })
}

/// Whether a new connection reaches PostgreSQL without a pooler. `None` if that is unknown.
#[cfg_attr(not(feature = "postgres"), allow(clippy::unused_async))]
pub(super) async fn has_own_sessions(db: &DatabaseConnection) -> Option<bool> {
    match &db.inner {
        #[cfg(feature = "postgres")]
        sea_orm::DatabaseConnectionType::SqlxPostgresPoolConnection(_) => {
            let Some(session) = crate::sql::own_session(db).await.ok()? else { return Some(false) };
            session.close().await;
            Some(true)
        }
        _ => None,
    }
}

/// Reads the state of the server on a new connection. `None` if that fails.
#[cfg_attr(not(any(feature = "mysql", feature = "postgres")), allow(clippy::unused_async))]
pub(super) async fn server_state(db: &DatabaseConnection) -> Option<ServerState> {
    let own = auxiliary_pool(db, 1)?;
    with_server_pool!(own, |pool| {
        use sea_orm::sqlx::{Connection, Row, raw_sql};
        let probe = &crate::sql::Dialect::of(db.get_database_backend()).ok()?.probe.as_ref()?;
        let mut connection = pool.acquire().await.ok()?.detach();
        let is_writable = raw_sql(probe.read_only).fetch_all(&mut connection).await.ok()?.is_empty();
        let sessions = raw_sql(probe.sessions).fetch_all(&mut connection).await.ok();
        drop(connection.close().await);
        let running = sessions.and_then(|sessions| {
            let mut running = Vec::new();
            for session in sessions {
                let text = |column| session.try_get_unchecked::<String, _>(column).ok();
                if probe.running.contains(&&*text("Command")?) {
                    // MySQL can show binary values.
                    let sql = text("Info").or_else(|| {
                        let bytes = session.try_get_unchecked::<Vec<u8>, _>("Info").ok()?;
                        Some(String::from_utf8_lossy(&bytes).into_owned())
                    });
                    running.extend(sql.zip(text("Time").and_then(|seconds| seconds.parse().ok())));
                }
            }
            Some(running)
        });
        ServerState { is_writable, running }
    })
}
