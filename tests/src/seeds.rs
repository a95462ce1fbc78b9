//! The seeds of a random test.

use std::{env, ops::Range, str::FromStr};

/// The seeds that an environment variable chooses: a number, or a range such as `100..200`. Without it, the usual ones.
///
/// # Panics
///
/// If the variable has another text.
pub fn chosen_by<N: FromStr>(variable: &str, usual: Range<N>) -> Range<N> {
    let Ok(seeds) = env::var(variable) else { return usual };
    let (first, end) = seeds.split_once("..").unwrap_or(("0", &seeds));
    let parse = |number: &str| {
        number.parse().unwrap_or_else(|_| {
            panic!("{variable} is {seeds:?}; write a number, or a range such as 100..200")
        })
    };
    parse(first)..parse(end)
}
