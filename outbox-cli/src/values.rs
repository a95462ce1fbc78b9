//! Parses the values of arguments.

use chrono::{DateTime, Utc};
use clap::{
    Arg, Command,
    builder::{PossibleValue, PossibleValuesParser, StringValueParser, TypedValueParser},
};
use outbox_core::{
    ErrorClass, Status,
    spi::{SPAN_HINT, TIME_HINT, parse_event, parse_span, parse_time, parse_until, stored_word},
};
use sea_orm::DbBackend;
use std::{ffi::OsStr, str::FromStr, time::Duration};

/// A clap value parser that accepts one of a fixed set of keywords, ignoring case.
#[derive(Clone, Debug)]
pub(crate) struct KeywordParser(PossibleValuesParser);

impl TypedValueParser for KeywordParser {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        argument: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let stored = stored_word(&value.to_string_lossy());
        // The error quotes what was typed.
        self.0
            .parse_ref(command, argument, stored.as_ref())
            .or_else(|_| self.0.parse_ref(command, argument, value))
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

pub(crate) fn backend() -> impl TypedValueParser<Value = DbBackend> {
    let names = [
        PossibleValue::new("postgres").aliases(["postgresql", "pg"]),
        PossibleValue::new("mysql").alias("mariadb"),
        PossibleValue::new("sqlite").alias("sqlite3"),
    ];
    KeywordParser(PossibleValuesParser::new(names)).map(|name| match name.as_str() {
        "mysql" | "mariadb" => DbBackend::MySql,
        "sqlite" | "sqlite3" => DbBackend::Sqlite,
        _ => DbBackend::Postgres,
    })
}

pub(crate) fn status() -> impl TypedValueParser<Value = Status> {
    KeywordParser(PossibleValuesParser::new(Status::ALL.iter().map(|status| status.as_str())))
        .try_map(|text| text.parse())
}

pub(crate) fn error_class() -> KeywordParser {
    KeywordParser(PossibleValuesParser::new(ErrorClass::ALL.iter().map(|class| class.as_str())))
}

/// Returns a parser for event names that drops the version suffix. Names copied from the output have such a suffix.
pub(crate) fn all_versions() -> impl TypedValueParser<Value = String> {
    StringValueParser::new().map(|text| parse_event(&text).0)
}

/// A duration argument, such as `90s` or `7d`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeSpan(pub(crate) Duration);

impl FromStr for TimeSpan {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_span(text).map(Self).ok_or_else(|| format!("it {SPAN_HINT}"))
    }
}

/// A timestamp argument: a time with an offset, a time in UTC, or a duration before the current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment(pub(crate) DateTime<Utc>);

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_time(text, now()).map(Self).ok_or_else(|| format!("it {TIME_HINT}"))
    }
}

/// Returns the time of this machine.
pub(crate) fn now() -> DateTime<Utc> {
    Utc::now()
}

/// Parses an inclusive upper bound.
pub(crate) fn until(text: &str) -> Result<Moment, String> {
    parse_until(text, now()).map(Moment).ok_or_else(|| format!("it {TIME_HINT}"))
}
