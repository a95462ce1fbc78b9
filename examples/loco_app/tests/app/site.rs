//! The database, the processes and the mail server of one test.

use outbox_tests::own_server::free_port;
use sea_orm::{ConnectionTrait, Database, Statement};
use std::{
    fs,
    io::{self, Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command},
    time::{Duration, Instant},
};

pub struct Site {
    directory: PathBuf,
    url: String,
    /// The name of the database on PostgreSQL.
    database: Option<String>,
    port: u16,
    pub smtp_port: u16,
}

/// Is killed with SIGKILL when it is dropped.
pub struct Process(Child);

impl Process {
    pub fn id(&self) -> u32 {
        self.0.id()
    }

    pub fn terminate(&self) {
        assert!(
            Command::new("sh").args(["-c", &format!("kill -TERM {}", self.id())]).status().unwrap().success()
        );
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop((self.0.kill(), self.0.wait()));
    }
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !holds().await {
        assert!(started.elapsed() < Duration::from_mins(3), "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn server_url() -> String {
    std::env::var("OUTBOX_TEST_POSTGRES_URL").expect("OUTBOX_TEST_POSTGRES_URL; run ./scripts/test.sh")
}

async fn on_server(sql: &str) {
    Database::connect(server_url()).await.unwrap().execute_unprepared(sql).await.unwrap();
}

impl Site {
    pub fn sqlite(name: &str) -> Self {
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("loco-{name}"));
        drop(fs::remove_dir_all(&directory));
        fs::create_dir_all(&directory).unwrap();
        let url = format!("sqlite://{}/app.sqlite?mode=rwc", directory.display());
        Self { directory, url, database: None, port: free_port(), smtp_port: free_port() }
    }

    pub async fn postgres(name: &str) -> Self {
        let database = format!("obx_loco_{name}_{}", std::process::id());
        on_server(&format!("CREATE DATABASE {database}")).await;
        let mut url = url::Url::parse(&server_url()).unwrap();
        url.set_path(&database);
        Self { url: url.into(), database: Some(database), ..Self::sqlite(&format!("{name}-postgres")) }
    }

    pub async fn remove(self) {
        if let Some(database) = &self.database {
            on_server(&format!("DROP DATABASE {database} WITH (FORCE)")).await;
        }
    }

    pub fn command(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_loco-app"));
        command.args(["start", "--no-banner"]).args(arguments).current_dir(&self.directory);
        command.env("DATABASE_URL", &self.url).env("PORT", self.port.to_string());
        command.env("SMTP_PORT", self.smtp_port.to_string()).envs(variables.iter().copied());
        command
    }

    pub fn start(&self, arguments: &[&str], variables: &[(&str, &str)]) -> Process {
        let log = fs::File::options().create(true).append(true).open(self.directory.join("log")).unwrap();
        Process(self.command(arguments, variables).stdout(log).spawn().unwrap())
    }

    pub async fn serve(&self, variables: &[(&str, &str)]) -> Process {
        let process = self.start(&[], variables);
        until("the application answers", async || self.get("/_ping", "").is_ok()).await;
        process
    }

    /// Starts aiosmtpd, which writes each mail to a file.
    pub fn smtp(&self) -> Process {
        let python = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/servers/python.sh"))
            .output()
            .unwrap();
        assert!(python.status.success(), "{python:?}");
        let mut server = Command::new(String::from_utf8(python.stdout).unwrap().trim());
        server.args(["-m", "aiosmtpd", "-n", "-l", &format!("127.0.0.1:{}", self.smtp_port)]);
        Process(
            server
                .args(["-c", "aiosmtpd.handlers.Mailbox"])
                .arg(self.directory.join("mail"))
                .spawn()
                .unwrap(),
        )
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.join("log")).unwrap()
    }

    pub fn mails(&self) -> Vec<String> {
        let files = fs::read_dir(self.directory.join("mail/new")).into_iter().flatten();
        files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect()
    }

    pub async fn count(&self, from: &str) -> i64 {
        let db = Database::connect(&self.url).await.unwrap();
        let count =
            Statement::from_string(db.get_database_backend(), format!("SELECT COUNT(*) AS n FROM {from}"));
        let count = db.query_one_raw(count).await.unwrap().unwrap().try_get("", "n").unwrap();
        db.close().await.unwrap();
        count
    }

    /// Returns the cookie of the new user.
    pub fn register(&self, email: &str) -> String {
        let (form, kind) = (format!("email={email}"), "Content-Type: application/x-www-form-urlencoded");
        let page = self
            .send(&format!("POST / HTTP/1.0\r\n{kind}\r\nContent-Length: {}\r\n\r\n{form}", form.len()))
            .unwrap();
        let cookie = page.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        cookie.unwrap_or_else(|| panic!("{page}")).to_owned()
    }

    pub fn get(&self, path: &str, cookie: &str) -> io::Result<String> {
        self.send(&format!("GET {path} HTTP/1.0\r\nHost: localhost\r\nCookie: {cookie}\r\n\r\n"))
    }

    fn send(&self, request: &str) -> io::Result<String> {
        let (mut connection, mut response) = (TcpStream::connect(("127.0.0.1", self.port))?, String::new());
        connection.write_all(request.as_bytes())?;
        connection.read_to_string(&mut response)?;
        Ok(response)
    }
}
