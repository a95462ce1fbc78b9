/// Checks of the imports between files.
mod imports;
/// Checks of the documentation.
mod pages;
/// Checks of words and names.
mod words;

use std::{collections::BTreeSet, fs, path::Path};

/// The crates that are published.
const PUBLISHED: [&str; 15] = [
    "brokers/outbox-amqp",
    "brokers/outbox-aws",
    "brokers/outbox-kafka",
    "brokers/outbox-nats",
    "brokers/outbox-rabbitmq",
    "brokers/outbox-webhooks",
    "outbox-cli",
    "outbox-conformance",
    "outbox-contracts",
    "outbox-core",
    "outbox-derive",
    "outbox-loco",
    "outbox-mongodb",
    "outbox-seaorm",
    "outbox-web",
];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the tests are a member of the workspace")
}

/// Paths of all files in a directory, relative to the root and sorted.
fn paths(directory: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut waiting = vec![root().join(directory)];
    while let Some(directory) = waiting.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy();
            if !path.is_dir() {
                found.push(path.strip_prefix(root()).unwrap().to_string_lossy().into_owned());
            } else if name != "target" && !name.starts_with('.') {
                waiting.push(path);
            }
        }
    }
    found.sort();
    found
}

/// A file with its path, relative to the root.
struct File {
    path: String,
    text: String,
}

/// Whether a file belongs to a release. Such files never change, so later rules don't apply to them.
fn is_frozen(path: &str) -> bool {
    path.strip_prefix("tests/upgrades/releases/").is_some_and(|rest| rest.contains('/'))
}

/// All files in a directory with one of the endings, except those of releases.
fn files(directory: &str, endings: &[&str]) -> Vec<File> {
    let read = |path: String| File { text: fs::read_to_string(root().join(&path)).unwrap(), path };
    let paths = paths(directory)
        .into_iter()
        .filter(|path| !is_frozen(path))
        .filter(|path| endings.iter().any(|ending| path.ends_with(ending)));
    let files: Vec<_> = paths.map(read).collect();
    assert!(!files.is_empty(), "no file of {endings:?} below {directory:?}");
    files
}

/// Lines that are not comments, with their numbers.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
}

/// The published crates, without the one that has only tests. The rules for names and imports don't apply to tests.
fn libraries() -> impl Iterator<Item = &'static str> {
    PUBLISHED.into_iter().filter(|package| *package != "outbox-conformance")
}

/// Their sources.
fn sources() -> impl Iterator<Item = File> {
    libraries().flat_map(|package| files(&format!("{package}/src"), &[".rs"]))
}

#[track_caller]
fn none(rule: &str, broken: &[String]) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

/// The dependencies that a manifest lists in a section, by name.
fn dependencies(package: &str, sections: &[&str]) -> BTreeSet<String> {
    let manifest = fs::read_to_string(root().join(package).join("Cargo.toml")).unwrap();
    let mut names = BTreeSet::new();
    let mut listed = false;
    for line in manifest.lines() {
        if let Some(section) = line.strip_prefix('[') {
            let section = section.trim_end_matches(']');
            listed = sections.contains(&section);
            // This parser doesn't support a separate table for a dependency.
            let own = sections.iter().any(|name| section.starts_with(&format!("{name}.")));
            assert!(!own, "{package}: write [{section}] as one line");
        } else if let Some((name, _)) = line.split_once('=').filter(|_| listed && !line.starts_with('#')) {
            let name = name.trim().trim_end_matches(".workspace");
            names.extend(name.starts_with(|c: char| c.is_ascii_lowercase()).then(|| name.to_owned()));
        }
    }
    names
}

const NORMAL: [&str; 2] = ["dependencies", "build-dependencies"];
const ALL: [&str; 3] = ["dependencies", "build-dependencies", "dev-dependencies"];

fn members() -> Vec<String> {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let (_, rest) = manifest.split_once("members = [").unwrap();
    let (members, _) = rest.split_once(']').unwrap();
    let members = members.split(',').map(|member| member.trim().trim_matches('"').to_owned());
    members.filter(|member| !member.is_empty()).collect()
}

// Dependencies.

#[test]
fn the_macros_have_only_small_dependencies() {
    let allowed = ["humantime", "proc-macro2", "quote", "strsim", "syn"].map(str::to_owned);
    assert_eq!(dependencies("outbox-derive", &NORMAL), BTreeSet::from(allowed));
    // Not even for development: `outbox-tests` tests the macros.
    let all = dependencies("outbox-derive", &ALL);
    assert!(!all.iter().any(|name| name.starts_with("outbox-")), "{all:?}");
}

