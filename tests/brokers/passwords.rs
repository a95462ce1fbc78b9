//! No client shows a password of a URL, however malformed that is.

use outbox_amqp::Amqp;
use outbox_core::publish::Publisher;
use outbox_kafka::Kafka;
use outbox_nats::Nats;
use outbox_rabbitmq::RabbitMq;
use outbox_tests::passwords::{assert_hidden, urls};
use outbox_webhooks::{Endpoint, Secret};
use std::fmt::Debug;

async fn assert_client_hides<P: Publisher + Debug>(url: &str, client: Result<P, impl Debug>) {
    assert_hidden(&format!("{client:?}"));
    // Without the slashes, clients connect to their default host.
    if let Ok(client) = client
        && url.contains("://")
    {
        assert_hidden(&format!("{:?}", client.check(&["orders".to_owned()]).await.unwrap_err()));
    }
}

#[tokio::test]
async fn the_clients_of_brokers_show_no_password() {
    for url in urls("nats") {
        assert_client_hides(&url, Nats::new(&url)).await;
    }
    for url in urls("amqp") {
        assert_client_hides(&url, RabbitMq::new(&url)).await;
        assert_client_hides(&url, Amqp::artemis(&url)).await;
        assert_client_hides(&url, Amqp::rabbitmq(&url)).await;
        assert_hidden(&format!(
            "{:?}",
            Amqp::service_bus(&format!("Endpoint={url};SharedAccessKeyName=a;SharedAccessKey=hunter"))
        ));
    }
    for url in [urls("SASL_SSL"), urls("kafka"), vec!["ann:hunter@127.0.0.1:1".to_owned()]].concat() {
        assert_hidden(&format!("{:?}", Kafka::new(&url).unwrap_err()));
    }
}

/// The client would log what it takes for a host, a port or a path.
#[test]
fn nats_refuses_an_address_whose_login_has_no_clear_end() {
    for list in ["nats://ann:7654/hunter@host", "nats://ann:7654,hunter@host", "nats://ann:a@b?hunter@host"] {
        assert!(Nats::new(list).unwrap_err().to_string().contains("percent-encode"), "{list}");
    }
    let nats = Nats::new("ann:hunter@a, tls://ann:hunter@[::1]:4223/?token=hunter").unwrap();
    assert_eq!(format!("{nats:?}"), r#"Nats { servers: "a:4222, ::1:4223", .. }"#);
}

#[test]
fn webhooks_show_no_password() {
    let secret = Secret::generate().unwrap().expose();
    for url in urls("https") {
        assert_hidden(&format!("{:?}", Endpoint::new(&url, &secret)));
    }
    Endpoint::new("https://example.com/@ann", &secret).unwrap();
}
