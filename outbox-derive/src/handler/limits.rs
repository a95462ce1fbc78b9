//! Parses the values of a handler's limits, with the same ranges as the router.

use std::time::Duration;

use proc_macro2::Span;
use syn::{Error, LitInt, LitStr, Result};

use crate::internals::duration::parse_duration;
use crate::internals::setting::Setting;

const DAY_MILLIS: u64 = 86_400_000;

/// The value of `rate = "10/s"`.
pub(super) struct Rate {
    pub(super) calls: u32,
    pub(super) period_millis: u64,
    pub(super) span: Span,
}

/// Parses `timeout = "5s"` into milliseconds.
pub(super) fn timeout(setting: &Setting<'_>) -> Result<u64> {
    const EXAMPLES: &[&str] = &["\"500ms\"", "\"5s\"", "\"10m\"", "\"2h\""];
    let text = text(setting, EXAMPLES)?;
    match millis(&text.value()) {
        Some(millis @ 1..=DAY_MILLIS) => Ok(millis),
        Some(_) => Err(Error::new(text.span(), "`timeout` must be more than zero and at most 24 h")),
        None => Err(setting.invalid_value(text, EXAMPLES)),
    }
}

/// Parses `rate = "10/s"` or `rate = "5/10s"`.
pub(super) fn rate(setting: &Setting<'_>) -> Result<Rate> {
    const EXAMPLES: &[&str] = &["\"10/s\"", "\"600/m\"", "\"5/10s\""];
    let text = text(setting, EXAMPLES)?;
    let span = text.span();
    let parsed = text.value().split_once('/').and_then(|(calls, period)| {
        let one = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        let period_millis = millis(&format!("{one}{period}"))?;
        Some(Rate { calls: calls.parse().ok()?, period_millis, span })
    });
    match parsed {
        Some(rate @ Rate { calls: 1.., period_millis: 1..=DAY_MILLIS, .. }) => Ok(rate),
        Some(_) => Err(Error::new(span, "`rate` needs at least 1 call in a period of 1 ms to 24 h")),
        None => Err(setting.invalid_value(text, EXAMPLES)),
    }
}

pub(super) fn max_running(setting: &Setting<'_>) -> Result<usize> {
    match number(setting, &["4"])? {
        (0, span) => Err(Error::new(
            span,
            "`max_running` must be at least 1; to stop a handler, pause it with `outbox pause`",
        )),
        (calls, _) => Ok(calls),
    }
}

pub(super) fn batch(setting: &Setting<'_>) -> Result<usize> {
    match number(setting, &["100"])? {
        (size @ 1..=1_000, _) => Ok(size),
        (_, span) => Err(Error::new(span, "`batch` must be 1 to 1000 events")),
    }
}

fn text(setting: &Setting<'_>, examples: &[&str]) -> Result<LitStr> {
    let text: LitStr = setting.value(examples)?;
    if text.suffix().is_empty() { Ok(text) } else { Err(setting.invalid_value(text, examples)) }
}

fn number(setting: &Setting<'_>, examples: &[&str]) -> Result<(usize, Span)> {
    let literal: LitInt = setting.value(examples)?;
    match literal.base10_parse() {
        Ok(number) if literal.suffix().is_empty() => Ok((number, literal.span())),
        _ => Err(setting.invalid_value(literal, examples)),
    }
}

fn millis(text: &str) -> Option<u64> {
    parse_duration(text, Duration::from_millis(1))
}