#[test]
fn the_core_depends_on_no_orm_no_database_and_no_http() {
    let foreign =
        ["sea-", "sqlx", "diesel", "postgres", "mysql", "rusqlite", "http", "hyper", "reqwest", "axum"];
    let broken: Vec<_> = dependencies("outbox-core", &ALL)
        .into_iter()
        .filter(|name| {
            *name != "outbox-derive"
                && (name.starts_with("outbox-") || foreign.iter().any(|f| name.starts_with(f)))
        })
        .collect();
    none("outbox-core must not depend on", &broken);
}

#[test]
fn published_crates_do_not_depend_on_tests_or_examples() {
    let leaves = ["outbox-tests", "outbox-examples"];
    for package in members().iter().filter(|member| member.starts_with("outbox-")) {
        let all = dependencies(package, &ALL);
        assert!(!leaves.iter().any(|leaf| all.contains(*leaf)), "{package} depends on {all:?}");
    }
}

#[test]
fn only_the_published_crates_can_be_published_and_contain_the_licences() {
    for member in members() {
        let manifest = fs::read_to_string(root().join(&member).join("Cargo.toml")).unwrap();
        let is_published = PUBLISHED.contains(&&*member);
        assert_eq!(!manifest.contains("\npublish = false\n"), is_published, "{member}");
        for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
            assert_eq!(root().join(&member).join(licence).exists(), is_published, "{member}/{licence}");
        }
    }
}

/// `test = false` saves a build of the library, but cargo would then ignore its unit tests.
#[test]
fn a_library_that_is_not_built_for_tests_has_none() {
    let mut ignored = Vec::new();
    for member in members() {
        let manifest = fs::read_to_string(root().join(&member).join("Cargo.toml")).unwrap();
        let library = manifest.split("\n[").find(|section| section.starts_with("lib]"));
        if let Some(section) = library.filter(|section| section.contains("\ntest = false")) {
            let directory = if section.contains("\npath = ") { member } else { format!("{member}/src") };
            let is_test = |(_, line): (usize, &str)| line.contains("cfg(test)") || line.contains("#[test]");
            // The tests that these macros declare belong to their callers.
            let macros = ["tests/support/attribute/lib.rs", "tests/src/macros.rs"];
            let sources =
                files(&directory, &[".rs"]).into_iter().filter(|file| !macros.contains(&&*file.path));
            ignored.extend(sources.filter(|file| code(&file.text).any(is_test)).map(|file| file.path));
        }
    }
    none("these tests never run; remove `test = false` from [lib] in the manifest of their crate", &ignored);
}

#[test]
fn the_libraries_do_not_depend_on_the_command_line() {
    for package in ["outbox-core", "outbox-derive", "outbox-seaorm", "outbox-web"] {
        let all = dependencies(package, &ALL);
        assert!(!all.contains("outbox-cli") && !all.contains("clap"), "{package} depends on {all:?}");
    }
}

#[test]
fn the_command_line_and_the_console_contain_no_sql() {
    let words = ["SELECT ", "INSERT INTO", "UPDATE ", "DELETE FROM", "Statement", "execute_unprepared"];
    let files = ["outbox-cli/src", "outbox-web/src"].map(|directory| files(directory, &[".rs"]));
    none("tools ask the library", &lines_with(files.into_iter().flatten(), &words));
}

#[test]
fn the_console_escapes_everything() {
    let words = ["already_escaped", "style=", "innerHTML =", "onclick="];
    let mut found = lines_with(files("outbox-web/src", &[".rs", ".js"]), &words);
    // `with_visible_texts` rewrites a page that is already escaped.
    found.retain(|line| !line.ends_with("Html::from_already_escaped(shown)"));
    none("HTML that could come from an event", &found);
}

#[test]
fn every_dependency_of_the_workspace_is_used_by_a_member() {
    let used: BTreeSet<_> = members().iter().flat_map(|member| dependencies(member, &ALL)).collect();
    let listed = dependencies("", &["workspace.dependencies"]);
    assert!(listed.len() > 10, "{listed:?}");
    let unused: Vec<_> = listed.difference(&used).cloned().collect();
    none("listed in the workspace and used by no member", &unused);
}

#[test]
fn the_core_contains_no_sql() {
    let words = ["sea_orm", "sea_query", "sqlx", "SELECT ", "INSERT INTO", "UPDATE "];
    none("outbox-core knows no database", &lines_with(files("outbox-core/src", &[".rs"]), &words));
}

