//! Message brokers under test, with access to the messages that they have stored.

use outbox_core::{consume::Source, publish::Publisher};
use std::{collections::BTreeMap, env, future::Future};

/// A message broker under test.
pub trait Broker: Send + Sync {
    /// Its publisher.
    type Publisher: Publisher + Clone;

    /// Its subscription.
    type Source: Source;

    /// Its name in the scripts.
    const NAME: &str;

    /// The program in `tests/brokers/clients` that has another client for it.
    const CLIENT: &str = "client.py";

    /// The variable with the URL of the server.
    const VARIABLE: &str;

    /// The payload of the smallest message that the broker rejects.
    const TOO_LARGE: usize;

    /// A part of the advice for a missing destination.
    const REMEDY: &str = "declare";

    /// Connects to the server, to create destinations and read messages.
    fn connect(url: &str) -> impl Future<Output = Self> + Send;

    /// A publisher that connects when it is first used.
    fn publisher(url: &str) -> Self::Publisher;

    /// Subscribes to a destination. Subscriptions to the same one share its messages.
    fn source(url: &str, destination: &str) -> Self::Source;

    /// Creates a destination that stores messages. It must not exist.
    fn create(&self, destination: &str) -> impl Future<Output = ()> + Send;

    /// Deletes a destination, if it exists.
    fn delete(&self, destination: &str) -> impl Future<Output = ()> + Send;

    /// Takes the messages of a destination, oldest first within each partition.
    fn receive(&self, destination: &str) -> impl Future<Output = Vec<Received>> + Send;

    /// The URL of the server.
    ///
    /// # Panics
    ///
    /// If the variable isn't set.
    fn url() -> String {
        let variable = Self::VARIABLE;
        env::var(variable).unwrap_or_else(|_| {
            panic!("{variable} is not set; run ./scripts/test.sh, which finds or starts the brokers")
        })
    }
}

/// A message as a consumer receives it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The partition, or 0 if the broker has none.
    pub partition: i32,
    /// The attributes of the CloudEvent, without the broker's prefix.
    pub attributes: BTreeMap<String, String>,
    /// All other headers.
    pub headers: BTreeMap<String, String>,
    /// The media type of the payload.
    pub content_type: String,
    /// The payload.
    pub payload: String,
}

impl Received {
    /// Splits the headers at the prefix of the attributes.
    pub fn new(prefix: &str, headers: impl IntoIterator<Item = (String, String)>, payload: &[u8]) -> Self {
        let (mut attributes, mut others) = (BTreeMap::new(), BTreeMap::new());
        for (name, value) in headers {
            match name.strip_prefix(prefix) {
                Some(name) => attributes.insert(name.to_owned(), value),
                None => others.insert(name, value),
            };
        }
        let payload = String::from_utf8(payload.to_vec()).expect("payloads are text");
        Self { partition: 0, attributes, headers: others, content_type: String::new(), payload }
    }

    /// The message id.
    pub fn id(&self) -> &str {
        &self.attributes["id"]
    }
}
