//! Uses the `outbox` command as a shell does, and its console as a browser does.

use std::{
    io::{BufRead, BufReader, Read, Write, copy, pipe, sink},
    net::TcpStream,
    process::{Child, Command, Stdio},
};

/// The `outbox` command with its database.
pub(crate) struct Program {
    /// The executable and its first arguments.
    pub(crate) words: Vec<String>,
    pub(crate) url: String,
}

impl Program {
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]).args(arguments.split(' '));
        command.env("DATABASE_URL", &self.url).stdin(Stdio::null());
        command
    }

    /// Runs a command. Returns both its outputs, and the peak of its memory in MB when it last printed something.
    pub(crate) fn run(&self, arguments: &str) -> (String, u32) {
        let (mut output, writer) = pipe().expect("a pipe");
        let errors = writer.try_clone().expect("a pipe");
        let mut child = self.command(arguments).stdout(writer).stderr(errors).spawn().expect("the command");
        let (mut text, mut buffer, mut peak) = (Vec::new(), vec![0; 65_536], 0);
        while let Ok(bytes @ 1..) = output.read(&mut buffer) {
            text.extend(&buffer[..bytes]);
            let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap_or_default();
            peak = between(&status, "VmHWM:", "kB").and_then(|size| size.trim().parse().ok()).unwrap_or(peak);
        }
        child.wait().expect("an exit code");
        (String::from_utf8_lossy(&text).into_owned(), peak / 1_024)
    }
}

/// A running `outbox web`.
pub(crate) struct Console {
    server: Child,
    port: String,
    token: String,
}

impl Console {
    pub(crate) fn start(program: &Program) -> Self {
        let mut command = program.command("web --write --payload --listen 127.0.0.1:0");
        let mut server = command.stdout(Stdio::piped()).spawn().expect("the command");
        let (mut output, mut url) = (BufReader::new(server.stdout.take().expect("a pipe")), String::new());
        output.read_line(&mut url).expect("an address");
        // It prints a line for each changed row.
        std::thread::spawn(move || copy(&mut output, &mut sink()));
        let part = |before, after| between(&url, before, after).expect("an address").to_owned();
        Self { server, port: part("127.0.0.1:", "/"), token: part("token=", "\n") }
    }

    /// Returns a page, after its redirects.
    pub(crate) fn get(&self, page: &str) -> String {
        self.request("GET", page, "")
    }

    /// Opens a page, and submits its form with further fields. Then submits each step of a bulk action.
    pub(crate) fn submit(&self, page: &str, fields: &str) -> String {
        let mut html = self.get(page);
        let mut fields = Some(fields);
        while fields.is_some() || html.contains("data-step") {
            // The page's header has a form too.
            let main = between(&html, "<main", "</main>");
            let Some(form) = main.and_then(|main| between(main, "method=\"post\"", "</form>")) else { break };
            let action = between(form, " action=\"", "\"")
                .map_or(page.to_owned(), |path| format!("/{}", path.trim_start_matches("./")));
            let mut body: Vec<_> = fields.take().into_iter().map(str::to_owned).collect();
            body.extend(form.split("<input").skip(1).filter_map(field));
            html = self.request("POST", &action, &body.join("&"));
        }
        html
    }

    fn request(&self, method: &str, page: &str, body: &str) -> String {
        let Self { port, token, .. } = self;
        let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).expect("the console");
        let request = format!(
            "{method} {page} HTTP/1.0\r\nhost: 127.0.0.1:{port}\r\ncookie: outbox_session_{port}={token}\r\n\
             sec-fetch-site: same-origin\r\ncontent-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).expect("the console");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        match between(&response, "\r\nlocation: ", "\r\n") {
            Some(location) => self.get(&format!("/{}", location.trim_start_matches(['.', '/']))),
            None => response,
        }
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        drop(self.server.kill());
        drop(self.server.wait());
    }
}

/// Encodes the value of an `<input>`. The count of a purge is also typed, as its confirmation.
fn field(input: &str) -> Option<String> {
    let tag = input.split('>').next().filter(|tag| !tag.contains("checkbox"))?;
    let (name, value) = (between(tag, "name=\"", "\"")?, between(tag, "value=\"", "\"")?);
    let value = value.replace('%', "%25").replace("&amp;", "%26").replace('+', "%2B");
    let typed = name.strip_prefix("count-").map(|target| format!("&typed-{target}={value}"));
    (!value.is_empty()).then(|| format!("{name}={value}{}", typed.unwrap_or_default()))
}

fn between<'a>(text: &'a str, before: &str, after: &str) -> Option<&'a str> {
    Some(text.split_once(before)?.1.split_once(after)?.0)
}