#[test]
fn database_specific_sql_stays_in_sql_and_migration() {
    let words = [
        "SKIP LOCKED",
        "FOR UPDATE",
        "RETURNING",
        "ON CONFLICT",
        "ON DUPLICATE",
        "INSERT IGNORE",
        "INSERT OR",
        "JSON_TABLE",
        "json_each",
        "jsonb",
        "unnest(",
        "strftime",
        "julianday",
        "UTC_TIMESTAMP",
        "clock_timestamp",
        "GET_LOCK",
        "pg_advisory",
        "PRAGMA",
        "AUTOINCREMENT",
        "AUTO_INCREMENT",
        "information_schema",
        "sqlite_master",
    ];
    let exempt = ["outbox-seaorm/src/sql/", "outbox-seaorm/src/migration/"];
    let elsewhere = sources().filter(|file| !exempt.iter().any(|path| file.path.starts_with(path)));
    none("text that only one backend reads", &lines_with(elsewhere, &words));
}

/// Lines of code that contain one of the words, with their locations.
fn lines_with(files: impl IntoIterator<Item = File>, words: &[&str]) -> Vec<String> {
    let mut found = Vec::new();
    for File { path, text } in files {
        for (number, line) in code(&text).filter(|(_, line)| words.iter().any(|word| line.contains(word))) {
            found.push(format!("{path}:{number}: {}", line.trim()));
        }
    }
    found
}

// Sizes.

/// All Rust files except generated ones and `tests/ui`.
fn handwritten_files() -> Vec<File> {
    let written = files("", &[".rs"]).into_iter();
    written.filter(|file| !file.path.starts_with("tests/ui/") && !file.path.contains("/expanded/")).collect()
}

#[test]
fn no_file_is_longer_than_500_lines() {
    let long = handwritten_files().into_iter().map(|file| (file.text.lines().count(), file.path));
    let long: Vec<_> =
        long.filter(|(lines, _)| *lines > 500).map(|(n, path)| format!("{path}: {n}")).collect();
    none("longer than 500 lines", &long);
}

/// First line and length of each function. In formatted code, a function ends at the first closing brace with its own
/// indentation.
fn functions(text: &str) -> Vec<(usize, usize)> {
    let lines: Vec<_> = text.lines().collect();
    let is_function = |line: &str| {
        let words = line.split([' ', '(', '<']).skip_while(|word| {
            matches!(*word, "pub" | "const" | "async" | "extern" | "default") || word.ends_with(')')
        });
        words.take(1).eq(["fn"])
    };
    let mut functions = Vec::new();
    for (start, line) in lines.iter().enumerate() {
        let body = line.trim_start();
        if !is_function(body) {
            continue;
        }
        let end = format!("{}}}", &line[..line.len() - body.len()]);
        // A declaration in a trait ends with a semicolon, before any brace is open at the end of a line.
        let opens = lines[start..].iter().position(|line| line.ends_with(['{', ';', '}'])).unwrap_or(0);
        let length = if lines[start + opens].ends_with('{') {
            let closes = lines[start..].iter().position(|line| *line == end);
            closes.unwrap_or_else(|| panic!("line {} has no end", start + 1)) + 1
        } else {
            opens + 1
        };
        functions.push((start + 1, length));
    }
    functions
}

#[test]
fn the_length_of_a_function_is_measured() {
    let text = "\
impl A {
    pub(crate) async fn one<T>(\n        a: &str,\n    ) {\n        if a {\n        }\n    }
    fn two();\n    const fn three() {}\n    fn four(\n    ) -> b;\n}
fn five() {\n    \"}\";\n}\n";
    assert_eq!(functions(text), [(2, 6), (8, 1), (9, 1), (10, 2), (13, 3)]);
}

#[test]
fn no_function_is_longer_than_70_lines() {
    let mut long = Vec::new();
    let mut count = 0;
    for File { path, text } in handwritten_files() {
        let functions = functions(&text);
        count += functions.len();
        let of_file = functions.into_iter().filter(|(_, lines)| *lines > 70);
        long.extend(of_file.map(|(start, lines)| format!("{path}:{start}: {lines} lines")));
    }
    assert!(count > 500, "only {count} functions were found");
    none("longer than 70 lines", &long);
}

// Completeness.

#[test]
fn every_compile_test_has_its_expected_message() {
    let has_message = |path: &String| {
        let case = path.trim_start_matches("tests/ui/");
        case.contains('/') && !case.starts_with("pass/")
    };
    let paths: BTreeSet<_> = paths("tests/ui").into_iter().filter(has_message).collect();
    assert!(paths.len() > 50, "{paths:?}");
    let other_half = |path: &String| match path.strip_suffix(".rs") {
        Some(case) => format!("{case}.stderr"),
        None => path.replace(".stderr", ".rs"),
    };
    let alone: Vec<_> = paths.iter().filter(|path| !paths.contains(&other_half(path))).cloned().collect();
    none("without its other half", &alone);
}

