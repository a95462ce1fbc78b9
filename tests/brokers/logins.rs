//! Encrypted connections and logins, each with a server of its own.

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use outbox_amqp::Amqp;
use outbox_core::{
    consume::{Positions, Source},
    publish::Publisher,
};
use outbox_kafka::{Kafka, Token};
use outbox_nats::{ConnectOptions, Nats};
use outbox_rabbitmq::RabbitMq;
use outbox_tests::{
    log::Log,
    own_server::{OwnServer, free_port},
    receiving::{Service, numbered, publication, publish, publish_accepting},
    wait::until,
};
use serde_json::json;
use tracing::Level;

async fn an_event_passes(publisher: impl Publisher, source: impl Source, number: u32) {
    let service = Service::default();
    publish(publication(publisher, "orders"), &[numbered(number)]).await;
    service.run_until(source, number).await;
    assert_eq!(service.numbers().last(), Some(&number));
}

async fn is_refused(publisher: impl Publisher, reason: &str) {
    let error = publisher.check(&["orders".into()]).await.unwrap_err().to_string();
    assert!(error.contains(reason) && !error.contains("s3cret"), "{error}");
}

async fn is_unchecked(publisher: impl Publisher, subject: &str, permission: &str) {
    let problem = publisher.check(&["orders.placed".into()]).await.unwrap()[0].to_string();
    assert!(
        problem.contains(permission) && problem.starts_with(&format!("stream-unchecked:{subject}: ")),
        "{problem}"
    );
}

/// Asserts that the clients have logged something, but no password.
fn assert_no_password(log: &Log, client: &str) {
    let text = log.text();
    assert!(text.contains(client));
    assert_eq!(text.lines().find(|line| line.contains("s3cret")), None);
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_accepts_tls_and_the_login_in_its_address() {
    let log = Log::of_all_threads_from(Level::TRACE);
    let settings = r#"
        tls { cert_file: "{tls}/certificate.pem", key_file: "{tls}/key.pem", timeout: 30 }
        authorization { timeout: 30, users: [
            { user: shop, password: "s3cret@/," }
            { user: sender, password: s3cret, permissions: { publish: orders } }
            { user: finder, password: s3cret, permissions: { publish: "$JS.API.STREAM.NAMES" } }
        ] }"#;
    let mut server = OwnServer::start_with("nats", vec![("OWN_SETTINGS", settings.into())]);
    let (url, authority) = (server.url.clone(), server.tls_file("authority.pem"));
    let login = |login: &str| {
        let options = ConnectOptions::new().add_root_certificates(authority.clone());
        Nats::with_options(&url.replace("//", &format!("//{login}@")), options).unwrap()
    };
    let shop = login("shop:s3cret%40%2F%2C").declare();
    an_event_passes(shop.clone(), shop.subscribe("mail", "orders"), 1).await;
    // These may not check the stream.
    is_unchecked(login("sender:s3cret"), "orders.placed", "$JS.API.STREAM.NAMES").await;
    is_unchecked(login("finder:s3cret"), "orders", "$JS.API.STREAM.INFO.orders").await;
    publish_accepting(
        "stream-unchecked:orders",
        publication(login("sender:s3cret"), "orders"),
        &[numbered(2)],
    )
    .await;
    Service::default().run_until(shop.subscribe("mail", "orders"), 2).await;
    let error =
        login("sender:s3cret").subscribe("mail", "orders").connect(&Positions::new()).await.unwrap_err();
    assert!(error.to_string().contains("may not publish to $JS.API.STREAM.INFO"), "{error}");
    is_refused(login("shop:s3cret"), "check the login").await;
    is_refused(Nats::new(&url).unwrap(), "certificate").await;

    server.stop();
    server.set("OWN_SETTINGS", "authorization { timeout: 30, token: s3cret }");
    server.restart();
    let nats = Nats::new(&url.replace("//", "//s3cret@")).unwrap();
    an_event_passes(nats.clone(), nats.subscribe("mail", "orders"), 3).await;
    tracing::info!("{nats:?} {:?}", nats.subscribe("mail", "orders"));
    assert_no_password(&log, "async_nats");
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn rabbitmq_accepts_tls_with_a_private_authority_and_a_client_certificate() {
    let log = Log::of_all_threads_from(Level::TRACE);
    let port = free_port().to_string();
    let settings = "listeners.ssl.1 = {host}:PORT
ssl_options.cacertfile = {tls}/authority.pem
ssl_options.certfile = {tls}/certificate.pem
ssl_options.keyfile = {tls}/key.pem
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true";
    let variables = vec![("OWN_SETTINGS", settings.replace("PORT", &port)), ("OWN_PORT", port.clone())];
    let server = OwnServer::start_with("rabbitmq", variables);
    let url = format!("{}:{port}", server.url.rsplit_once(':').unwrap().0).replace("amqp:", "amqps:");
    let file = |name| std::fs::read_to_string(server.tls_file(name)).unwrap();
    let known = |url: &str| {
        RabbitMq::new(url).unwrap().client_certificate(&file("certificate.pem"), &file("key.pem"))
    };
    let rabbitmq = known(&url).trust(&file("authority.pem"));
    until("the port is open", async || rabbitmq.check(&["orders".into()]).await.is_ok()).await;
    let mut source = rabbitmq.subscribe("mail").declare("orders");
    source.connect(&Positions::new()).await.unwrap();
    an_event_passes(rabbitmq, source, 1).await;

    let wrong = known(&format!("amqps://outbox:s3cret@127.0.0.1:{port}")).trust(&file("authority.pem"));
    for (rabbitmq, reason) in
        [(wrong, "ACCESS_REFUSED"), (known(&url), "certificate"), (known(&server.url), "amqps://")]
    {
        let error = rabbitmq.subscribe("mail").connect(&Positions::new()).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
        tracing::info!("{rabbitmq:?} {:?}", rabbitmq.subscribe("mail"));
        is_refused(rabbitmq, reason).await;
    }
    // The client of AMQP 1.0 sends its login too.
    let amqp =
        Amqp::rabbitmq(&format!("amqp://outbox:s3cret@{}", server.url.rsplit(['@', '/']).next().unwrap()));
    let amqp = amqp.unwrap();
    tracing::info!("{amqp:?} {:?} {:?}", amqp.subscribe("mail"), amqp.check(&["orders".into()]).await);
    assert_no_password(&log, "lapin");
}

/// A JSON Web Token without a signature, which a Kafka without an identity provider accepts.
fn token(scope: &str) -> Token {
    let expires = chrono::Utc::now().timestamp() + 3_600;
    let parts = [json!({ "alg": "none" }), json!({ "sub": "shop", "scope": scope, "exp": expires })];
    Token::new(
        parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()) + ".").concat(),
        expires * 1_000,
    )
}

