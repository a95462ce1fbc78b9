//! Connects our crates to real servers, in an application that links both `ring` and `aws-lc-rs`.
//!
//! The default provider of a process can be set only once, so each case runs in a process of its own.

use aws_sdk_sqs::config::{Credentials, Region, retry::RetryConfig};
use outbox_aws::Sqs;
use outbox_core::{
    consume::{Positions, Source},
    publish::Publisher,
    testing::MemoryStore,
};
use outbox_nats::{ConnectOptions, Nats};
use outbox_rabbitmq::RabbitMq;
use outbox_webhooks::{Endpoint, Secret, Webhooks};
use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};
use std::{
    collections::BTreeMap,
    env, fs,
    process::{Command, ExitCode},
};
use tokio::{io::AsyncReadExt, net::TcpListener};

/// Each case, and the default provider that it leaves behind if the application has installed none.
const CASES: [(&str, &str); 8] = [
    ("aws", "none"),
    ("nats", "none"),
    ("nats-plain", "none"),
    ("nats-options", "aws-lc"),
    ("rabbitmq", "none"),
    ("rabbitmq-consumer", "none"),
    ("webhooks", "none"),
    ("reqwest", "none"),
];

async fn connect(case: &str) {
    match case {
        "aws" => the_sdk_begins_a_handshake().await,
        "nats" => passes(Nats::new(&variable("NATS_URL")).unwrap().declare()).await,
        "nats-plain" => passes(Nats::new(&variable("PLAIN_NATS_URL")).unwrap().declare()).await,
        "nats-options" => {
            let options = ConnectOptions::new().add_root_certificates(variable("SSL_CERT_FILE").into());
            passes(Nats::with_options(&variable("NATS_URL"), options).unwrap().declare()).await;
        }
        "rabbitmq" => drop(rabbitmq().check(&["orders".into()]).await.unwrap()),
        "rabbitmq-consumer" => {
            rabbitmq().subscribe("mail").declare("orders").connect(&Positions::new()).await.unwrap();
        }
        "webhooks" => a_webhook_begins_a_handshake().await,
        "reqwest" => drop(reqwest::Client::new()),
        _ => panic!("there is no case {case:?}"),
    }
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_else(|_| panic!("{name} isn't set; run `scripts/checks.sh providers`"))
}

async fn passes(publisher: impl Publisher) {
    assert_eq!(publisher.check(&["orders".into()]).await.unwrap(), []);
}

fn rabbitmq() -> RabbitMq {
    let file = |name| fs::read_to_string(format!("{}/{name}", variable("RABBITMQ_TLS"))).unwrap();
    let rabbitmq = RabbitMq::new(&variable("RABBITMQ_URL")).unwrap().trust(&file("authority.pem"));
    rabbitmq.client_certificate(&file("certificate.pem"), &file("key.pem"))
}

/// The emulators of AWS have no TLS. With endpoint, region and credentials, the SDK asks no other address.
async fn the_sdk_begins_a_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = aws_sdk_sqs::Config::builder()
        .behavior_version_latest()
        .endpoint_url(format!("https://{}", listener.local_addr().unwrap()))
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("test", "test", None, None, "tests"))
        .retry_config(RetryConfig::disabled());
    let (sqs, queues) = (Sqs::new(aws_sdk_sqs::Client::from_conf(config.build())), ["orders".into()]);
    tokio::select! {
        first = async { listener.accept().await.unwrap().0.read_u8().await } => assert_eq!(first.unwrap(), 22),
        result = sqs.check(&queues) => panic!("the SDK didn't connect: {result:?}"),
    }
}

async fn a_webhook_begins_a_handshake() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let endpoint = Endpoint::new(&url, &Secret::generate().unwrap().expose()).unwrap();
    let webhooks = Webhooks::new(MemoryStore::default(), BTreeMap::from([("a".to_owned(), endpoint)]));
    let (portal, data) = (webhooks.allow(|address| address.is_loopback()).portal().unwrap(), 1.into());
    tokio::select! {
        first = async { listener.accept().await.unwrap().0.read_u8().await } => assert_eq!(first.unwrap(), 22),
        result = portal.send_test("a", "a.test", &data) => panic!("the webhook didn't connect: {result:?}"),
    }
}

fn default_provider() -> &'static str {
    match CryptoProvider::get_default().map(|provider| format!("{:?}", provider.secure_random)).as_deref() {
        None => "none",
        Some("Ring") => "ring",
        Some("AwsLcRs") => "aws-lc",
        Some(other) => panic!("unknown provider {other}"),
    }
}

#[tokio::main]
async fn run(case: &str, installed: &str, expected: &str) {
    match installed {
        #[allow(deprecated, reason = "applications still install it")]
        "ring" => ring::default_provider().install_default().unwrap(),
        "aws-lc" => aws_lc_rs::default_provider().install_default().unwrap(),
        _ => {}
    }
    connect(case).await;
    assert_eq!(default_provider(), expected, "the default provider of the process");
}

fn main() -> ExitCode {
    if let [_, case, installed, expected] = &env::args().collect::<Vec<_>>()[..] {
        run(case, installed, expected);
        return ExitCode::SUCCESS;
    }
    let mut code = ExitCode::SUCCESS;
    for (case, left) in CASES {
        for (installed, expected) in [("none", left), ("ring", "ring"), ("aws-lc", "aws-lc")] {
            let status = Command::new(env::current_exe().unwrap()).args([case, installed, expected]).status();
            let has_passed = status.unwrap().success();
            println!("{case}, with {installed} installed: {}", if has_passed { "ok" } else { "FAILED" });
            if !has_passed {
                code = ExitCode::FAILURE;
            }
        }
    }
    code
}
