use super::{File, files, none, root};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Component, Path, PathBuf},
};

const SUMMARY: &str = "docs/SUMMARY.md";

/// Lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.starts_with("```");
        in_code ^= is_fence;
        !in_code && !is_fence
    })
}

/// The ids that GitHub and mdBook give to the headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let titles =
        prose(text).filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#').trim());
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    titles
        .map(|title| title.to_lowercase().chars().filter(is_kept).collect::<String>().replace(' ', "-"))
        .collect()
}

/// Links to other files of the repository, as paths from the root, with the anchor.
fn links(page: &File) -> Vec<(PathBuf, String)> {
    let mut links = Vec::new();
    for line in prose(&page.text) {
        for target in line.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if target.contains(':') {
                continue; // another site
            }
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let mut full = PathBuf::from(&page.path);
            if !path.is_empty() {
                full.pop();
            }
            for component in Path::new(path).components() {
                match component {
                    Component::ParentDir => assert!(full.pop(), "{}: {target}", page.path),
                    other => full.push(other),
                }
            }
            links.push((full, anchor.to_owned()));
        }
    }
    links
}

#[test]
fn links_work_on_github_and_on_the_site() {
    let pages = files("", &[".md"]);
    let anchors: BTreeMap<_, _> =
        pages.iter().map(|page| (Path::new(&page.path), anchors(&page.text))).collect();
    let summary = pages.iter().find(|page| page.path == SUMMARY).expect(SUMMARY);
    let mut on_site: BTreeSet<_> = links(summary).into_iter().map(|(path, _)| path).collect();
    on_site.insert(SUMMARY.into());
    let mut broken = Vec::new();
    for page in &pages {
        for (path, anchor) in links(page) {
            let is_page = path.extension().is_some_and(|ending| ending == "md" || ending == "rs");
            let problem = if !root().join(&path).is_file() {
                "doesn't exist"
            } else if !anchor.is_empty() && !anchors.get(&*path).is_some_and(|all| all.contains(&anchor)) {
                "has no such heading"
            } else if on_site.contains(Path::new(&page.path)) && is_page && !on_site.contains(&path) {
                "isn't in docs/SUMMARY.md"
            } else {
                continue;
            };
            broken.push(format!("{}: {}#{anchor} {problem}", page.path, path.display()));
        }
    }
    none("broken links", &broken);
    let guides = pages.iter().filter(|page| page.path.starts_with("docs/"));
    let hidden: Vec<_> = guides.filter(|page| !on_site.contains(Path::new(&page.path))).collect();
    none("not in docs/SUMMARY.md", &hidden.iter().map(|page| page.path.clone()).collect::<Vec<_>>());
}

#[test]
fn code_in_guides_is_compiled_as_it_stands() {
    let doc_tests = include_str!("../../../doc_examples/lib.rs");
    let mut broken = Vec::new();
    for page in files("", &[".md"]) {
        let blocks: Vec<_> =
            page.text.split("\n```rust").skip(1).filter_map(|rest| rest.split("\n```").next()).collect();
        // rustdoc hides these lines, and GitHub shows them.
        if blocks.iter().any(|code| code.lines().any(|line| line == "#" || line.starts_with("# "))) {
            broken.push(format!("{}: hidden lines", page.path));
        }
        // `examples/shop` and `examples/catalogue` compare these pages with their programs.
        let has_excerpts = page.path == "docs/tutorial.md" || page.path.starts_with("docs/recipes/");
        let is_guide = page.path.starts_with("docs/") && !has_excerpts;
        if is_guide && !blocks.is_empty() && !doc_tests.contains(&format!("\"{}\"", page.path)) {
            broken.push(format!("{}: not in tests/doc_examples/lib.rs", page.path));
        }
    }
    none("code that readers can't use", &broken);
}

#[test]
fn the_code_map_lists_each_path_under_its_own_folder() {
    let (_, section) = include_str!("../../../../ARCHITECTURE.md").split_once("## Where things are").unwrap();
    let map = section.split("```").nth(1).unwrap();
    let mut folder = "";
    let mut missing = Vec::new();
    for line in map.lines().skip(1) {
        let name = line.split_whitespace().next().unwrap();
        let path = if line.starts_with(' ') {
            format!("{folder}{name}")
        } else {
            folder = name;
            name.to_owned()
        };
        if !root().join(&path).exists() {
            missing.push(path);
        }
    }
    none("in the code map of ARCHITECTURE.md, but not in the repository", &missing);

    let long: Vec<_> = map.lines().filter(|line| line.chars().count() > 120).map(str::to_owned).collect();
    none("longer than 120 characters, in a block that doesn't wrap", &long);
}
