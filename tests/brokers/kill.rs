//! Kills the services of the example `two_services` at random, and compares their databases.

use outbox_tests::{database::unique_name, process::program, wait::until};
use sea_orm::{ConnectionTrait, Database, DatabaseConnection, Statement};
use std::{collections::BTreeSet, env, fs, path::Path, time::Duration};
use tokio::process::{Child, Command};

struct Service {
    name: &'static str,
    directory: String,
    stream: String,
    process: Child,
}

impl Service {
    fn start(name: &'static str, directory: &str, stream: &str) -> Self {
        let process = Command::new(program("examples/two_services"))
            .args([name, directory, stream])
            .kill_on_drop(true)
            .spawn();
        let process = process.expect("`cargo test --workspace` builds the example");
        Self { name, directory: directory.to_owned(), stream: stream.to_owned(), process }
    }

    async fn kill(&mut self) {
        self.process.kill().await.unwrap();
    }

    async fn restart(&mut self) {
        self.kill().await;
        *self = Self::start(self.name, &self.directory, &self.stream);
    }
}

async fn open(directory: &str, service: &str) -> DatabaseConnection {
    let path = Path::new(directory).join(format!("{service}.db"));
    Database::connect(format!("sqlite://{}?mode=rwc", path.display())).await.unwrap()
}

async fn ids(db: &DatabaseConnection, sql: &str) -> Vec<i32> {
    let rows = db.query_all_raw(Statement::from_string(db.get_database_backend(), sql)).await;
    rows.unwrap_or_default().iter().map(|row| row.try_get_by_index(0).unwrap()).collect()
}

/// `OUTBOX_KILLS` sets how often a service is killed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_order_has_exactly_one_mail_despite_kills() {
    let kills = env::var("OUTBOX_KILLS").map_or(10, |kills| kills.parse().unwrap());
    let name = unique_name(module_path!());
    let directory = env::temp_dir().join(&name);
    drop(fs::remove_dir_all(&directory));
    fs::create_dir_all(&directory).unwrap();
    let directory = directory.to_str().unwrap();
    let stream = format!("{name}-{}", std::process::id());
    let mut shop = Service::start("shop", directory, &stream);
    let (orders, mails) = (open(directory, "shop").await, open(directory, "mailer").await);
    until("the shop publishes", || async {
        !ids(&orders, "SELECT id FROM outbox WHERE status = 'dispatched' LIMIT 1").await.is_empty()
    })
    .await;
    let mut mailer = Service::start("mailer", directory, &stream);
    for _ in 0..kills {
        let before = ids(&mails, "SELECT order_id FROM mails").await.len();
        tokio::time::sleep(Duration::from_millis(fastrand::u64(1..500))).await;
        if fastrand::bool() {
            shop.restart().await;
        } else {
            mailer.restart().await;
        }
        until("mails go on", || async { ids(&mails, "SELECT order_id FROM mails").await.len() > before })
            .await;
    }
    shop.kill().await;
    // Publishes what the last process has saved.
    let last = Service::start("shop", directory, &stream);
    let placed = ids(&orders, "SELECT id FROM orders ORDER BY id").await;
    until("all are confirmed", || async {
        let confirmed = ids(&mails, "SELECT order_id FROM mails").await;
        placed.iter().all(|order| confirmed.contains(order))
    })
    .await;
    drop(last);
    mailer.kill().await;
    let confirmed = ids(&mails, "SELECT order_id FROM mails").await;
    assert_eq!(
        BTreeSet::from_iter(&confirmed).len(),
        confirmed.len(),
        "an order has two mails: {confirmed:?}"
    );
    fs::remove_dir_all(directory).unwrap();
}
