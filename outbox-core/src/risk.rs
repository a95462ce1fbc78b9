//! Set-ups that can lose, repeat or reorder events, and how users accept them.

use crate::event::matches;
use std::{collections::BTreeSet, error::Error, fmt};

/// The environment variable that lists accepted risks. It isn't a key of the settings, because a build that doesn't know a key
/// rejects it, which would prevent a rollback.
const VARIABLE: &str = "OUTBOX_ACCEPT_RISKS";

/// What a [`SetupRisk`] does to a start. The worst severity sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RiskSeverity {
    /// The start fails. Accepting the risk wouldn't help, because nothing works with it.
    Fatal,
    /// The start fails, unless the risk is accepted.
    Error,
    /// The start logs the risk, unless it is accepted. It loses nothing, or it is only a guess.
    Warning,
}

/// A set-up that can lose, repeat, reorder or hold up events.
///
/// Its text begins with `code:subject`, which `accept_risk` and `OUTBOX_ACCEPT_RISKS` take, and ends with the fix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SetupRisk {
    code: &'static str,
    subject: String,
    severity: RiskSeverity,
    problem: String,
    fix: String,
}

impl SetupRisk {
    /// Creates a risk that fails a start unless it is accepted. The code consists of small letters and hyphens.
    pub fn new(
        code: &'static str,
        subject: &str,
        problem: impl Into<String>,
        fix: impl Into<String>,
    ) -> Self {
        // The subject has to survive a list and a shell.
        let subject = subject.replace(|c: char| !c.is_alphanumeric() && !"_-./".contains(c), "_");
        Self { code, subject, severity: RiskSeverity::Error, problem: problem.into(), fix: fix.into() }
    }

    /// Sets the severity to [`RiskSeverity::Fatal`].
    #[must_use]
    pub fn fatal(self) -> Self {
        Self { severity: RiskSeverity::Fatal, ..self }
    }

    /// Sets the severity to [`RiskSeverity::Warning`].
    #[must_use]
    pub fn warning(self) -> Self {
        Self { severity: RiskSeverity::Warning, ..self }
    }

    /// What the risk does to a start.
    pub fn severity(&self) -> RiskSeverity {
        self.severity
    }

    /// What was found, and its consequence.
    pub fn problem(&self) -> &str {
        &self.problem
    }

    /// How to remove the risk.
    pub fn fix(&self) -> &str {
        &self.fix
    }

    /// The stable name of this kind of risk, as listed in `docs/production.md`.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// What has the risk, such as a table. Characters other than letters, digits and `_-./` are replaced by `_`.
    pub fn subject(&self) -> &str {
        &self.subject
    }

    pub(crate) fn id(&self) -> String {
        format!("{}:{}", self.code, self.subject)
    }
}

impl fmt::Display for SetupRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let note = if self.severity == RiskSeverity::Fatal { " (can't be accepted)" } else { "" };
        write!(f, "{}{note}: {}; {}", self.id(), self.problem, self.fix)
    }
}

/// What a store checks for risks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RiskScope {
    /// Its own tables, and their server.
    Tables {
        /// Whether the check may repair what it finds.
        repairs: bool,
        /// Whether this process delivers from the tables. Otherwise only the risks that concern saves count.
        delivers: bool,
    },
    /// The application's entities that are saved with events.
    Entities,
}

/// All risks of a set-up that weren't accepted. Its text ends with the line that accepts them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetupRisks {
    risks: Vec<SetupRisk>,
    /// The present entries of the environment variable, which its new value has to keep.
    in_environment: Vec<String>,
}

impl SetupRisks {
    /// The risks, sorted by code and subject.
    pub fn risks(&self) -> &[SetupRisk] {
        &self.risks
    }
}

impl fmt::Display for SetupRisks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the set-up can lose, repeat or reorder events:")?;
        self.risks.iter().try_for_each(|risk| write!(f, "\n  - {risk}"))?;
        let mut ids: Vec<_> = self
            .risks
            .iter()
            .filter(|risk| risk.severity != RiskSeverity::Fatal)
            .map(SetupRisk::id)
            .collect();
        ids.dedup();
        let Some(first) = ids.first() else { return Ok(()) };
        write!(
            f,
            "\nFix each risk, or accept it: in your `StartOptions` or your router, as with `.accept_risk({first:?})`, or with this \
             environment variable:\n{VARIABLE}={}",
            [&self.in_environment[..], &ids].concat().join(",")
        )
    }
}

impl Error for SetupRisks {}

