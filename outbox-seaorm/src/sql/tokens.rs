//! Splits SQL into tokens, by the rules of each database with its default settings.
//!
//! It allocates nothing and reads only as far as its caller, because each statement of a transaction passes through it.

use sea_orm::{
    DatabaseBackend::{MySql, Postgres, Sqlite},
    DbBackend,
};
use std::iter::from_fn;

/// Splits SQL into words, quoted texts, comments and single other characters. A comment that MySQL runs, such as `/*! … */`,
/// is one token too.
pub(crate) fn tokens(backend: DbBackend, mut sql: &str) -> impl Iterator<Item = &str> {
    let mut token = "";
    from_fn(move || {
        let through =
            |start: usize, end: &str| sql[start..].find(end).map_or(sql.len(), |at| start + at + end.len());
        let length = match (sql.chars().next()?, backend) {
            ('\'', Postgres) => quoted_length(sql, token.eq_ignore_ascii_case("E")),
            (quote @ ('\'' | '"' | '`'), _) => quoted_length(sql, quote == '\'' && backend == MySql),
            ('$', Postgres) if let Some(tag) = dollar_tag(sql) => through(tag.len(), tag),
            ('[', Sqlite) => through(1, "]"),
            ('#', MySql) => through(1, "\n"),
            // On MySQL, `1--1` is a subtraction.
            ('-', _)
                if sql.starts_with("--")
                    && (backend != MySql || sql[2..].starts_with(char::is_whitespace)) =>
            {
                through(2, "\n")
            }
            ('/', _) if sql.starts_with("/*") => comment_length(sql, backend == Postgres),
            (first, _) if is_in_word(first) => {
                sql.find(|character| !is_in_word(character)).unwrap_or(sql.len())
            }
            (first, _) => first.len_utf8(),
        };
        (token, sql) = sql.split_at(length);
        Some(token)
    })
}

/// Returns a statement from its first keyword on, without the white space, parentheses and comments before that.
pub(crate) fn from_keyword(backend: DbBackend, sql: &str) -> &str {
    let before = tokens(backend, sql).take_while(|token| is_blank(token) || *token == "(");
    &sql[before.map(str::len).sum()..]
}

/// Whether a token is white space or a comment. A lone `#` is an operator of PostgreSQL.
pub(crate) fn is_blank(token: &str) -> bool {
    token.starts_with(char::is_whitespace) || (token.len() > 1 && token.starts_with(['-', '/', '#']))
}

pub(super) fn is_in_word(character: char) -> bool {
    character.is_alphanumeric() || matches!(character, '_' | '$')
}

/// Returns the name that a token spells. MySQL prints each column in quotes.
pub(super) fn name_of(backend: DbBackend, token: &str) -> Option<String> {
    match token.chars().next()? {
        '[' if backend == DbBackend::Sqlite => Some(token.trim_matches(['[', ']']).to_owned()),
        '"' | '`' => Some(token.get(1..token.len() - 1)?.replace(&token[..1].repeat(2), &token[..1])),
        first if backend != DbBackend::MySql && is_in_word(first) && !first.is_ascii_digit() => {
            Some(token.to_owned())
        }
        _ => None,
    }
}

/// Returns the length of the quoted text with which `sql` begins.
fn quoted_length(sql: &str, has_backslash_escapes: bool) -> usize {
    let bytes = sql.as_bytes();
    let mut index = 1;
    while let Some(&byte) = bytes.get(index) {
        let is_doubled = byte == bytes[0] && bytes.get(index + 1) == Some(&byte);
        if byte == bytes[0] && !is_doubled {
            return index + 1;
        }
        index += if is_doubled || (has_backslash_escapes && byte == b'\\') { 2 } else { 1 };
    }
    sql.len()
}

/// Returns the `$tag$` with which `sql` begins.
fn dollar_tag(sql: &str) -> Option<&str> {
    let end = 1 + sql[1..].find(|character: char| !character.is_alphanumeric() && character != '_')?;
    sql[end..].starts_with('$').then(|| &sql[..=end])
}

/// Returns the length of the `/* … */` with which `sql` begins.
fn comment_length(sql: &str, can_nest: bool) -> usize {
    let (mut index, mut depth) = (2, 1);
    while depth > 0 {
        (index, depth) = match sql.as_bytes().get(index..index + 2) {
            Some(b"*/") => (index + 2, depth - 1),
            Some(b"/*") if can_nest => (index + 2, depth + 1),
            Some(_) => (index + 1, depth),
            None => return sql.len(),
        };
    }
    index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_has_its_own_quotes_and_comments() {
        for (backend, sql, expected) in [
            (Postgres, r"'a\' E'b\'' 'c''d'", &[r"'a\'", "E", r"'b\''", "'c''d'"][..]),
            (Postgres, "$$it's$$ $a$ $$ -- $a$ $1,$2", &["$$it's$$", "$a$ $$ -- $a$", "$1", ",", "$2"]),
            (Postgres, "a /* b /* c */ d */ # e--f\ng", &["a", "#", "e", "g"]),
            (MySql, "a /* b /* c */ d # it's\n1--1 -- e", &["a", "d", "1", "-", "-", "1"]),
            (MySql, r"'a\'' `b\` /*! c */", &[r"'a\''", r"`b\`"]),
            (Sqlite, "[a'] /*/ b */ ü /* c", &["[a']", "ü"]),
        ] {
            let found: Vec<_> = tokens(backend, sql).filter(|token| !is_blank(token)).collect();
            assert_eq!(found, expected, "{sql}");
        }
    }
}
