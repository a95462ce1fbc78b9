//! Reads and writes the files of the checks.

use crate::errors::ContractError;
use serde::Serialize;
use serde_json::Value;
use std::{fs, io, path::Path};

/// The most open brackets with which a text is parsed as YAML. The parser accepts only 128 levels, but first scans all of
/// them in quadratic time. The margin is for unmatched brackets in strings.
const MAX_OPEN_BRACKETS: usize = 1_000;

/// Reads a file in JSON or YAML; `None` if it doesn't exist.
pub(crate) fn read(path: &Path) -> Result<Option<Value>, ContractError> {
    match fs::read(path) {
        Ok(bytes) => {
            let value = decode_text(&bytes)
                .ok_or_else(|| "it isn't text in UTF-8".to_owned())
                .and_then(|text| parse(&text, is_yaml(path)));
            value.map(Some).map_err(|reason| ContractError::malformed(path, reason))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ContractError::io(path, &error)),
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark. Editors on Windows write such a mark, and
/// PowerShell writes UTF-16.
fn decode_text(bytes: &[u8]) -> Option<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>()).ok()
    };
    match bytes {
        [0xFF, 0xFE, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => String::from_utf8(rest.to_vec()).ok(),
    }
}

fn is_yaml(path: &Path) -> bool {
    path.extension()
        .is_some_and(|ending| ending.eq_ignore_ascii_case("yaml") || ending.eq_ignore_ascii_case("yml"))
}

/// Parses text as JSON, or else as YAML. Unless `is_yaml`, the YAML must be a mapping that doesn't begin with a brace,
/// because damaged JSON is often valid YAML.
fn parse(text: &str, is_yaml: bool) -> Result<Value, String> {
    let yaml = || {
        let mut yaml: yaml_serde::Value = yaml_serde::from_str(text).map_err(|error| error.to_string())?;
        // Each call follows only one step of a chain of `<<`.
        let mut before = yaml_serde::Value::Null;
        while yaml != before {
            before = yaml.clone();
            yaml.apply_merge().map_err(|error| error.to_string())?;
        }
        serde_json::to_value(yaml).map_err(|error| error.to_string())
    };
    serde_json::from_str(text).or_else(|error| {
        if has_too_many_open_brackets(text) {
            return Err(format!("it is nested more than {MAX_OPEN_BRACKETS} levels deep"));
        }
        if is_yaml {
            return yaml();
        }
        yaml()
            .ok()
            .filter(|value| value.is_object() && !text.trim_start().starts_with('{'))
            .ok_or_else(|| error.to_string())
    })
}

fn has_too_many_open_brackets(text: &str) -> bool {
    let mut open = 0_usize;
    text.bytes().any(|byte| {
        match byte {
            b'[' | b'{' => open += 1,
            b']' | b'}' => open = open.saturating_sub(1),
            _ => {}
        }
        open > MAX_OPEN_BRACKETS
    })
}

/// Writes a file as JSON, or as YAML if it has that extension. The file is replaced atomically by a rename.
pub(crate) fn write(path: &Path, value: &impl Serialize) -> Result<(), ContractError> {
    let mut text =
        serde_json::to_string_pretty(value).expect("a value without other map keys than text") + "\n";
    if is_yaml(path) {
        // With serde_json's feature `arbitrary_precision`, only its own text has plain numbers.
        let yaml =
            yaml_serde::from_str::<yaml_serde::Value>(&text).and_then(|value| yaml_serde::to_string(&value));
        text = yaml.map_err(|error| ContractError::malformed(path, error.to_string()))?;
    }
    let temporary = path.with_extension(format!("json.{}", std::process::id()));
    let written = fs::write(&temporary, text).and_then(|()| fs::rename(&temporary, path));
    written.map_err(|error| {
        drop(fs::remove_file(&temporary));
        ContractError::io(path, &error)
    })
}
