//! A relay's settings from files and from the environment.

use outbox_seaorm::{CircuitPolicy, RelayConfig, Retention, RetryPolicy};
use serde::Deserialize;
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Debug, Deserialize)]
struct Application {
    #[serde(default)]
    outbox: RelayConfig,
}

/// Loads variables such as `APP__OUTBOX__LEASE`. With `converts`, the loader turns those that look like numbers into numbers.
fn from_environment(variables: &[(&str, &str)], converts: bool) -> Result<RelayConfig, config::ConfigError> {
    let variables = variables.iter().map(|(key, value)| (format!("APP__OUTBOX__{key}"), (*value).to_owned()));
    let environment = config::Environment::with_prefix("APP").separator("__").try_parsing(converts);
    let loaded =
        config::Config::builder().add_source(environment.source(Some(variables.collect()))).build()?;
    Ok(loaded.try_deserialize::<Application>()?.outbox)
}

fn from_json(file: &Value) -> Result<RelayConfig, String> {
    RelayConfig::deserialize(file).map_err(|error| error.to_string())
}

/// A configuration in which no setting has its default.
fn all_changed() -> RelayConfig {
    let (millis, seconds, hours) = (Duration::from_millis, Duration::from_secs, Duration::from_hours);
    RelayConfig {
        name: "7".to_owned(),
        program: "worker".to_owned(),
        wait_for_programs: Some(hours(2)),
        batch_size: 10,
        concurrency: 8,
        max_payload_bytes: 5_000_000_000,
        max_crashes: 3,
        lease: seconds(90),
        handler_timeout: seconds(5),
        poll_min: Duration::from_micros(1_500),
        poll_max: millis(2_500),
        shutdown_timeout: Duration::ZERO,
        retry: RetryPolicy { max_attempts: 9, base: millis(250), cap: seconds(180), more: () },
        circuit: CircuitPolicy { failures: 2, base: seconds(3), cap: seconds(4), more: () },
        retention: Retention {
            dispatched: Some(Duration::ZERO),
            resolved: Some(hours(2_160)),
            history: None,
            more: (),
        },
        more: (),
    }
}

#[test]
fn each_setting_can_come_from_the_environment() {
    let variables = [
        ("NAME", "7"),
        ("PROGRAM", "worker"),
        ("WAIT_FOR_PROGRAMS", "2h"),
        ("BATCH_SIZE", "10"),
        ("CONCURRENCY", "8"),
        ("MAX_PAYLOAD_BYTES", "5000000000"),
        ("MAX_CRASHES", "3"),
        ("LEASE", "1m30s"),
        ("HANDLER_TIMEOUT", "5s"),
        ("POLL_MIN", "1500us"),
        ("POLL_MAX", "2500ms"),
        ("SHUTDOWN_TIMEOUT", "0s"),
        ("RETRY__MAX_ATTEMPTS", "9"),
        ("RETRY__BASE", "250ms"),
        ("RETRY__CAP", "3 min"),
        ("CIRCUIT__FAILURES", "2"),
        ("CIRCUIT__BASE", "3s"),
        ("CIRCUIT__CAP", "4s"),
        ("RETENTION__DISPATCHED", "0s"),
        ("RETENTION__RESOLVED", "90d"),
        ("RETENTION__HISTORY", "forever"),
    ];
    for converts in [false, true] {
        assert_eq!(from_environment(&variables, converts).unwrap(), all_changed());
    }
}

#[test]
fn a_missing_or_empty_key_keeps_its_default() {
    let defaults = RelayConfig::default();
    assert_eq!(from_environment(&[], false).unwrap(), defaults);
    assert_eq!(from_json(&json!({ "lease": null, "concurrency": null, "retry": null })).unwrap(), defaults);
    let retention = Retention { resolved: Some(Duration::from_hours(1)), ..defaults.retention };
    let read = from_environment(&[("RETENTION__RESOLVED", "1h")], false).unwrap();
    assert_eq!(read, RelayConfig { retention, ..defaults });
}

#[test]
fn null_keeps_rows_forever() {
    assert_eq!(
        from_json(&json!({ "retention": { "dispatched": null } })).unwrap().retention.dispatched,
        None
    );
}

