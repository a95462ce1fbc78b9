//! Plain-text output: tables, times and counts.

use chrono::{DateTime, Utc};
pub(crate) use outbox_core::spi::{one_line as cell, span};

/// A text table with aligned columns.
#[derive(Debug)]
pub(crate) struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(crate) fn new(header: &[&str]) -> Self {
        Self { rows: vec![header.iter().map(|cell| (*cell).to_owned()).collect()] }
    }

    pub(crate) fn add(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.len() < 2
    }

    /// Removes the column `title` if all its cells are `-`, the placeholder for no value.
    pub(crate) fn without_empty(mut self, title: &str) -> Self {
        let column = self.rows[0].iter().position(|own| own == title);
        if let Some(column) = column.filter(|column| self.rows[1..].iter().all(|row| row[*column] == "-")) {
            self.rows.iter_mut().for_each(|row| drop(row.remove(column)));
        }
        self
    }

    /// Renders the table, without a final newline.
    pub(crate) fn text(&self) -> String {
        let width = |column: usize| {
            let cells = self.rows.iter().filter_map(|row| row.get(column));
            cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<_> = (0..self.rows[0].len()).map(width).collect();
        let line = |cells: &Vec<String>| {
            let padded = cells.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        };
        self.rows.iter().map(line).collect::<Vec<_>>().join("\n")
    }
}

/// Sanitizes text with [`cell`], and truncates it to `max` characters.
pub(crate) fn short(text: &str, max: usize) -> String {
    let text = cell(text);
    if text.chars().count() <= max {
        return text;
    }
    text.chars().take(max - 1).chain(['…']).collect()
}

/// Sanitizes text with [`cell`], or returns a dash for `None`.
pub(crate) fn optional(text: Option<&str>) -> String {
    text.map_or_else(|| "-".to_owned(), cell)
}

pub(crate) fn time(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S").to_string()
}

pub(crate) fn optional_time(at: Option<DateTime<Utc>>) -> String {
    at.map_or_else(|| "-".to_owned(), time)
}

/// Formats a count with a singular or plural noun: `1 row`, `2 rows`.
pub(crate) fn count(n: u64, one: &str) -> String {
    if n == 1 { format!("1 {one}") } else { format!("{n} {one}s") }
}

/// Formats a count, with a plus sign if counting stopped at a limit.
pub(crate) fn at_least(n: u64, is_complete: bool) -> String {
    format!("{n}{}", if is_complete { "" } else { "+" })
}

/// Formats a timestamp with a `UTC` suffix, to show an operator how an argument was parsed.
pub(crate) fn instant(at: DateTime<Utc>) -> String {
    at.format("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Formats an `--event` filter as " of NAME in all versions", or returns an empty string for `None`.
pub(crate) fn event_suffix(event: Option<&str>) -> String {
    event.map_or_default(|name| format!(" of {} in all versions", cell(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_control_characters_replaced() {
        let mut table = Table::new(&["ID", "NAME"]);
        table.add(vec!["1000".into(), cell("a\u{1b}[2Jb")]);
        assert_eq!(table.text(), "ID    NAME\n1000  a [2Jb");
        assert_eq!((short("abcdef", 4), short("abcd", 4)), ("abc…".to_owned(), "abcd".to_owned()));
    }
}
