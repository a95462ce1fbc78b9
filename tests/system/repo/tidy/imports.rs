use super::{File, code, files, libraries, none};
use std::collections::{BTreeMap, BTreeSet};

/// A module or an item, from the root of its crate.
type Path = Vec<String>;

/// Modules that only name the items of others.
const LISTS: [&str; 3] = ["spi", "__private", "docs"];

/// Words, `::` and single signs, without comments and unit tests.
fn tokens(text: &str) -> Vec<&str> {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let mut tokens = Vec::new();
    for (_, mut rest) in code(text) {
        while let Some(first) = rest.chars().next() {
            let word = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
            let length = if rest.starts_with("::") { 2 } else { word.max(first.len_utf8()) };
            let token;
            (token, rest) = rest.split_at(length);
            tokens.extend((token != " ").then_some(token));
        }
    }
    tokens
}

/// Reads `a::{b, c as d}` into the paths `a::b` and `a::c`, with the names `b` and `d`. Returns the tokens after it.
fn tree<'a>(mut rest: &'a [&'a str], mut path: Path, found: &mut Vec<(Path, String)>) -> &'a [&'a str] {
    loop {
        match rest {
            ["{", ..] => {
                while !matches!(rest, ["}", ..] | [",", "}", ..]) {
                    rest = tree(&rest[1..], path.clone(), found);
                }
                return &rest[if rest[0] == "," { 2 } else { 1 }..];
            }
            [word, "::", after @ ..] => {
                path.push((*word).to_owned());
                rest = after;
            }
            [word, "as", name, after @ ..] | [word @ name, after @ ..] => {
                path.push((*word).to_owned());
                found.push((path, (*name).to_owned()));
                return after;
            }
            [] => return rest,
        }
    }
}

/// The paths into its own crate that a file has, with the names that it gives them.
fn paths_in(module: &Path, text: &str) -> Vec<(Path, String)> {
    let tokens = tokens(text);
    let children: Vec<_> = tokens.windows(2).filter(|pair| pair[0] == "mod").map(|pair| pair[1]).collect();
    let (mut found, mut rest) = (Vec::new(), &tokens[..]);
    while let [before, first, after, ..] = rest {
        let is_own = ["crate", "super"].contains(first) || (*before == "use" && children.contains(first));
        let starts = is_own && *after == "::";
        rest = if starts { tree(&rest[1..], module.clone(), &mut found) } else { &rest[1..] };
    }
    let absolute = |relative: Path| {
        relative.into_iter().fold(Path::new(), |mut path, word| {
            match &*word {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                _ => path.push(word),
            }
            path
        })
    };
    found.into_iter().map(|(path, name)| (absolute(path), name)).collect()
}

/// The module that defines an item, behind all re-exports.
fn home(path: &[String], modules: &BTreeMap<Path, Vec<(Path, String)>>) -> Path {
    let depth = (0..=path.len()).rev().find(|depth| modules.contains_key(&path[..*depth])).unwrap();
    let is_source = |(source, name): &&(Path, String)| Some(name) == path.get(depth) && source != path;
    match modules[&path[..depth]].iter().find(is_source) {
        Some((source, _)) => home(source, modules),
        None => path[..depth].to_vec(),
    }
}

/// The modules that are in a circle with others of their folder. A module counts with all modules below it.
fn circles(sources: &[(&str, &str)]) -> Vec<String> {
    let module = |path: &str| -> Path {
        let words = path.trim_end_matches(".rs").split('/').filter(|word| !["mod", "lib"].contains(word));
        words.map(str::to_owned).collect()
    };
    let modules: BTreeMap<_, _> =
        sources.iter().map(|(path, text)| (module(path), paths_in(&module(path), text))).collect();
    let mut imports = BTreeSet::new();
    for (from, paths) in
        modules.iter().filter(|(from, _)| !LISTS.iter().any(|list| from.iter().any(|word| word == list)))
    {
        for to in paths.iter().map(|(path, _)| home(path, &modules)) {
            if let Some(depth) = from.iter().zip(&to).position(|(a, b)| a != b) {
                imports.insert((from[..=depth].join("/"), to[..=depth].join("/")));
            }
        }
    }
    // An import can't be part of a circle if its target imports nothing, or if nothing imports its source.
    loop {
        let (sources, targets): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        let before = imports.len();
        imports.retain(|(from, to)| sources.contains(to) && targets.contains(from));
        if imports.len() == before {
            return imports.iter().map(|(from, to)| format!("{from} imports {to}")).collect();
        }
    }
}

#[test]
fn a_circle_is_found_behind_groups_and_re_exports() {
    let mut sources = [
        ("lib.rs", "mod a;\nmod z;\npub use a::{c::C as Renamed};"),
        ("a/mod.rs", "mod b;\nmod c;\npub use b::B;\nstruct Own;"),
        ("a/b.rs", "use crate::{\n    z::{self, Z},\n    Renamed,\n};"),
        ("a/c.rs", "use super::Own;\nfn f() { super::B::new() }"),
        ("z.rs", "// crate::a::B\nfn f() {}"),
    ];
    assert_eq!(circles(&sources), ["a/b imports a/c", "a/c imports a/b"]);
    sources[3].1 = "use super::Own;";
    assert_eq!(circles(&sources), [""; 0]);
    sources[4].1 = "use crate::Renamed;";
    assert_eq!(circles(&sources), ["a imports z", "z imports a"]);
}

#[test]
fn files_do_not_import_each_other() {
    let mut broken = Vec::new();
    for package in libraries() {
        let folder = format!("{package}/src/");
        let files = files(&folder, &[".rs"]);
        let sources = files.iter().map(|File { path, text }| (&path[folder.len()..], &**text));
        let sources: Vec<_> = sources.filter(|(path, _)| !path.contains("tests")).collect();
        broken.extend(circles(&sources).iter().map(|import| format!("{package}: {import}")));
    }
    none("circles of imports", &broken);
}
