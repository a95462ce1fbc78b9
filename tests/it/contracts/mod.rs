//! The contract check: which changes of an event break stored rows or other readers.

use outbox_contracts::{CheckReport, ContractCheck, ContractErrors};
use outbox_core::{DecodeError, EventDescriptor, OrderingPolicy, OutboxEvent, Payload, spi::decode_json};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fs, path::PathBuf};

/// Which changes are compatible, and which are not.
mod rules;

/// Everyday edits that silently change a value.
mod edits;

/// Schemas that the check doesn't support.
mod limits;

/// The lock file.
mod lock;

/// Changes of the ordering key.
mod ordering;

/// The check against serde, with random types and values.
mod differential;

/// The types of fields that the manual names.
mod field_types;

/// The export of schemas.
mod export;

/// The document for consumers.
mod asyncapi;

/// One version of the same event with any payload. It isn't registered, so other tests don't see it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct Placed<P>(P);

impl<P: Payload> OutboxEvent for Placed<P> {
    const EVENT_TYPE: &'static str = "contract-tests.order-placed";
    const EVENT_VERSION: u16 = 1;
    const ORDERING: OrderingPolicy = OrderingPolicy::None;

    fn decode(_: u16, payload: &str) -> Result<Self, DecodeError> {
        decode_json(payload)
    }
}

/// The descriptor that the derive would register.
fn event<E: OutboxEvent>() -> &'static EventDescriptor {
    Box::leak(Box::new(EventDescriptor::new::<E>(module_path!(), "orders.rs", 7)))
}

fn payload<P: Payload>() -> &'static EventDescriptor {
    event::<Placed<P>>()
}

/// A lock file for one test.
struct LockFile(PathBuf);

impl LockFile {
    fn new(test: &str) -> Self {
        let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("locks");
        fs::create_dir_all(&directory).unwrap();
        let path = directory.join(format!("{}.json", test.replace("::", "-")));
        drop(fs::remove_file(&path));
        Self(path)
    }

    fn check(&self, events: &[&'static EventDescriptor]) -> Result<CheckReport, ContractErrors> {
        ContractCheck::new(&self.0).with_events(events.iter().copied()).update(false).run()
    }

    fn update(&self, events: &[&'static EventDescriptor]) -> Result<CheckReport, ContractErrors> {
        ContractCheck::new(&self.0).with_events(events.iter().copied()).update(true).run()
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.0).unwrap()
    }

    fn rewrite(&self, change: impl FnOnce(String) -> String) {
        fs::write(&self.0, change(self.text())).unwrap();
    }
}

/// Each difference as `rule path`, after a sign for the compatibility: `<` backward, `>` forward, `=` round trip.
fn differences(errors: &ContractErrors) -> Vec<String> {
    use outbox_contracts::Compatibility;
    let describe = |difference: &outbox_contracts::Difference| {
        let prefix = match difference.breaks {
            Compatibility::Backward => "<",
            Compatibility::Forward | Compatibility::Published => ">",
            _ => "=",
        };
        format!("{prefix} {} {}", difference.rule, difference.path).trim_end().to_owned()
    };
    errors.errors().iter().flat_map(|error| error.differences().iter().map(describe)).collect()
}
