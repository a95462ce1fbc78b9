use std::{fs, path::Path};

/// The lines of a text without their indentation.
fn unindented(text: &str) -> String {
    text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
}

fn read_all(directory: &str, ending: &str) -> Vec<(String, String)> {
    let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(directory)).unwrap();
    let paths = entries
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|own| own == ending));
    paths.map(|path| (path.display().to_string(), fs::read_to_string(path).unwrap())).collect()
}

#[test]
fn the_code_of_the_recipes_is_the_tested_code() {
    let sources = [read_all("src", "rs"), read_all("../recipes", "rs")].concat();
    let mut count = 0;
    for (page, text) in read_all("../../docs/recipes", "md") {
        for block in text.split("```rust\n").skip(1).filter_map(|rest| rest.split("\n```").next()) {
            let is_excerpt =
                sources.iter().any(|(_, source)| unindented(source).contains(&unindented(block)));
            assert!(is_excerpt, "{page} has code that no example has:\n{block}");
            count += 1;
        }
    }
    assert!(count > 10, "only {count} blocks were found");
}
