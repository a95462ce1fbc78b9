use axum::{
    body::{Body, to_bytes},
    http::{Request, StatusCode},
};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use outbox_tests::database::{TestDatabase, connect, unique_name};
use sea_orm::{ConnectionTrait, DatabaseConnection, DbBackend, Statement};
use serde_json::Value;
use std::{collections::BTreeMap, path::PathBuf, process::Stdio};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
};

/// The database and the index of one test.
pub(super) struct Site<'a> {
    pub(super) database: &'a TestDatabase,
    pub(super) index_file: PathBuf,
    /// A connection to the index that bypasses the application.
    pub(super) index: DatabaseConnection,
}

impl<'a> Site<'a> {
    pub(super) async fn with_old_products(database: &'a TestDatabase, count: i32) -> Self {
        catalogue::database::create_tables(&database.db, count).await.unwrap();
        let directory = std::env::temp_dir().join(unique_name(&database.url));
        drop(std::fs::remove_dir_all(&directory));
        std::fs::create_dir(&directory).unwrap();
        let index_file = directory.join("index.sqlite");
        let index = connect(&format!("sqlite://{}?mode=rwc", index_file.display()), 1).await;
        index.execute_unprepared("PRAGMA busy_timeout = 60000").await.unwrap();
        Self { database, index_file, index }
    }

    /// Starts a process. On SQLite, only the first has a relay.
    pub(super) async fn start(&self, is_first: bool) -> Replica {
        let has_relay = is_first || self.database.backend.has_concurrent_writers();
        let mut command = Command::new(env!("CARGO_BIN_EXE_catalogue"));
        command.args((!has_relay).then_some("web")).stdout(Stdio::piped()).kill_on_drop(true);
        command.env("DATABASE_URL", &self.database.url).env("INDEX_FILE", &self.index_file);
        let mut child = command.env("ADDRESS", "127.0.0.1:0").spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        loop {
            let line = lines.next_line().await.unwrap().expect("the replica starts");
            println!("{line}");
            if let Some(url) = line.strip_prefix("listening on ") {
                tokio::spawn(async move {
                    while let Ok(Some(line)) = lines.next_line().await {
                        println!("{line}");
                    }
                });
                return Replica { url: url.to_owned(), child };
            }
        }
    }

    /// Kills a process, and ends its leases, for which the others would wait half a minute.
    pub(super) async fn kill(&self, mut replica: Replica) {
        let relay = format!("%:{}:%", replica.child.id().unwrap());
        replica.child.kill().await.unwrap();
        for table in ["outbox", "outbox_deliveries"] {
            let sql = format!(
                "UPDATE {table} SET lease_expires_at = created_at WHERE status = 'claimed' AND claimed_by LIKE '{relay}'"
            );
            // It can deadlock with the other relay.
            outbox_tests::wait::until(&sql, async || self.database.db.execute_unprepared(&sql).await.is_ok())
                .await;
        }
    }

    /// Asserts that the index has exactly the names of the products and of their brands.
    pub(super) async fn assert_index_equals_tables(&self) {
        let tables =
            "SELECT p.id, p.name, b.name AS brand FROM products p JOIN brands b ON b.id = p.brand_id";
        let expected = documents(&self.database.db, tables).await;
        let indexed = documents(&self.index, "SELECT rowid, name, brand FROM documents").await;
        let wrong = expected.keys().chain(indexed.keys()).filter(|id| expected.get(id) != indexed.get(id));
        let wrong: Vec<_> = wrong.map(|id| (id, expected.get(id), indexed.get(id))).collect();
        assert_eq!(wrong, [], "id, row and document");
    }

    pub(super) async fn close(self) {
        self.index.close().await.unwrap();
        std::fs::remove_dir_all(self.index_file.parent().unwrap()).unwrap();
    }
}

async fn documents(db: &DatabaseConnection, sql: &str) -> BTreeMap<i32, (String, String)> {
    let backend: DbBackend = db.get_database_backend();
    let rows = db.query_all_raw(Statement::from_string(backend, sql)).await.unwrap();
    let text = |row: &sea_orm::QueryResult, index| row.try_get_by_index(index).unwrap();
    rows.iter().map(|row| (row.try_get_by_index(0).unwrap(), (text(row, 1), text(row, 2)))).collect()
}

/// A process of the catalogue, which is killed when it is dropped.
pub(super) struct Replica {
    pub(super) url: String,
    child: Child,
}

impl Replica {
    pub(super) async fn get(&self, path: &str) -> Value {
        send(&self.url, "", &format!("GET {path}"), &Value::Null).await.expect("the replica runs").1
    }

    pub(super) async fn change(&self, user: &str, request: &str, body: Value) -> Value {
        let (status, reply) = send(&self.url, user, request, &body).await.expect("the replica runs");
        assert!(status.is_success(), "{request}: {status}");
        reply
    }
}

/// Sends a request such as `PATCH /products/7`. Returns `None` if the process has died. A reply that isn't JSON is null.
pub(super) async fn send(url: &str, user: &str, request: &str, body: &Value) -> Option<(StatusCode, Value)> {
    let (method, path) = request.split_once(' ').unwrap();
    let request = Request::builder().method(method).uri(format!("{url}{path}"));
    let request = request.header("x-user", user).header("content-type", "application/json");
    let client = Client::builder(TokioExecutor::new()).build_http();
    let response = client.request(request.body(Body::from(body.to_string())).unwrap()).await.ok()?;
    let status = response.status();
    let bytes = to_bytes(Body::new(response.into_body()), usize::MAX).await.ok()?;
    Some((status, serde_json::from_slice(&bytes).unwrap_or_default()))
}
