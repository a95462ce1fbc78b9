//! Parses the values of arguments.

use chrono::{DateTime, Utc};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use outbox_core::{
    ErrorClass, Status,
    operate::{parse_span, parse_time},
};
use sea_orm::DbBackend;
use std::{str::FromStr, time::Duration};

pub(crate) fn backend() -> impl TypedValueParser<Value = DbBackend> {
    PossibleValuesParser::new(["postgres", "mysql", "sqlite"]).map(|name| match name.as_str() {
        "postgres" => DbBackend::Postgres,
        "mysql" => DbBackend::MySql,
        _ => DbBackend::Sqlite,
    })
}

pub(crate) fn status() -> impl TypedValueParser<Value = Status> {
    PossibleValuesParser::new(Status::ALL.iter().map(|status| status.as_str())).try_map(|text| text.parse())
}

pub(crate) fn error_class() -> PossibleValuesParser {
    PossibleValuesParser::new(ErrorClass::ALL.iter().map(|class| class.as_str()))
}

/// A number with the unit s, m, h or d.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeSpan(pub(crate) Duration);

impl FromStr for TimeSpan {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_span(text).map(Self).ok_or("expected a number and a unit, such as 90s, 15m, 2h or 7d")
    }
}

/// A time with its zone, in UTC as tables show it, or how long ago it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment(pub(crate) DateTime<Utc>);

impl FromStr for Moment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_time(text, Utc::now())
            .map(Self)
            .ok_or("expected a time such as 2026-12-01T08:00:00Z, or 2h for two hours ago")
    }
}