#[test]
fn every_test_folder_has_a_description() {
    let groups = ["tests/it", "tests/system"]
        .into_iter()
        .flat_map(|folder| files(folder, &["/mod.rs"]))
        .filter(|file| file.path.split('/').count() == 4);
    let undocumented: Vec<_> =
        groups.filter(|file| !file.text.starts_with("//! ")).map(|file| file.path).collect();
    none("without a sentence", &undocumented);
}

/// The texts in backticks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('`').skip(1).step_by(2))
}

/// The texts in backticks that are paths: they end like a file or in a slash, or begin with a directory of the root.
fn paths_named(text: &str) -> impl Iterator<Item = &str> {
    let endings = [".rs", ".md", ".toml", ".sh", ".sql", ".yml", ".stderr", ".lock", "/"];
    let is_plain = |word: &&str| word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    let in_root = |word: &str| {
        word.split_once('/').is_some_and(|(first, _)| !first.is_empty() && root().join(first).is_dir())
    };
    quoted(text)
        .filter(is_plain)
        .filter(move |word| endings.iter().any(|ending| word.ends_with(ending)) || in_root(word))
}

#[test]
fn paths_in_contributor_docs_exist() {
    let all: Vec<_> = paths("").into_iter().map(|path| format!("/{path}")).collect();
    // A path may leave out the front: `claiming/claim_unordered.rs` is found as well as the whole.
    let exists = |named: &str| match named.strip_suffix('/') {
        Some(directory) => all.iter().any(|path| path.contains(&format!("/{directory}/"))),
        None => root().join(named).exists() || all.iter().any(|path| path.ends_with(&format!("/{named}"))),
    };
    let mut missing = Vec::new();
    for page in ["ARCHITECTURE.md", "CONTRIBUTING.md", "DECISIONS.md", "docs/rows.md"] {
        let text = fs::read_to_string(root().join(page)).unwrap_or_else(|error| panic!("{page}: {error}"));
        assert!(paths_named(&text).next().is_some(), "{page} names no file at all");
        let gone = paths_named(&text).filter(|named| !exists(named));
        missing.extend(gone.map(|named| format!("{page}: {named}")));
    }
    none("files that don't exist", &missing);
}

#[test]
fn tests_named_in_the_design_pages_exist() {
    let pages =
        ["ARCHITECTURE.md", "DECISIONS.md"].map(|page| fs::read_to_string(root().join(page)).unwrap());
    let pages = pages.concat();
    let code: String = files("", &[".rs"]).into_iter().map(|file| file.text).collect();
    let is_function = |name: &&str| {
        name.matches('_').count() > 2 && name.chars().all(|c| c.is_ascii_lowercase() || c == '_')
    };
    let named: Vec<_> = quoted(&pages).filter(is_function).collect();
    assert!(named.len() > 25, "only {} tests were found", named.len());
    let missing: Vec<_> = named.into_iter().filter(|name| !code.contains(name)).map(str::to_owned).collect();
    none("functions that don't exist", &missing);
}

#[test]
fn the_list_of_statics_is_complete() {
    let page = fs::read_to_string(root().join("DECISIONS.md")).unwrap();
    let (mut count, mut missing) = (0, Vec::new());
    // The conformance suite and the macros aren't part of a service's process.
    let crates = PUBLISHED.iter().filter(|name| !["outbox-conformance", "outbox-derive"].contains(name));
    for file in crates.flat_map(|name| files(&format!("{name}/src"), &[".rs"])) {
        let lines = file.text.lines().map(str::trim_start).filter(|line| !line.starts_with("//"));
        let declarations = lines.filter_map(|line| line.split_once("static "));
        let declarations = declarations.filter(|(start, _)| start.is_empty() || start.ends_with(' '));
        for (name, _) in declarations.filter_map(|(_, rest)| rest.split_once(':')) {
            count += 1;
            if !page.lines().any(|row| row.contains(&file.path) && row.contains(&format!("`{name}`"))) {
                missing.push(format!("{}: {name}", file.path));
            }
        }
    }
    assert!(count > 30, "only {count} statics were found");
    none("statics that DECISIONS.md doesn't list", &missing);
}

#[test]
fn the_workflow_runs_each_check_before_a_release() {
    let read = |path| fs::read_to_string(root().join(path)).unwrap();
    let (script, workflow) = (read("scripts/checks.sh"), read(".github/workflows/ci.yml"));
    let checks = script.lines().find_map(|line| line.strip_prefix("checks=(")?.strip_suffix(')')).unwrap();
    let listed = workflow.split(" check: ").skip(1).filter_map(|rest| rest.split([',', ' ', '\n']).next());
    assert_eq!(listed.collect::<Vec<_>>(), checks.split(' ').collect::<Vec<_>>());
}
