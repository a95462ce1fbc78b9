//! The operator's view of the database server.

use sea_orm::{
    ConnectOptions, ConnectionTrait, Database, DatabaseConnection, DbBackend, QueryResult, Statement,
};
use std::time::Duration;

const DATABASE: &str = "outbox_ageing";

pub(crate) struct Server {
    admin: DatabaseConnection,
    /// The URL of the service's database.
    url: String,
}

async fn connect(url: &str) -> DatabaseConnection {
    let mut options = ConnectOptions::new(url);
    options.max_connections(1).sqlx_logging(false);
    Database::connect(options).await.expect("a server")
}

async fn query(db: &DatabaseConnection, sql: &str) -> Option<QueryResult> {
    let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await;
    rows.unwrap_or_else(|error| panic!("{sql}: {error}")).pop()
}

async fn number(db: &DatabaseConnection, sql: &str) -> i64 {
    query(db, sql).await.expect("a row").try_get_by_index(0).expect("a number")
}

impl Server {
    pub(crate) async fn connect(url: &str) -> Self {
        let (server, _) = url.rsplit_once('/').expect("a URL that ends with a database");
        Self { admin: connect(url).await, url: format!("{server}/{DATABASE}") }
    }

    fn is_postgres(&self) -> bool {
        self.admin.get_database_backend() == DbBackend::Postgres
    }

    pub(crate) async fn version(&self) -> String {
        query(&self.admin, "SELECT version()").await.expect("a row").try_get_by_index(0).expect("a text")
    }

    /// Replaces the service's database by an empty one, and returns its URL.
    pub(crate) async fn new_database(&self) -> String {
        for sql in [format!("DROP DATABASE IF EXISTS {DATABASE}"), format!("CREATE DATABASE {DATABASE}")] {
            self.admin.execute_unprepared(&sql).await.expect("a new database");
        }
        self.url.clone()
    }

    pub(crate) async fn connections(&self) -> i64 {
        let sessions = if self.is_postgres() {
            "pg_stat_activity WHERE backend_type = 'client backend' AND datname"
        } else {
            "information_schema.processlist WHERE db"
        };
        number(&self.admin, &format!("SELECT COUNT(*) FROM {sessions} = '{DATABASE}'")).await
    }

    pub(crate) async fn analyse(&self) {
        let db = connect(&self.url).await;
        query(&db, if self.is_postgres() { "ANALYZE outbox" } else { "ANALYZE TABLE outbox" }).await;
        db.close().await.expect("a close");
    }

    /// Moves three quarters of the delivered events past the default retention, and waits for the relay's purge.
    pub(crate) async fn let_most_rows_be_purged(&self) {
        let db = connect(&self.url).await;
        let last = number(&db, "SELECT MAX(id) FROM outbox").await
            - number(&db, "SELECT COUNT(*) FROM outbox").await / 4;
        query(
            &db,
            &format!("UPDATE outbox SET finished_at = finished_at - INTERVAL '8' DAY WHERE id <= {last}"),
        )
        .await;
        while number(&db, &format!("SELECT COUNT(*) FROM outbox WHERE id <= {last}")).await > 0 {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        db.close().await.expect("a close");
    }
}
