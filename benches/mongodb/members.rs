//! Replica sets and routers on loopback, with their journals on the disk.

use crate::Result;
use outbox_mongodb::mongodb::{
    Client,
    bson::{Document, doc},
};
use std::{
    net::TcpListener,
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};
use tokio::time::sleep;

pub(crate) struct Member {
    port: u16,
    directory: PathBuf,
    command: Command,
    process: Child,
}

impl Member {
    /// Starts `mongod` or `mongos`.
    pub(crate) fn start(program: &str, arguments: &[&str]) -> Result<Self> {
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let directory = std::env::temp_dir().join(format!("outbox-bench-mongodb-{port}"));
        std::fs::create_dir(&directory)?;
        let mongod = std::env::var("MONGOD").map_err(|_| "MONGOD isn't set; use benches/mongodb/run.sh")?;
        let mut command = Command::new(PathBuf::from(mongod).with_file_name(program));
        command.args(["--bind_ip", "127.0.0.1", "--port", &port.to_string(), "--nounixsocket", "--quiet"]);
        command.args(arguments).stdout(Stdio::null());
        if program == "mongod" {
            command.args(["--wiredTigerCacheSizeGB", "0.5", "--dbpath"]).arg(&directory);
        }
        Ok(Self { process: command.spawn()?, command, port, directory })
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) async fn command(&self, command: Document) -> Result<Document> {
        let client =
            Client::with_uri_str(format!("mongodb://{}/?directConnection=true", self.address())).await?;
        Ok(client.database("admin").run_command(command).await?)
    }

    /// With SIGKILL.
    pub(crate) fn kill(&mut self) -> Result {
        self.process.kill()?;
        Ok(self.process.wait().map(drop)?)
    }

    pub(crate) fn restart(&mut self) -> Result {
        self.process = self.command.spawn()?;
        Ok(())
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        drop(self.kill());
        drop(std::fs::remove_dir_all(&self.directory));
    }
}

/// The addresses of servers, as a URL lists them.
pub(crate) fn hosts(members: &[Member]) -> String {
    members.iter().map(Member::address).collect::<Vec<_>>().join(",")
}

/// Starts a replica set, and returns its members when one is the primary.
pub(crate) async fn start(set: &str, count: usize, role: &[&str]) -> Result<Vec<Member>> {
    let arguments = [&["--replSet", set], role].concat();
    let members = (0..count).map(|_| Member::start("mongod", &arguments)).collect::<Result<Vec<_>>>()?;
    for member in &members {
        member.command(doc! { "ping": 1 }).await?;
    }
    let addresses: Vec<_> = members.iter().map(Member::address).collect();
    let listed: Vec<_> =
        (0..).zip(&addresses).map(|(id, host): (i32, _)| doc! { "_id": id, "host": host }).collect();
    members[0].command(doc! { "replSetInitiate": { "_id": set, "members": listed } }).await?;
    primary(&members).await?;
    Ok(members)
}

/// Waits for a primary, and returns its place. All members must be running.
pub(crate) async fn primary(members: &[Member]) -> Result<usize> {
    loop {
        for (place, member) in members.iter().enumerate() {
            if member.command(doc! { "hello": 1 }).await?.get_bool("isWritablePrimary")? {
                return Ok(place);
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
}
