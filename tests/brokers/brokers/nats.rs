//! NATS JetStream. A destination is a stream with a subject of the same name.

use async_nats::jetstream::{Context, new, stream::Config};
use outbox_nats::Nats;
use outbox_tests::broker::{Broker, Received};

/// A connection to NATS.
pub(crate) struct NatsBroker {
    context: Context,
}

impl Broker for NatsBroker {
    type Publisher = Nats;
    type Source = outbox_nats::Subscription;

    const NAME: &str = "nats";
    const VARIABLE: &str = "OUTBOX_TEST_NATS_URL";
    const TOO_LARGE: usize = 1024 * 1024;

    async fn connect(url: &str) -> Self {
        Self { context: new(async_nats::connect(url).await.unwrap()) }
    }

    fn publisher(url: &str) -> Nats {
        Nats::new(url).unwrap()
    }

    fn source(url: &str, destination: &str) -> Self::Source {
        Self::publisher(url).subscribe("tests", destination)
    }

    async fn create(&self, destination: &str) {
        let subjects = vec![destination.to_owned()];
        let config = Config { name: destination.to_owned(), subjects, ..Config::default() };
        self.context.create_stream(config).await.unwrap();
    }

    async fn delete(&self, destination: &str) {
        drop(self.context.delete_stream(destination).await);
    }

    async fn receive(&self, destination: &str) -> Vec<Received> {
        let mut stream = self.context.get_stream(destination).await.unwrap();
        let last = stream.info().await.unwrap().state.last_sequence;
        let mut messages = Vec::new();
        for sequence in 1..=last {
            let message = stream.get_raw_message(sequence).await.unwrap();
            let headers =
                message.headers.iter().map(|(name, values)| (name.to_string(), values[0].to_string()));
            let mut received =
                Received::new(outbox_contracts::Broker::Nats.header_prefix(), headers, &message.payload);
            received.content_type = received.attributes.remove("datacontenttype").unwrap_or_default();
            messages.push(received);
        }
        messages
    }
}
