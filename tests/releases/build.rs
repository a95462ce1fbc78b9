//! Turns the programs of all releases into modules of one test, because a binary for each would take minutes to build.
//!
//! The folder of a release has only the files that differ from the previous release. An empty file stands for a deleted one.
//!
//! Programs in one binary share the registries of events and handlers. So the copy of each gets names of its own, and
//! discovers only what it declares. `start` always discovers all handlers, so its callers are in a second test.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
};

/// Texts by their paths below `programs`.
type Files = BTreeMap<PathBuf, String>;

/// The files of one program: a Rust file with the data files of the same stem, or a directory.
struct Program {
    name: String,
    module: String,
    /// Names and texts.
    files: BTreeSet<(String, String)>,
}

fn main() {
    println!("cargo::rerun-if-changed=list");
    let out = PathBuf::from(env::var_os("OUT_DIR").unwrap());
    let mut files = Files::new();
    let mut programs = Vec::new();
    for release in fs::read_to_string("list").unwrap().lines() {
        println!("cargo::rerun-if-changed={release}/programs");
        let changed = read(&Path::new(release).join("programs"), Path::new(""));
        files.extend(changed.clone());
        let names: BTreeSet<_> = changed.keys().map(|path| program_name(path)).collect();
        programs.extend(names.into_iter().flat_map(|name| Program::new(release, name, &files).split()));
    }
    let mut modules = String::new();
    let mut start_callers = String::new();
    for (index, program) in programs.iter().enumerate() {
        if program.name == "job_queue" && !cfg!(feature = "apalis") {
            continue;
        }
        // The programs of the newest release must compile without warnings.
        let is_outdated = programs[index + 1..].iter().any(|later| later.name == program.name);
        let lints = if is_outdated { "#[allow(deprecated)]" } else { "" };
        let calls_start = program.files.iter().any(|(_, text)| text.contains("outbox_seaorm::start("));
        let test = if calls_start { &mut start_callers } else { &mut modules };
        test.extend(program.write(&out).iter().map(|module| format!("{lints} {module}\n")));
    }
    fs::write(out.join("modules.rs"), modules).unwrap();
    fs::write(out.join("start_callers.rs"), start_callers).unwrap();
}

