//! Makes stored texts safe to print. Names, keys and errors can contain anything.

use std::{borrow::Cow, fmt::Write};

/// Whether a character controls a terminal, changes the direction of the text, or can't be seen.
fn is_hidden(c: char) -> bool {
    let is_format = matches!(
        c,
        '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}'
    );
    is_format || (c.is_control() && !matches!(c, '\n' | '\t'))
}

/// Escapes control characters, including bidirectional ones, in the form `\u202e`. Line feeds and tabs are kept, and
/// JSON keeps its meaning.
pub fn visible(text: &str) -> Cow<'_, str> {
    if !text.contains(is_hidden) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        if is_hidden(c) {
            _ = write!(shown, "\\u{:04x}", u32::from(c));
        } else {
            shown.push(c);
        }
    }
    Cow::Owned(shown)
}

/// Formats a text for one line of a terminal: control characters become spaces, and other hidden ones are [escaped](visible).
pub fn one_line(text: &str) -> String {
    visible(&text.replace(char::is_control, " ")).into_owned()
}

/// Lists the first twenty ordering keys in one line.
pub fn key_list(keys: &[String]) -> String {
    let named: Vec<_> = keys.iter().take(20).map(|key| one_line(key)).collect();
    named.join(", ") + if keys.len() > named.len() { " and more" } else { "" }
}

/// Quotes an argument for the shell if necessary. The result has only visible characters, and no backtick.
pub fn shell(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:@%+=,".contains(c);
    // zsh expands a word that begins with `=`.
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain) {
        return text.to_owned();
    }
    let needs_escape = |c: char| c == '`' || c.is_control() || is_hidden(c);
    if !text.contains(needs_escape) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut quoted = "$'".to_owned();
    for c in text.chars() {
        if needs_escape(c) || matches!(c, '\'' | '\\' | '!') {
            // Octal, because some shells read more than two digits after `\x`.
            c.encode_utf8(&mut [0; 4]).bytes().for_each(|byte| _ = write!(quoted, "\\{byte:03o}"));
        } else {
            quoted.push(c);
        }
    }
    quoted + "'"
}

/// Formats a command as a Markdown code span, delimited by more backticks than any run of backticks in the command.
pub fn code(command: &str) -> String {
    let longest = command.split(|c| c != '`').map(str::len).max().unwrap_or(0);
    let fence = "`".repeat(longest + 1);
    let space = if longest > 0 { " " } else { "" };
    format!("{fence}{space}{command}{space}{fence}")
}

/// Escapes the backticks in a name, so that they don't start a [`code`] span in the surrounding sentence.
pub fn prose(name: impl std::fmt::Display) -> String {
    name.to_string().replace('`', r"\u0060")
}

/// Splits a sentence into plain text and [`code`] spans. The flag is true for code.
pub fn code_parts(mut text: &str) -> Vec<(&str, bool)> {
    let mut parts = Vec::new();
    while let Some(start) = text.find('`') {
        let inside = text[start..].trim_start_matches('`');
        let fence = &text[start..text.len() - inside.len()];
        let Some((command, rest)) = inside.split_once(fence) else { break };
        parts.extend([(&text[..start], false), (command.trim_matches(' '), true)]);
        text = rest;
    }
    parts.push((text, false));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_characters_are_shown_and_json_keeps_its_meaning() {
        let text = "a\\\u{202e}b\u{9b}2J\u{7f}\r\u{2066}\nü";
        assert_eq!(visible(text), "a\\\\u202eb\\u009b2J\\u007f\\u000d\\u2066\nü");
        let json = serde_json::to_string(text).unwrap();
        assert_eq!(serde_json::from_str::<String>(&visible(&json)).unwrap(), text);
    }

    #[test]
    fn a_command_with_backticks_stays_in_one_piece() {
        let sql = "ALTER TABLE `a``b` ENGINE = InnoDB; DROP TABLE `c`";
        let text = format!("for {}, run {} or {}", prose("x`y"), code(sql), code("outbox status"));
        let commands: Vec<_> = code_parts(&text).into_iter().filter(|(_, is_code)| *is_code).collect();
        assert_eq!(commands, [(sql, true), ("outbox status", true)]);
        assert_eq!(code_parts("a ` b"), [("a ` b", false)]);
    }
}
