//! Reads and writes the files of the checks.

use crate::errors::ContractError;
use serde::Serialize;
use serde_json::Value;
use std::{error::Error, fs, io, path::Path};

/// Reads a file as JSON, or as YAML if it has that extension; `None` if it doesn't exist.
pub(crate) fn read(path: &Path) -> Result<Option<Value>, ContractError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(ContractError::io(path, &error)),
    };
    // A byte order mark overrides the encoding. Editors on Windows write such a mark, and PowerShell writes UTF-16.
    let (text, _, has_invalid_bytes) = encoding_rs::UTF_8.decode(&bytes);
    // The parser of YAML can't read all JSON: it rejects escaped surrogate pairs, and some characters that we write.
    let value = if has_invalid_bytes {
        Err("it isn't text in UTF-8".to_owned())
    } else if is_yaml(path) {
        parse_yaml(&text).map_err(|error| error.to_string())
    } else {
        serde_json::from_str(&text)
            .map_err(|error| format!("{error} (it is read as JSON, because its name doesn't end in `.yaml`)"))
    };
    value.map(Some).map_err(|reason| ContractError::malformed(path, reason))
}

fn is_yaml(path: &Path) -> bool {
    path.extension()
        .is_some_and(|ending| ending.eq_ignore_ascii_case("yaml") || ending.eq_ignore_ascii_case("yml"))
}

fn parse_yaml(text: &str) -> Result<Value, Box<dyn Error>> {
    let mut yaml: yaml_serde::Value = yaml_serde::from_str(text)?;
    // Each call follows only one step of a chain of `<<`.
    let mut before = yaml_serde::Value::Null;
    while yaml != before {
        before = yaml.clone();
        yaml.apply_merge()?;
    }
    Ok(serde_json::to_value(yaml)?)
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