fn read(programs: &Path, below: &Path) -> Files {
    let path = programs.join(below);
    if path.is_file() {
        return [(below.to_owned(), fs::read_to_string(path).unwrap())].into();
    }
    let entries = fs::read_dir(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    entries.flat_map(|entry| read(programs, &below.join(entry.unwrap().file_name()))).collect()
}

fn program_name(path: &Path) -> &str {
    path.to_str().unwrap().split(['/', '.']).next().unwrap()
}

impl Program {
    /// The result has no files if the release has deleted the program.
    fn new(release: &str, name: &str, files: &Files) -> Self {
        let own = files.iter().filter(|(path, text)| program_name(path) == name && !text.is_empty());
        let own = own.map(|(path, text)| (path.file_name().unwrap().display().to_string(), text.clone()));
        Self { name: name.to_owned(), module: format!("r{release}_{name}"), files: own.collect() }
    }

    /// Separates a library from a program that doesn't link it, because both can declare the same events.
    fn split(mut self) -> Vec<Self> {
        let is_alone = |(file, text): &(String, String)| {
            file == "main.rs" && !text.contains(&format!("{}::", self.name))
        };
        if !self.files.iter().any(|(file, _)| file == "lib.rs") || !self.files.iter().any(is_alone) {
            return vec![self];
        }
        let files = self.files.extract_if(.., is_alone).collect();
        vec![
            Self { name: format!("{}_main", self.name), module: format!("{}_main", self.module), files },
            self,
        ]
    }

    /// Writes the copy, and returns the declarations of its modules.
    fn write(&self, out: &Path) -> Vec<String> {
        let directory = out.join(&self.module);
        fs::create_dir_all(&directory).unwrap();
        let replacements = self.replacements(&directory);
        let mut modules = Vec::new();
        for (file, text) in &self.files {
            let mut text = replacements.iter().fold(text.clone(), |text, (from, to)| text.replace(from, to));
            let path = directory.join(file);
            if file == "lib.rs" {
                modules.push(format!("#[path = {path:?}] pub mod {}_lib;", self.module));
            } else if file == "main.rs" || *file == format!("{}.rs", self.name) {
                modules.push(format!("#[path = {path:?}] mod {};", self.module));
                let needs_nothing = text.contains("sqlite::memory:") && !text.contains("env::");
                if needs_nothing && !text.contains("test]") {
                    text += "#[test] fn main_succeeds() { main().unwrap(); }";
                }
            }
            fs::write(path, text).unwrap();
        }
        modules
    }

    fn replacements(&self, directory: &Path) -> Vec<(String, String)> {
        let Self { name, module, files } = self;
        let lib = if files.iter().any(|(file, _)| file == "lib.rs") { "_lib" } else { "" };
        let handlers = self.texts_after("#[handler(id = \"");
        let mut all = vec![
            ("crate::".to_owned(), format!("crate::{module}{lib}::")),
            (".discover()".to_owned(), format!(".discover_only({:?})", Vec::from_iter(&handlers))),
        ];
        let only_own =
            format!("StartOptions::new().router(|all| all.discover_only({:?}))", Vec::from_iter(&handlers));
        all.push(("StartOptions::new()".to_owned(), only_own));
        // The folder of these tests isn't frozen, because they need this repository's servers.
        all.push(("#[cfg(test)]\nmod tests;".to_owned(), String::new()));
        // A relay that finds no table when it starts would end the service. The tests of later releases have this wait.
        if module == "rbcb0571_axum_service" {
            let drop_table = r#"database.db.execute_unprepared("DROP TABLE outbox")"#;
            let has_relay = r#"async || database.count("outbox_control WHERE kind = 'relay'").await == 1"#;
            let wait = format!(r#"until("the relay has started", {has_relay}).await;"#);
            all.push((drop_table.to_owned(), format!("{wait} {drop_table}")));
        }
        // The closure of `start_with` gets a router with all handlers, so the copy begins with another one.
        if files.iter().any(|(_, text)| text.contains("start_with(")) {
            let own =
                format!("outbox_core::Router::builder().discover_only({:?})", Vec::from_iter(&handlers));
            for start in self.texts_between("|router|", "router") {
                all.push((format!("|router|{start}router"), format!("|_|{start}{own}")));
            }
        }
        if !lib.is_empty() {
            all.push((format!("{name}::"), format!("crate::{module}{lib}::")));
        }
        // Such a pattern also matches the events of other programs, whose handlers the router would then need.
        if handlers.is_empty() && self.texts_after(".events(\"").iter().any(|names| names.ends_with('*')) {
            all.push(("Router::builder()".to_owned(), "Router::builder().discover_only([])".to_owned()));
        }
        // The contract check.
        all.extend(["(true)", "(false)"].map(|update| {
            (format!("{update}.run()"), format!("{update}.with_events(crate::events_of({module:?})).run()"))
        }));
        all.extend(
            files.iter().map(|(file, _)| (format!("{file:?}"), format!("{:?}", directory.join(file)))),
        );
        let names = &(&handlers | &self.texts_after("#[outbox(name = \"")) | &self.texts_after("alias = \"");
        let suffix = module.replace('_', "-");
        all.extend(names.into_iter().map(|name| (name.to_owned(), format!("{name}-{suffix}"))));
        // A method call can look like an id, as in `reports.send(…)`.
        all.push((format!("-{suffix}("), "(".to_owned()));
        // The introduction of every AsyncAPI document has this name as an example.
        all.push((format!("`orders.order-placed-{suffix}.v"), "`orders.order-placed.v".to_owned()));
        all
    }

    /// The rest of each string literal that follows `start`.
    fn texts_after(&self, start: &str) -> BTreeSet<&str> {
        self.texts_between(start, "\"")
    }

    fn texts_between(&self, start: &str, end: &str) -> BTreeSet<&str> {
        let rests = self.files.iter().flat_map(|(_, text)| text.split(start).skip(1));
        rests.filter_map(|rest| rest.split(end).next()).collect()
    }
}
