//! Removes from the compiler's output what depends on the machine, or changes with each edit of a library.

/// The folder of the cases in the workspace.
pub const CASES: &str = "tests/ui/";

/// The lines with which the compiler ends.
const ENDS: [&str; 3] = ["error: aborting due to", "Some errors have detailed", "For more information about"];

/// The notes about a file with a random name.
const LONG_TYPE: [&str; 2] = ["the full name for the type has been written", "consider using `--verbose`"];

/// The text that a `.stderr` has for this output.
pub fn portable(output: &str) -> String {
    let lines = output.lines().take_while(|line| !ENDS.iter().any(|end| line.starts_with(end)));
    let lines: Vec<_> = lines.filter(|line| !LONG_TYPE.iter().any(|note| line.contains(note))).collect();
    let diagnostics = lines.split(|line| line.is_empty()).filter(|lines| !lines.is_empty());
    diagnostics.map(diagnostic).collect::<Vec<_>>().join("\n").replace(CASES, "")
}

/// One error or warning, with its notes.
fn diagnostic(lines: &[&str]) -> String {
    let margin = lines.iter().find_map(|line| place(line).map(|(margin, _)| margin)).unwrap_or_default();
    let mut is_in_library = false;
    let mut split = Vec::new();
    for line in lines {
        let mut line = without_count(line);
        if let Some((_, place)) = place(&line) {
            is_in_library = !place.starts_with(CASES);
            if is_in_library {
                line = line.replace(place, &library_file(place));
            }
        } else if !has_margin(&line, margin) && !line.starts_with("...") {
            // A new note begins. It quotes the case, unless its next line names a file of a library.
            is_in_library = false;
        }
        split.push(match has_margin(&line, margin) {
            true if is_in_library => (Some(String::new()), line.split_off(margin)),
            true => (Some(line[..margin].trim().to_owned()), line.split_off(margin)),
            false => (None, line),
        });
    }
    // The margin is as wide as the longest line number that is left.
    let width = split.iter().flat_map(|(number, _)| number).map(String::len).max().unwrap_or_default().max(1);
    let line = |(number, text): &(Option<String>, String)| match number {
        Some(number) => format!("{number:>width$}{text}\n"),
        None => format!("{text}\n"),
    };
    split.iter().map(line).collect()
}

/// Whether the line begins with a line number, or with as many spaces.
fn has_margin(line: &str, margin: usize) -> bool {
    line.get(..margin).is_some_and(|start| start.chars().all(|sign| sign == ' ' || sign.is_ascii_digit()))
}

/// For a line that names a place in a file: the width of the margin, and that place.
fn place(line: &str) -> Option<(usize, &str)> {
    let text = line.trim_start();
    let place = text.strip_prefix("--> ").or_else(|| text.strip_prefix("::: "))?;
    Some((line.len() - text.len(), place))
}

/// The file of a place in a library, without its line, its version and the folders of this machine.
fn library_file(place: &str) -> String {
    let file = place.rsplitn(3, ':').last().unwrap();
    if let Some((_, below)) = file.split_once("/registry/src/") {
        let [_, package, path] = below.splitn(3, '/').collect::<Vec<_>>()[..] else { panic!("{file}") };
        let version =
            package.match_indices('-').find(|(at, _)| package[at + 1..].starts_with(char::is_numeric));
        return format!("$CARGO/{}-$VERSION/{path}", &package[..version.unwrap().0]);
    }
    format!("$WORKSPACE/{file}")
}

/// The number of types that implement a trait depends on features.
fn without_count(line: &str) -> String {
    match line.trim_start().strip_prefix("and ").and_then(|rest| rest.strip_suffix(" others")) {
        Some(count) => line.replace(count, "$N"),
        None => line.to_owned(),
    }
}
