//! The expressions of index definitions, which the catalogues return as text.

use super::tokens::{is_blank, is_in_word, name_of, tokens};
use sea_orm::{DbBackend, sea_query::Expr};

/// An SQL expression over the columns of one table.
#[derive(Clone, Debug)]
pub(crate) struct Formula {
    backend: DbBackend,
    /// The text, split so that each possible reference to a column is a piece with that column's name.
    pieces: Vec<(String, Option<String>)>,
}

impl Formula {
    pub(super) fn parse(backend: DbBackend, sql: &str) -> Self {
        let mut tokens: Vec<_> = tokens(backend, sql).collect();
        // SQLite keeps the table's name in front of a column, where a value can't replace the column.
        while backend == DbBackend::Sqlite
            && let Some(table) =
                tokens.windows(2).position(|pair| pair[1] == "." && name_of(backend, pair[0]).is_some())
        {
            tokens.drain(table..table + 2);
        }
        tokens.iter_mut().filter(|token| is_blank(token)).for_each(|token| *token = " ");
        let mut pieces: Vec<(String, Option<String>)> = Vec::new();
        let mut previous = "";
        let mut is_type = false;
        for (index, &token) in tokens.iter().enumerate() {
            let rest = &tokens[index + 1..];
            let is_prefix =
                token.starts_with(is_in_word) && rest.first().is_some_and(|next| next.starts_with('\''));
            // With its character set, a literal has another collation than a parameter, and MySQL can't compare the two.
            if is_prefix && backend == DbBackend::MySql && token.starts_with('_') {
                continue;
            }
            let mut name = None;
            if token != " " {
                // PostgreSQL prints the words of a type in lower case, and keywords in upper case.
                is_type = previous == ":" || (is_type && token.starts_with(char::is_lowercase));
                let follows_keyword =
                    [".", "AS", "COLLATE"].iter().any(|word| previous.eq_ignore_ascii_case(word));
                let is_function =
                    rest.iter().find(|next| **next != " ").is_some_and(|next| ["(", "."].contains(next));
                name = name_of(backend, token)
                    .filter(|_| !(is_prefix || is_type || follows_keyword || is_function));
                previous = token;
            }
            match pieces.last_mut() {
                Some((last, None)) if name.is_none() => last.push_str(token),
                _ => pieces.push((token.to_owned(), name)),
            }
        }
        Self { backend, pieces }
    }

    pub(super) fn is_for(&self, backend: DbBackend) -> bool {
        self.backend == backend
    }

    /// The names that can be columns. Except on MySQL, keywords are among them.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.pieces.iter().filter_map(|(_, name)| name.as_deref())
    }

    /// Returns the column's name if the expression is only a column.
    pub(crate) fn column(&self) -> Option<&str> {
        match &self.pieces[..] {
            [(_, name)] => name.as_deref(),
            _ => None,
        }
    }

    /// The expression as it applies to a stored row.
    pub(crate) fn of_row(&self) -> Expr {
        Expr::cust(format!("({})", self.pieces.iter().map(|(text, _)| &**text).collect::<String>()))
    }

    /// The expression with values in place of its columns. A column without a value still refers to the stored row.
    pub(crate) fn with_values(&self, value: impl Fn(&str) -> Option<Expr>) -> Expr {
        let placeholder = |number| match self.backend {
            DbBackend::Postgres => format!("${number}"),
            _ => "?".to_owned(),
        };
        let placeholders: Vec<_> = (1..=self.pieces.len()).map(placeholder).collect();
        let pieces = self
            .pieces
            .iter()
            .map(|(text, name)| name.as_deref().and_then(&value).unwrap_or_else(|| Expr::cust(text.clone())));
        Expr::cust_with_exprs(format!("({})", placeholders.join(" ")), pieces)
    }
}

/// Splits the first list in parentheses at its commas. Returns its items, and the tokens that follow it.
pub(super) fn split_list<'a>(tokens: &'a [&'a str]) -> (Vec<&'a [&'a str]>, &'a [&'a str]) {
    let mut items = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    for (index, &token) in tokens.iter().enumerate() {
        depth += i32::from(token == "(") - i32::from(token == ")");
        match (token, depth) {
            ("(", 1) => start = index + 1,
            (",", 1) | (")", 0) => {
                items.push(&tokens[start..index]);
                start = index + 1;
            }
            _ => {}
        }
        if (token, depth) == (")", 0) {
            return (items, &tokens[start..]);
        }
    }
    (Vec::new(), &[])
}

/// Returns an item of an index definition without its sort order.
pub(super) fn without_order(item: &[&str]) -> String {
    let is_order = |token: &str| ["ASC", "DESC"].iter().any(|order| token.eq_ignore_ascii_case(order));
    let end = item.iter().rposition(|token| !is_blank(token) && !is_order(token));
    item[..end.map_or(0, |end| end + 1)].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_types_and_literals_are_not_taken_for_columns() {
        for (backend, sql, expected) in [
            (
                DbBackend::Postgres,
                r#"date((text)::text) || 'it''s mail\' || "a ""b""""#,
                &["text", "a \"b\""][..],
            ),
            (DbBackend::Postgres, "zone::timestamp without time zone IS NULL", &["zone", "IS", "NULL"]),
            (
                DbBackend::Sqlite,
                "lower([e mail]) COLLATE nocase -- name\n || _id /* a */ || x'00'",
                &["e mail", "COLLATE", "_id"],
            ),
            (DbBackend::MySql, r"if(`state` = _utf8mb4'a\'`b`',NULL,lower(`mail`))", &["state", "mail"]),
        ] {
            assert_eq!(Formula::parse(backend, sql).names().collect::<Vec<_>>(), expected, "{sql}");
        }
    }

    #[test]
    fn a_list_is_split_only_at_its_own_commas() {
        let tokens: Vec<_> =
            tokens(DbBackend::Sqlite, r#"CREATE INDEX "a(" ON t (substr(a, 1, 2) DESC,')')where(b)"#)
                .collect();
        let (items, rest) = split_list(&tokens);
        assert_eq!(items.into_iter().map(without_order).collect::<Vec<_>>(), ["substr(a, 1, 2)", "')'"]);
        assert_eq!(rest.concat(), "where(b)");
    }
}