#[outbox_tests::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_accepts_tls_with_scram_and_with_tokens() {
    let log = Log::of_all_threads_from(Level::TRACE);
    let port = free_port().to_string();
    let settings = r#"
        controller.quorum.voters=1@127.0.0.1:VOTER
        listeners=CLIENTS://{host}:{port},CONTROLLER://127.0.0.1:VOTER,SECURE://{host}:PORT
        advertised.listeners=CLIENTS://127.0.0.1:{port},SECURE://127.0.0.1:PORT
        listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL
        ssl.keystore.type=PEM
        ssl.keystore.location={tls}/both.pem
        sasl.enabled.mechanisms=SCRAM-SHA-512,OAUTHBEARER
        listener.name.secure.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
        listener.name.secure.oauthbearer.sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule \
            required unsecuredLoginStringClaim_sub="broker" unsecuredValidatorRequiredScope="orders";"#;
    let variables = vec![
        ("OWN_SETTINGS", settings.replace("PORT", &port).replace("VOTER", &free_port().to_string())),
        ("OWN_PORT", port.clone()),
        ("OWN_SCRAM", "SCRAM-SHA-512=[name=shop,password=s3cret]".into()),
    ];
    let server = OwnServer::start_with("kafka", variables);
    let (url, authority) = (format!("127.0.0.1:{port}"), server.tls_file("authority.pem"));
    let trusted = [("ssl.ca.location", authority.to_str().unwrap())];
    let scram = |password, more: &[(&str, &str)]| {
        let login = [
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.username", "shop"),
            ("sasl.password", password),
            ("debug", "conf,security"),
        ];
        Kafka::with_settings(&url, &[&login, more].concat()).unwrap()
    };
    let kafka = scram("s3cret", &trusted).declare();
    until("the topic is created", async || {
        kafka.check(&["orders".into()]).await.is_ok_and(|found| found.is_empty())
    })
    .await;
    an_event_passes(kafka.clone(), kafka.subscribe("mail", ["orders"]), 1).await;

    let with_scope = |scope| Kafka::with_tokens(&url, &trusted, move || Ok(token(scope))).unwrap();
    an_event_passes(with_scope("orders"), with_scope("orders").subscribe("audit", ["orders"]), 2).await;
    let mut source = with_scope("orders").subscribe("counter", ["orders"]);
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!((source.receive(1).await.unwrap().len(), source.behind().await.unwrap()), (1, 1));
    source.disconnect().await;
    tokio::join!(
        is_refused(scram("s3cret2", &trusted), "Authentication failed"),
        is_refused(scram("s3cret", &[]), "certificate"),
        is_refused(with_scope("other"), "insufficient_scope"),
        is_refused(Kafka::with_tokens(&url, &trusted, || Err("no provider".into())).unwrap(), "no provider"),
    );
    tracing::info!("{kafka:?} {:?}", kafka.subscribe("mail", ["orders"]));
    assert_no_password(&log, "librdkafka");
}
