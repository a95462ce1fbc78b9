//! Runs relays in separate processes, which can be stopped and killed. Their program is `src/bin/relay_process.rs`.

use std::{
    path::PathBuf,
    process::{Output, Stdio},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    process::{Child, Command},
    task::JoinHandle,
};

/// Path of a program in `src/bin`, which `cargo test` builds.
///
/// # Panics
///
/// If the test binary was moved.
pub fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().unwrap();
    // A test is `build/PACKAGE/HASH/out/TEST` in the folder of the programs.
    test.ancestors().nth(5).unwrap().join(name)
}

/// A `relay_process`, killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    stdout: JoinHandle<Vec<u8>>,
    stderr: JoinHandle<Vec<u8>>,
}

impl Process {
    /// Starts the process.
    ///
    /// # Panics
    ///
    /// If the program was not built.
    pub fn start(arguments: &[&str]) -> Self {
        let program = program("relay_process");
        let child = Command::new(&program)
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn();
        let mut child = child.unwrap_or_else(|error| panic!("{}: {error}", program.display()));
        let (stdout, stderr) = (collect(child.stdout.take().unwrap()), collect(child.stderr.take().unwrap()));
        Self { child, stdout, stderr }
    }

    /// Sends a signal, such as `STOP`.
    ///
    /// # Panics
    ///
    /// If the process has exited.
    pub async fn signal(&self, signal: &str) {
        let pid = self.child.id().expect("the process runs");
        // Not every machine has the program `kill`.
        let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).status().await.unwrap();
        assert!(sent.success());
    }

    /// Waits until the process exits.
    ///
    /// # Panics
    ///
    /// If it doesn't exit in time.
    pub async fn output(mut self) -> Output {
        let status = tokio::time::timeout(crate::wait::TIMEOUT, self.child.wait()).await;
        let status = status.expect("the process exits").unwrap();
        Output { status, stdout: self.stdout.await.unwrap(), stderr: self.stderr.await.unwrap() }
    }
}

/// Reads from the start, because a process stands still while its pipe is full.
fn collect(mut pipe: impl AsyncRead + Unpin + Send + 'static) -> JoinHandle<Vec<u8>> {
    tokio::spawn(async move {
        let mut bytes = Vec::new();
        pipe.read_to_end(&mut bytes).await.unwrap();
        bytes
    })
}
