//! Accepts values that begin with a hyphen, as in `--tenant -1001234`.
//!
//! clap has no setting for this. With `allow_hyphen_values`, `--reason $EMPTY --dry-run` would take the flag as the reason,
//! and make the change. `allow_negative_numbers` suffices for row ids, but rejects a key or a reason such as `-x7`.

use clap::{Arg, Command};
use std::ffi::OsString;

/// Rewrites `--flag -value` as `--flag=-value`, unless the value is a flag of any subcommand.
pub(crate) fn with_joined_values(command: &Command, arguments: &[OsString]) -> Vec<OsString> {
    let flags = flags_of(command);
    let named = |text: &str| {
        let name = text.strip_prefix("--")?;
        flags.iter().find(|flag| flag.get_long() == Some(name))
    };
    let is_value = |text: &str| {
        let name = text.split_once('=').map_or(text, |(name, _)| name);
        text.starts_with('-') && !["--", "-h", "--help"].contains(&name) && named(name).is_none()
    };
    let mut joined: Vec<OsString> = Vec::new();
    for argument in arguments {
        let flag = joined.last_mut().filter(|last| {
            last.to_str().and_then(named).is_some_and(|flag| flag.get_action().takes_values())
        });
        match flag {
            Some(flag) if argument.to_str().is_some_and(is_value) => {
                flag.push("=");
                flag.push(argument);
            }
            _ => joined.push(argument.clone()),
        }
    }
    joined
}

fn flags_of(command: &Command) -> Vec<&Arg> {
    command.get_arguments().chain(command.get_subcommands().flat_map(flags_of)).collect()
}