#[test]
fn a_file_overrides_only_its_own_keys_of_a_given_configuration() {
    let mut expected = all_changed();
    (expected.concurrency, expected.retry.cap) = (2, Duration::from_hours(1));
    let file = json!({ "concurrency": 2, "retry": { "cap": "1h" } });
    assert_eq!(all_changed().overridden_by(&file).unwrap(), expected);
}

#[test]
fn a_written_configuration_is_read_back_unchanged() {
    for config in [RelayConfig::default(), all_changed()] {
        assert_eq!(from_json(&json!(config)).unwrap(), config);
        let loaded = config::Config::try_from(&config).unwrap();
        assert_eq!(loaded.try_deserialize::<RelayConfig>().unwrap(), config);
    }
    assert_eq!(
        json!(Retention::default()),
        json!({ "dispatched": "7d", "resolved": "forever", "history": "30d" })
    );
}

#[test]
fn a_configuration_can_be_flattened_into_that_of_the_application() {
    #[derive(Deserialize)]
    struct Flat {
        port: u16,
        #[serde(flatten)]
        outbox: RelayConfig,
    }
    let flat: Flat =
        yaml_serde::from_str("port: 80\nlease: 1m\nretry:\n  max_attempts: 3\ncircuit:\n").unwrap();
    assert_eq!((flat.port, flat.outbox.lease.as_secs(), flat.outbox.retry.max_attempts), (80, 60, 3));
}

#[test]
fn an_error_names_the_key_and_what_is_expected() {
    for (key, value, expected) in [
        ("LEESE", "1s", "unknown field `leese`, expected one of `name`, "),
        ("MORE", "1", "unknown field `more`"),
        (
            "RETRY__ATTEMPTS",
            "3",
            "`retry`: unknown field `attempts`, expected one of `max_attempts`, `base`, `cap`",
        ),
        ("RETRY", "3", "expected a section with the keys `max_attempts`, `base`, `cap`"),
        ("LEASE", "30", "`lease`: \"30\" isn't a time with a unit, such as 0s, 30s or 2m"),
        ("LEASE", "forever", "`lease`: \"forever\" isn't a time with a unit"),
        ("CIRCUIT__CAP", "15M", "`circuit`: `cap`: \"15M\" isn't a time with a unit"),
        ("RETENTION__DISPATCHED", "", "`retention`: `dispatched`: \"\" isn't a time with a unit"),
        ("RETENTION__HISTORY", "never", "or `forever` for no limit"),
        ("CONCURRENCY", "-1", "`concurrency`: \"-1\" isn't a whole number"),
        (
            "BATCH_SIZE",
            "4294967296",
            "`batch_size`: \"4294967296\" isn't a whole number from 0 to 4294967295",
        ),
        ("MAX_PAYLOAD_BYTES", "32MB", "isn't a whole number without a sign or a unit"),
    ] {
        let error = from_environment(&[(key, value)], false).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    for (file, expected) in [
        (json!({ "lease": 30 }), "`lease`: 30 isn't a time with a unit, such as 0s, 30s or 2m"),
        (json!({ "program": 1.10 }), "`program`: 1.1 isn't a text; put it in quotes"),
    ] {
        assert_eq!(from_json(&file).unwrap_err(), expected);
    }
}

#[test]
fn a_zero_without_a_unit_is_an_error_that_says_what_to_write() {
    for converts in [false, true] {
        for (key, advice) in [
            ("RETENTION__DISPATCHED", "write `0s` for immediately, or `forever` for no limit"),
            ("WAIT_FOR_PROGRAMS", "write `0s` for immediately, or `forever` for no limit"),
            ("SHUTDOWN_TIMEOUT", "such as 0s"),
        ] {
            let error = from_environment(&[(key, "0")], converts).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
        }
    }
}

#[test]
fn a_section_whose_lines_are_all_commented_out_keeps_its_defaults() {
    let loaded = config::Config::builder().set_default("outbox", None::<String>).unwrap().build().unwrap();
    assert_eq!(loaded.try_deserialize::<Application>().unwrap().outbox, RelayConfig::default());
}
