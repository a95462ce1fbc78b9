use outbox_tests::database::{Backend, TestDatabase};
use sea_orm::{ConnectionTrait, DbBackend, Statement};
use std::fmt::Display;

/// One table of `docs/costs.md`, with the measurements on one database.
pub(super) struct Table {
    header: Vec<String>,
    rows: Vec<Vec<String>>,
    database: &'static str,
    /// The label, the column and the value of each measurement.
    measured: Vec<(String, &'static str, String)>,
}

impl Table {
    pub(super) async fn under(heading: &str, database: &TestDatabase) -> Self {
        // The page is read when the test runs, so editing a figure needs no build.
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/costs.md")).unwrap();
        let (_, section) = page.split_once(&format!("\n## {heading}\n")).unwrap();
        let lines = section
            .lines()
            .skip_while(|line| !line.starts_with('|'))
            .take_while(|line| line.starts_with('|'));
        let cells =
            |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
        let mut rows: Vec<Vec<String>> = lines.map(cells).collect();
        let header = rows.drain(..2).next().unwrap();
        Self { header, rows, database: name_of(database).await, measured: Vec::new() }
    }

    fn cell(&self, label: &str, column: &str) -> &str {
        let row = self.rows.iter().find(|row| row[0] == label);
        let row = row.unwrap_or_else(|| panic!("docs/costs.md has no row {label:?}"));
        &row[self.header.iter().position(|title| title == column).unwrap()]
    }

    /// Whether a figure agrees with the manual.
    pub(super) fn accepts(&self, label: &str, figure: usize) -> bool {
        agrees(self.cell(label, self.database), &figure.to_string())
    }

    /// Records a figure for the column of the database.
    pub(super) fn record(&mut self, label: &str, figure: usize) {
        self.record_in(label, self.database, figure);
    }

    pub(super) fn record_in(&mut self, label: &str, column: &'static str, value: impl Display) {
        self.measured.push((label.to_owned(), column, value.to_string()));
    }

    /// Compares all measurements with the manual, and checks that each figure of the manual was measured.
    pub(super) fn assert_matches(&self) {
        let mut differences = Vec::new();
        for (label, column, value) in &self.measured {
            let documented = self.cell(label, column);
            if !agrees(documented, value) {
                differences.push(format!("{label} | {column} | {value}, but the manual has {documented}"));
            }
        }
        for label in
            self.rows.iter().map(|row| &row[0]).filter(|label| self.cell(label, self.database) != "–")
        {
            if !self
                .measured
                .iter()
                .any(|(measured, column, _)| measured == label && *column == self.database)
            {
                differences.push(format!("{label} | {} | not measured", self.database));
            }
        }
        assert!(differences.is_empty(), "fix the code, or edit docs/costs.md:\n{}", differences.join("\n"));
    }
}

/// Compares a value with a cell, which is that value or has the form `≤ 1,000 steps`.
fn agrees(cell: &str, value: &str) -> bool {
    let cell = cell.replace(',', "");
    match cell.strip_prefix("≤ ") {
        Some(limit) => value.parse::<usize>().unwrap() <= limit.split(' ').next().unwrap().parse().unwrap(),
        None => cell == value,
    }
}

async fn name_of(database: &TestDatabase) -> &'static str {
    match database.backend {
        Backend::Sqlite => "SQLite",
        Backend::Postgres => "PostgreSQL",
        Backend::MySql => {
            let row =
                database.db.query_one_raw(Statement::from_string(DbBackend::MySql, "SELECT VERSION()")).await;
            let version: String = row.unwrap().unwrap().try_get_by_index(0).unwrap();
            if version.contains("MariaDB") { "MariaDB" } else { "MySQL" }
        }
    }
}
