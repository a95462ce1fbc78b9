//! The result of an examination, and its options.

use super::{CheckFailed, CheckResult};
use crate::{ErrorClass, EventName, RowId, operate::ListFilter, store::Pause};
use chrono::{DateTime, Utc};
use std::{cmp::Reverse, fmt, time::Duration};

/// Severity of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// Some events aren't delivered, or won't be.
    Error,
    /// The problem costs time or space, or may become an error.
    Warning,
}

impl Severity {
    /// Returns `error` or `warning`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// One problem, with its fix.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// Severity of the problem.
    pub severity: Severity,
    /// Stable name of the problem, as listed in `docs/cli.md`.
    pub code: &'static str,
    /// What was found, and where.
    pub what: String,
    /// The consequence or likely cause of the problem.
    pub why: String,
    /// The event, rows or pause that the problem concerns, for building a link or a button.
    pub subject: Subject,
    /// How to fix the problem: a single command, or a text with commands in backticks. Commands start with `outbox` or
    /// are SQL.
    pub fix: String,
}

/// What a [`Finding`] is about.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Subject {
    /// The affected event.
    pub event: Option<EventName>,
    /// The error class of the affected dead letters, if the problem is about dead letters.
    pub class: Option<ErrorClass>,
    /// The first rows to inspect, such as rows that block a key or whose lease has expired.
    pub rows: Vec<RowId>,
    /// The pause that the finding reports.
    pub pause: Option<Pause>,
    /// The number of rows that the problem holds up; 0 if it isn't about rows.
    pub count: u64,
    /// Whether there may be more than [`count`](Self::count), because counting has stopped early.
    pub has_more: bool,
    /// The filter that lists the rows that the problem affects.
    pub filter: Option<ListFilter>,
}

impl From<Vec<RowId>> for Subject {
    fn from(rows: Vec<RowId>) -> Self {
        Self { rows, ..Self::default() }
    }
}

impl From<EventName> for Subject {
    fn from(event: EventName) -> Self {
        Self { event: Some(event), ..Self::default() }
    }
}

impl Finding {
    /// Creates a finding of severity error. For stores.
    pub fn error(code: &'static str, what: String, why: &str, fix: String) -> Self {
        Self { severity: Severity::Error, code, what, why: why.to_owned(), subject: Subject::default(), fix }
    }

    /// Creates a finding of severity warning. For stores.
    pub fn warning(code: &'static str, what: String, why: &str, fix: String) -> Self {
        Self { severity: Severity::Warning, ..Self::error(code, what, why, fix) }
    }

    /// Sets the finding's subject. For stores.
    #[must_use]
    pub fn about(self, subject: impl Into<Subject>) -> Self {
        Self { subject: subject.into(), ..self }
    }

    /// Sets the number of affected rows and the filter that lists them. Call it after [`about`](Self::about), which
    /// overwrites both.
    pub(super) fn with_count(self, count: u64, is_complete: bool, filter: Option<ListFilter>) -> Self {
        Self { subject: Subject { count, has_more: !is_complete, filter, ..self.subject }, ..self }
    }

    /// Returns a sort key that puts the worst finding first. Within a severity, setup errors and pauses come first
    /// because they cause other findings. A failing handler wins ties for the same reason.
    fn rank(&self) -> impl Ord + use<> {
        let is_cause = self.subject.count == 0 && (self.severity == Severity::Error || self.code == "paused");
        (self.severity, !is_cause, Reverse(self.subject.count), self.code != "handler-failing")
    }
}

/// A check that didn't run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SkippedCheck {
    /// Name of the check.
    pub what: &'static str,
    /// The reason, usually the database's error.
    pub why: String,
}

/// The result of [`examine`](crate::OutboxTools::examine).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    /// Time of the examination (database clock).
    pub at: DateTime<Utc>,
    /// Problems: errors first, and then those that hold up the most rows.
    pub findings: Vec<Finding>,
    /// Optional improvements, which aren't problems.
    pub suggestions: Vec<Finding>,
    /// Names of the checks that ran.
    pub checked: Vec<&'static str>,
    /// Checks that didn't run, for example because this login lacks privileges.
    pub skipped: Vec<SkippedCheck>,
}

impl Diagnosis {
    /// Creates an empty diagnosis. For stores.
    pub fn new(at: DateTime<Utc>) -> Self {
        Self { at, findings: Vec::new(), suggestions: Vec::new(), checked: Vec::new(), skipped: Vec::new() }
    }

    /// Records the findings of a check, or the reason why it didn't run. For stores.
    pub fn add(&mut self, what: &'static str, result: CheckResult) {
        match result {
            Ok(findings) => {
                self.checked.push(what);
                self.findings.extend(findings);
            }
            Err(CheckFailed(why)) => self.skipped.push(SkippedCheck { what, why }),
        }
    }

    /// Records the results of a check for optional improvements, or the reason why it didn't run. For stores.
    pub fn suggest(&mut self, what: &'static str, result: CheckResult) {
        match result {
            Ok(suggestions) => self.suggestions.extend(suggestions),
            Err(CheckFailed(why)) => self.skipped.push(SkippedCheck { what, why }),
        }
    }

    /// Sorts the findings, worst first. Stores call it after the last check.
    pub fn sort(&mut self) {
        self.findings.sort_by_key(Finding::rank);
    }

    /// Groups the findings by severity and code, the worst group first.
    pub fn groups(&self) -> Vec<Vec<&Finding>> {
        let mut groups: Vec<Vec<&Finding>> = Vec::new();
        for finding in &self.findings {
            let kind = |finding: &Finding| (finding.severity, finding.code);
            match groups.iter_mut().find(|group| kind(group[0]) == kind(finding)) {
                Some(group) => group.push(finding),
                None => groups.push(vec![finding]),
            }
        }
        groups
    }
}

/// Limits above which the doctor reports a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DoctorOptions {
    /// The expected retention of dispatched rows. Rows that exceed it by a day are reported. Default 7 days, like a
    /// relay's.
    pub retention: Duration,
    /// How long a row may be due while relays are running. Default 5 minutes.
    pub late: Duration,
    /// How long a row with an expired lease may wait for its recovery. Default 1 minute.
    pub orphaned: Duration,
    /// How long a transaction may stay open. Default 5 minutes.
    pub long_transaction: Duration,
    /// How much the clocks of database and application may differ. Default 5 seconds.
    pub clock_skew: Duration,
    /// How many dead row versions a table may have (PostgreSQL). Default 200,000.
    pub dead_versions: u64,
    /// Size in bytes below which the doctor ignores the index of live rows, free space in tables, SQLite's log, and the
    /// backlog of replication slots (PostgreSQL). Default 256 MiB.
    pub bytes: u64,
    /// The number of rows from which the doctor offers an index of aggregates. Default 1,000,000.
    pub large_table: u64,
}

impl Default for DoctorOptions {
    fn default() -> Self {
        Self {
            retention: Duration::from_hours(7 * 24),
            late: Duration::from_mins(5),
            orphaned: Duration::from_mins(1),
            long_transaction: Duration::from_mins(5),
            clock_skew: Duration::from_secs(5),
            dead_versions: 200_000,
            bytes: 256 * 1024 * 1024,
            large_table: 1_000_000,
        }
    }
}