/// The risks that the code and the environment accept, as `code:subject`.
///
/// An entry that matches no risk is no error: processes share their environment, and an older build lacks newer codes.
#[derive(Clone, Debug, Default)]
pub struct AcceptedRisks {
    in_code: Vec<String>,
    in_environment: Vec<String>,
}

impl AcceptedRisks {
    /// Adds the entries of the environment variable to those of the code.
    pub(crate) fn with_environment(in_code: &[String]) -> Self {
        Self::new(in_code, &std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
    }

    fn new(in_code: &[String], variable: &str) -> Self {
        Self { in_code: entries(&in_code.join(",")), in_environment: entries(variable) }
    }

    /// Describes the first entry that isn't a code with a subject.
    pub(crate) fn mistake(&self) -> Option<String> {
        let is_code =
            |code: &str| !code.is_empty() && code.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        let is_valid = |entry: &str| {
            entry.split_once(':').is_some_and(|(code, subject)| is_code(code) && !subject.is_empty())
        };
        [("`accept_risk`", &self.in_code), (VARIABLE, &self.in_environment)].into_iter().find_map(|(place, entries)| {
            let entry = entries.iter().find(|entry| !is_valid(entry))?;
            Some(format!("{place} has {entry:?}, but needs the code and the subject of a risk, such as \"cascades:books\""))
        })
    }

    /// Whether the risk is accepted.
    pub fn contains(&self, risk: &SetupRisk) -> bool {
        let id = risk.id();
        // An entry for a table accepts each of its cascades, whose subjects end in their columns.
        let of_table =
            id.rsplit_once('/').filter(|_| risk.code == "cascades").map_or(&*id, |(table, _)| table);
        let accepts = |entry: &String| matches(entry, &id) || matches(entry, of_table);
        risk.severity != RiskSeverity::Fatal && self.in_code.iter().chain(&self.in_environment).any(accepts)
    }

    /// Fails if any of the risks is neither accepted nor a warning.
    ///
    /// # Errors
    ///
    /// Those risks, with the line that accepts them.
    pub fn judge<'a>(&self, risks: impl Iterator<Item = &'a SetupRisk>) -> Result<(), SetupRisks> {
        let risks: BTreeSet<_> = risks
            .filter(|risk| risk.severity != RiskSeverity::Warning && !self.contains(risk))
            .cloned()
            .collect();
        if risks.is_empty() {
            return Ok(());
        }
        Err(SetupRisks { risks: Vec::from_iter(risks), in_environment: self.in_environment.clone() })
    }
}

/// Splits a list at commas and white space. Quotes are ignored, because some readers of `.env` files keep them.
fn entries(list: &str) -> Vec<String> {
    let entries = list.split(|c: char| c.is_whitespace() || matches!(c, ',' | '"' | '\''));
    entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn risk(code: &'static str, subject: &str) -> SetupRisk {
        SetupRisk::new(code, subject, "problem", "fix")
    }

    #[test]
    fn a_list_is_read_as_people_write_it() {
        for list in ["a:b,c:d", " a:b , c:d,\r\n", "\"a:b,c:d\"", "'a:b c:d'", "a:*\nc:d,unknown:e"] {
            let accepted = AcceptedRisks::new(&[], list);
            assert_eq!(accepted.mistake(), None);
            assert_eq!(accepted.judge([risk("a", "b"), risk("c", "d")].iter()), Ok(()), "{list}");
            assert!(!accepted.contains(&risk("c", "dd")) && !accepted.contains(&risk("a", "b").fatal()));
        }
        for list in ["cascades", "cascades:", ":books", "*", "*:*", "true", "a:b,c"] {
            assert!(AcceptedRisks::new(&[], list).mistake().unwrap().starts_with(VARIABLE), "{list}");
        }
    }

    #[test]
    fn the_printed_line_accepts_all_risks_and_keeps_earlier_entries() {
        let risks = [risk("c", "My \"odd\", table*"), risk("a", "b"), risk("a", "code"), risk("a", "old")];
        let in_code = ["a:code".to_owned()];
        let text = AcceptedRisks::new(&in_code, "a:old").judge(risks.iter()).unwrap_err().to_string();
        let value = text.lines().last().unwrap().strip_prefix("OUTBOX_ACCEPT_RISKS=").unwrap();
        assert_eq!(value, "a:old,a:b,c:My__odd___table_");
        assert_eq!(AcceptedRisks::new(&in_code, value).judge(risks.iter()), Ok(()));
    }
}
