//! Which rows the expressions of a bulk write can read. They are parsed as text, because they can contain custom SQL.

use super::formula::{is_blank, name_of, tokens};
use sea_orm::Statement;

/// What an UPDATE or DELETE reads in order to write a row.
#[derive(Debug, PartialEq)]
pub(crate) enum Reach {
    /// Only that row.
    Row,
    /// Possibly other rows of its table, through a function or a view.
    Unknown,
    /// Its table, in a subquery.
    Table,
}

/// The words before a parenthesis that call no function.
const KEYWORDS: [&str; 10] = ["AND", "CASE", "CAST", "ELSE", "IN", "NOT", "OR", "THEN", "WHEN", "WHERE"];

/// Built-in functions whose result depends only on their arguments. Those of the clock are missing, because they give each
/// statement another result.
const PURE_FUNCTIONS: [&str; 15] = [
    "ABS",
    "COALESCE",
    "CONCAT",
    "GREATEST",
    "IF",
    "IFNULL",
    "LEAST",
    "LENGTH",
    "LOWER",
    "NULLIF",
    "REPLACE",
    "ROUND",
    "SUBSTRING",
    "TRIM",
    "UPPER",
];

impl Reach {
    pub(crate) fn of(write: &Statement, table: &str) -> Self {
        let mut tokens = tokens(write.db_backend, &write.sql);
        tokens.retain(|token| !is_blank(token));
        tokens.push(";");
        // SQLite's rules accept the most forms of a name.
        let name = |token| name_of(sea_orm::DbBackend::Sqlite, token);
        let is_one_of =
            |token: &str, words: &[&str]| words.iter().any(|word| token.eq_ignore_ascii_case(word));
        if let Some(subquery) = tokens.iter().position(|token| is_one_of(token, &["SELECT", "TABLE"])) {
            let mut names =
                tokens[subquery..].windows(2).filter(|pair| pair[1] != ".").filter_map(|pair| name(pair[0]));
            return if names.any(|name| name.eq_ignore_ascii_case(table)) {
                Self::Table
            } else {
                Self::Unknown
            };
        }
        let is_harmless = |word| is_one_of(word, &KEYWORDS) || is_one_of(word, &PURE_FUNCTIONS);
        let has_call =
            tokens.windows(2).any(|pair| pair[1] == "(" && name(pair[0]).is_some() && !is_harmless(pair[0]));
        if has_call { Self::Unknown } else { Self::Row }
    }
}

#[cfg(test)]
mod tests {
    use super::Reach;
    use sea_orm::{DbBackend, Statement};

    #[test]
    fn only_a_function_that_can_read_more_than_its_arguments_reaches_beyond_the_row() {
        for (value, reach) in [
            ("lower(COALESCE(v, ''))", Reach::Row),
            ("LOWER(lowest())", Reach::Unknown),
            ("NOW()", Reach::Unknown),
        ] {
            let write = Statement::from_string(DbBackend::MySql, format!("UPDATE t SET v = {value}"));
            assert_eq!(Reach::of(&write, "t"), reach, "{value}");
        }
    }
}
