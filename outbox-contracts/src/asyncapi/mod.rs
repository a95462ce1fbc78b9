//! Describes the messages of a program in an AsyncAPI document.

mod broker;
mod document;
mod expected;
mod message;
mod published;
mod references;
mod schema;
mod sent;

pub use broker::Broker;
pub use expected::check_received;

use crate::{
    errors::{ContractError, ContractErrors},
    file,
};
use document::Document;
use outbox_core::Router;
use serde_json::Value;
use std::{env, path::Path};

/// An [AsyncAPI 3.0](https://www.asyncapi.com) document of the messages that a program publishes and receives.
///
/// Keep it in the repository and check it in a test, like the lock file:
///
/// ```no_run
/// # use outbox_core as outbox_seaorm;
/// # fn router(broker: impl outbox_core::publish::Publisher) -> outbox_core::Router { todo!() }
/// use outbox_contracts::{AsyncApi, Broker, ContractErrors};
/// use outbox_seaorm::testing::MemoryBroker;
///
/// #[test]
/// fn consumers_can_read_what_is_published() -> Result<(), ContractErrors> {
///     AsyncApi::new("Shop", Broker::Kafka, "kafka.example.com:9092")
///         .publishes(&router(MemoryBroker::default()))
///         .check("asyncapi.json")
/// }
/// ```
///
/// `OUTBOX_LOCK=update cargo test` writes the file. The test fails, and an update writes nothing, if a consumer that relies
/// on the file could no longer read a message, or would no longer receive it.
#[derive(Clone, Debug)]
#[must_use = "the check starts with `check`"]
pub struct AsyncApi {
    document: Document,
    update: bool,
}

impl AsyncApi {
    /// Creates a document with the name of the service and the address of its broker. The scheme, credentials and path
    /// are removed. If the end of the credentials is ambiguous, the host is `unknown`.
    pub fn new(title: &str, broker: Broker, host: &str) -> Self {
        let update = env::var_os("OUTBOX_LOCK").is_some_and(|value| value == "update");
        Self { document: Document::new(title, broker, host), update }
    }

    /// Sets the version of the document, `1.0.0` by default.
    pub fn version(mut self, version: &str) -> Self {
        version.clone_into(&mut self.document.version);
        self
    }

    /// Adds to the document all messages that `router` publishes to a broker. Webhooks are left out.
    pub fn publishes(mut self, router: &Router) -> Self {
        for publication in router.publications().iter().filter(|publication| !publication.is_local) {
            self.document.add_publication(publication);
        }
        self
    }

    /// Adds the events that a consumer's router handles, and the topic, queue or subject that they come from.
    pub fn receives(mut self, from: &str, router: &Router) -> Self {
        self.document.add_received(from, router);
        self
    }

    /// Sets whether `check` may update the AsyncAPI file, overriding the environment variable `OUTBOX_LOCK`.
    pub fn update(mut self, update: bool) -> Self {
        self.update = update;
        self
    }

    /// Returns the AsyncAPI document as JSON.
    pub fn to_json(&self) -> Value {
        self.document.to_json()
    }

    /// Compares the document with the file at `path`. A relative path starts at the root of the package. A name that ends
    /// in `.yaml` or `.yml` is written as YAML.
    ///
    /// # Errors
    ///
    /// Returns every problem found: changes that break consumers, and a file that is missing, invalid or outdated.
    pub fn check(&self, path: impl AsRef<Path>) -> Result<(), ContractErrors> {
        let path = path.as_ref();
        let mut document = self.to_json();
        let Some(mut known) = read(path)? else {
            return if self.update {
                Ok(file::write(path, &document)?)
            } else {
                Err(ContractError::missing(path).into())
            };
        };
        published::remove_formats(&mut known);
        published::keep_old_payloads(&known, &mut document);
        let errors = published::compare(&known, &document);
        if !errors.is_empty() {
            return Err(ContractErrors(errors));
        }
        if published::without_computed_defaults(&known) == published::without_computed_defaults(&document) {
            return Ok(());
        }
        if self.update {
            return Ok(file::write(path, &document)?);
        }
        let changes = published::changes(&known, &document);
        Err(ContractError::Outdated { path: path.display().to_string(), changes }.into())
    }
}

/// Reads a document; `None` if it doesn't exist.
fn read(path: &Path) -> Result<Option<Value>, ContractError> {
    let Some(mut document) = file::read(path)? else { return Ok(None) };
    if !document["asyncapi"].as_str().is_some_and(|version| version.starts_with("3.")) {
        return Err(ContractError::malformed(path, "it isn't an AsyncAPI 3 document".to_owned()));
    }
    references::include_files(path, &mut document)?;
    Ok(Some(document))
}
