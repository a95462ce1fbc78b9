//! What only the stand-in can show: its counts, its logins, and faults on command.

use super::{KEY, QUEUE, SESSIONS, StandIn, TOPIC, message, take_until, try_take_until};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use outbox_amqp::{Amqp, Token};
use outbox_core::{
    Envelope, Relay, Router,
    consume::{Positions, Source, SourceError},
    publish::{PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_tests::{
    database::unique_name,
    events::OrderNumbered,
    foreign::{answer, python},
    receiving::{Service, numbered, publication, publish},
    running::{Running, fast},
    wait::until,
};
use serde_json::json;
use std::{
    io::Write,
    process::{Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    time::{Duration, SystemTime},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

/// A token that the stand-in accepts until the year 2100.
pub(super) const TOKEN: &str = "valid-until-4102444800";

async fn problem(client: &Amqp, destination: &str) -> String {
    client.check(&[destination.to_owned()]).await.unwrap().first().map_or_default(ToString::to_string)
}

/// Otherwise the stand-in could fit only our own client.
#[tokio::test]
async fn microsofts_sdk_passes_the_same_scenarios() {
    assert_eq!(answer(&mut python("service_bus/sdk.py"), json!({ "scenarios": true })).await.len(), 11);
}

#[tokio::test]
async fn the_events_of_a_key_share_requests() {
    let (stand_in, service) = (StandIn::start().await, Service::default());
    publish(publication(stand_in.client(), SESSIONS), &(0..300).map(numbered).collect::<Vec<_>>()).await;
    let requests = stand_in.count("requests").await;
    assert!(requests <= 30, "{requests} requests");
    service.run_until(stand_in.client().subscribe(SESSIONS), 299).await;
    assert!(service.numbers().into_iter().eq(0..300));
    assert_eq!(stand_in.count("messages").await, 0);
}

#[tokio::test]
async fn a_consumer_holds_a_limited_number_of_sessions_and_messages() {
    let (stand_in, service) = (StandIn::start().await, Service::default());
    let event = |number: u32| {
        Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", &number.to_string())
    };
    let events: Vec<_> = (0..10).map(event).collect();
    publish(publication(stand_in.client(), QUEUE), &events).await;
    let mut source = stand_in.client().subscribe(QUEUE);
    source.connect(&Positions::new()).await.unwrap();
    source.receive(3).await.unwrap();
    source.disconnect().await;
    assert_eq!(stand_in.count("delivered").await, 3);
    publish(publication(stand_in.client(), SESSIONS), &events).await;
    service.run_until_all(stand_in.client().subscribe(SESSIONS).max_sessions(3), 10).await;
    assert!((1..=3).contains(&stand_in.count("most_sessions").await));
}

/// The stand-in always has another message for the first session.
#[tokio::test]
async fn a_busy_session_is_given_back() {
    let stand_in = StandIn::start().await;
    let (client, mut other) = (stand_in.client(), message(SESSIONS, "other"));
    other.key = Some("order/2".to_owned());
    client.publish(message(SESSIONS, "first")).await.unwrap();
    client.publish(other).await.unwrap();
    let mut source = client.subscribe(SESSIONS).max_sessions(1).release_after(Duration::from_secs(6));
    source.connect(&Positions::new()).await.unwrap();
    let has_other = async {
        while source.receive(1).await.unwrap().iter().all(|message| *message.payload != *b"other") {
            client.publish(message(SESSIONS, "more")).await.unwrap();
            source.acknowledge().await.unwrap();
        }
    };
    tokio::time::timeout(outbox_tests::wait::TIMEOUT, has_other)
        .await
        .expect("the other session gets its turn");
}

#[tokio::test]
async fn a_consumer_that_stores_nothing_gives_its_messages_back() {
    let stand_in = StandIn::start().await;
    stand_in.client().publish(message(QUEUE, "1")).await.unwrap();
    let mut source = stand_in.client().subscribe(QUEUE).release_after(Duration::from_secs(1));
    source.connect(&Positions::new()).await.unwrap();
    source.receive(500).await.unwrap();
    until("its connection has ended", async || stand_in.count("connections").await == 0).await;
    assert!(matches!(source.acknowledge().await, Err(SourceError::Unavailable(_))));
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(take_until(&mut source, "1").await.len(), 1);
}

#[tokio::test]
async fn throttling_idle_links_and_expired_tokens_are_no_error_of_a_publisher() {
    let stand_in = StandIn::start().await;
    let client = stand_in.client();
    for command in ["count", "busy 1", "detach", "close", "expire"] {
        stand_in.command(command).await;
        client.publish(message(QUEUE, command)).await.unwrap();
    }
    assert_eq!(stand_in.count("stored").await, 5);
    stand_in.command("close").await;
    assert_eq!(problem(&client, QUEUE).await, "");
}

/// The end of an idle connection can cross any frame of the next request.
#[tokio::test]
async fn a_publisher_connects_again_wherever_its_connection_ends() {
    let stand_in = StandIn::start().await;
    for end in ["close", "break"] {
        for frames in 1.. {
            let client = stand_in.client().topic(TOPIC, "mailer");
            assert_eq!(problem(&client, QUEUE).await, "");
            let before = stand_in.count("interruptions").await;
            stand_in.command(&format!("{end} {frames}")).await;
            assert_eq!(problem(&client, TOPIC).await, "", "{end} {frames}");
            client
                .publish(message(QUEUE, "1"))
                .await
                .unwrap_or_else(|error| panic!("{end} {frames}: {error}"));
            if stand_in.count("interruptions").await == before {
                assert!(frames > 12, "a check and a message took only {frames} frames");
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_consumer_notices_the_end_of_its_connection_at_any_frame() {
    let stand_in = StandIn::start().await;
    for (queue, end) in [(QUEUE, "close"), (QUEUE, "break"), (SESSIONS, "close"), (SESSIONS, "break")] {
        for frames in 1.. {
            let command = format!("{end} {frames}");
            stand_in.client().publish(message(queue, &*command)).await.unwrap();
            let mut source = stand_in.client().subscribe(queue).max_sessions(1);
            source.connect(&Positions::new()).await.unwrap();
            let before = stand_in.count("interruptions").await;
            stand_in.command(&command).await;
            if let Err(error) = try_take_until(&mut source, &command).await {
                // Only its time limit would end a wait that misses the end of the connection.
                let is_noticed = !error.to_string().contains("doesn't answer");
                assert!(
                    matches!(error, SourceError::Unavailable(_)) && is_noticed,
                    "{queue}, {command}: {error}"
                );
                source.connect(&Positions::new()).await.unwrap();
                take_until(&mut source, &command).await;
            }
            source.disconnect().await;
            if stand_in.count("interruptions").await == before {
                assert!(frames > 5, "a message took only {frames} frames");
                break;
            }
        }
    }
}

#[tokio::test]
async fn idle_links_and_a_lack_of_sessions_are_no_error_of_a_consumer() {
    let stand_in = StandIn::start().await;
    for (queue, command) in [(QUEUE, "detach"), (SESSIONS, "timeout")] {
        let mut source = stand_in.client().subscribe(queue).max_sessions(1);
        source.connect(&Positions::new()).await.unwrap();
        stand_in.client().publish(message(queue, "1")).await.unwrap();
        take_until(&mut source, "1").await;
        let disturb = async {
            until("it waits for a session", async || {
                queue == QUEUE || stand_in.count("waiting_links").await == 1
            })
            .await;
            stand_in.command(command).await;
            stand_in.client().publish(message(queue, "2")).await.unwrap();
        };
        tokio::join!(take_until(&mut source, "2"), disturb);
    }
    assert!(stand_in.count("timeouts").await > 0);
}

#[tokio::test]
async fn a_message_that_is_given_up_stays_in_no_buffer() {
    let stand_in = StandIn::start().await;
    let client = stand_in.client();
    client.publish(message(QUEUE, "1")).await.unwrap();
    stand_in.command("silent").await;
    tokio::select! {
        result = client.publish(message(QUEUE, "2")) => panic!("{result:?}"),
        () = until("it has arrived", async || stand_in.count("stored").await == 2) => {}
    }
    until("its connection has ended", async || stand_in.count("connections").await == 0).await;
    client.publish(message(QUEUE, "3")).await.unwrap();
}

#[tokio::test]
async fn tokens_are_renewed_while_nothing_is_sent() {
    let stand_in = StandIn::start().await;
    let token = async || Ok::<_, &str>(Token::new(TOKEN, SystemTime::now() + Duration::from_secs(2)));
    let client = Amqp::service_bus_with_token(&stand_in.connection_string(""), token).unwrap();
    client.publish(message(QUEUE, "1")).await.unwrap();
    until("the publisher has renewed it twice", async || stand_in.count("tokens").await >= 3).await;
    let mut source = client.subscribe(QUEUE);
    drop(client);
    until("the publisher has gone", async || stand_in.count("connections").await == 0).await;
    let before = stand_in.count("tokens").await;
    source.connect(&Positions::new()).await.unwrap();
    until("the consumer has renewed it", async || stand_in.count("tokens").await >= before + 2).await;
    take_until(&mut source, "1").await;

    let failing =
        Amqp::service_bus_with_token(&stand_in.connection_string(""), async || Err("no identity")).unwrap();
    let Err(PublishError::Unavailable(error)) = failing.publish(message(QUEUE, "2")).await else {
        panic!("it waits")
    };
    assert!(error.to_string().contains("no identity"), "{error}");
}

#[tokio::test]
async fn the_function_for_tokens_is_called_again_only_if_its_token_is_refused() {
    let (stand_in, calls) = (StandIn::start().await, Arc::new(AtomicU32::new(0)));
    let counter = calls.clone();
    let token = move || {
        let text = if counter.fetch_add(1, SeqCst) == 0 { "valid-until-0" } else { TOKEN };
        std::future::ready(Ok::<_, &str>(Token::new(text, SystemTime::now() + Duration::from_hours(1))))
    };
    let client =
        Amqp::service_bus_with_token(&stand_in.connection_string(""), token).unwrap().topic(TOPIC, "mailer");
    client.publish(message(TOPIC, "1")).await.unwrap();
    assert_eq!((problem(&client, TOPIC).await, calls.load(SeqCst)), (String::new(), 2));
}

/// The message needs longer than a consumer waits for a session that is empty.
#[tokio::test]
async fn a_large_message_of_a_session_arrives_on_a_slow_network() {
    let (stand_in, payload) = (StandIn::start().await, "1".repeat(240_000));
    stand_in.client().publish(message(SESSIONS, &*payload)).await.unwrap();
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let text = format!("Endpoint=sb://{};{KEY};UseDevelopmentEmulator=true", proxy.local_addr().unwrap());
    tokio::spawn(async move {
        let (mut from_client, mut to_client) = proxy.accept().await.unwrap().0.into_split();
        let (mut from_server, mut to_server) =
            TcpStream::connect(("127.0.0.1", stand_in.port)).await.unwrap().into_split();
        tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
        let mut part = [0; 4_000];
        while let Ok(length @ 1..) = from_server.read(&mut part).await {
            drop(to_client.write_all(&part[..length]).await);
            tokio::time::sleep(Duration::from_micros(length as u64 * 27)).await;
        }
        drop(stand_in);
    });
    let mut source = Amqp::service_bus(&text).unwrap().subscribe(SESSIONS).max_sessions(2);
    source.connect(&Positions::new()).await.unwrap();
    take_until(&mut source, &payload).await;
}

/// A finished signature for the whole namespace, made by OpenSSL.
fn signature(expires: u64) -> String {
    let mut openssl = Command::new("openssl");
    openssl.args(["dgst", "-sha256", "-binary", "-hmac", KEY.split_once("SharedAccessKey=").unwrap().1]);
    let mut openssl = openssl.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    write!(openssl.stdin.take().unwrap(), "sb%3a%2f%2f127.0.0.1\n{expires}").unwrap();
    let signature = BASE64_STANDARD.encode(openssl.wait_with_output().unwrap().stdout);
    let signature: String = url::form_urlencoded::byte_serialize(signature.as_bytes()).collect();
    format!(
        "SharedAccessSignature=SharedAccessSignature sr=sb%3a%2f%2f127.0.0.1&sig={signature}&se={expires}&skn=all"
    )
}

#[tokio::test]
async fn a_login_that_cannot_work_is_an_error_at_the_start() {
    let stand_in = StandIn::start().await;
    let client =
        |login: &str| Amqp::service_bus(&stand_in.connection_string(login)).unwrap().topic(TOPIC, "mailer");
    let only_sends = "SharedAccessKeyName=send;SharedAccessKey=c2VuZCBvbmx5";
    for (login, expected) in [
        ("SharedAccessKeyName=all;SharedAccessKey=hunter", "401"),
        (&signature(1), "has expired"),
        (only_sends, "allow it to receive"),
    ] {
        let refused = client(login).subscribe(QUEUE).connect(&Positions::new()).await;
        let Err(SourceError::Rejected(refused)) = refused else { panic!("{expected}: {refused:?}") };
        for error in [problem(&client(login), TOPIC).await, refused.to_string()] {
            assert!(
                error.contains(expected) && !error.contains("hunter") && !error.contains("sig="),
                "{error}"
            );
        }
    }
    assert!(problem(&client(&format!("{KEY};EntityPath={QUEUE}")), TOPIC).await.contains("only for"));
    assert_eq!(problem(&client(&signature(4_102_444_800)), TOPIC).await, "");
    assert_eq!(problem(&client(only_sends).queue(QUEUE), QUEUE).await, "");
}

#[tokio::test]
async fn only_the_emulator_works_without_tls() {
    let files =
        ["certificate", "key"].map(|name| std::env::temp_dir().join(unique_name(module_path!()) + name));
    let mut openssl = Command::new("openssl");
    openssl.args([
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:P-256",
        "-nodes",
        "-subj",
        "/CN=stand-in",
    ]);
    openssl.args(["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]);
    assert!(
        openssl.arg("-out").arg(&files[0]).arg("-keyout").arg(&files[1]).output().unwrap().status.success()
    );
    let stand_in = StandIn::start_with(&files).await;
    let client = Amqp::service_bus(&format!("Endpoint=sb://127.0.0.1:{};{KEY}", stand_in.port)).unwrap();
    let error = client.publish(message(QUEUE, "1")).await.unwrap_err().to_string();
    assert!(error.contains("TLS has failed"), "{error}");
    let client = client.trust(&std::fs::read_to_string(&files[0]).unwrap());
    client.publish(message(QUEUE, "1")).await.unwrap();
    assert!(rustls::crypto::CryptoProvider::get_default().is_none());
    files.iter().try_for_each(std::fs::remove_file).unwrap();
}

#[tokio::test]
async fn a_disabled_subscription_stops_neither_the_publisher_nor_the_start_of_its_consumer() {
    let stand_in = StandIn::start().await;
    stand_in.command(&format!("disable {TOPIC}/subscriptions/mailer")).await;
    let client = stand_in.client().topic(TOPIC, "mailer");
    assert_eq!(problem(&client, TOPIC).await, "");
    publish(publication(client.clone(), TOPIC), &[numbered(1)]).await;
    let refusals = stand_in.count("disabled").await;
    let enable = async {
        until("the consumer has retried", async || stand_in.count("disabled").await > refusals + 1).await;
        stand_in.command("disable").await;
    };
    let service = Service::default();
    tokio::join!(service.run_until(client.subscribe_to_topic(TOPIC, "mailer"), 1), enable);
}

#[tokio::test]
async fn a_disabled_queue_or_topic_is_an_outage() {
    let stand_in = StandIn::start().await;
    for (destination, stored) in [(QUEUE, 1), (TOPIC, 2)] {
        stand_in.command(&format!("disable {destination}")).await;
        let client = stand_in.client().topic(TOPIC, "mailer");
        assert_eq!(problem(&client, destination).await, "");
        assert!(problem(&client.clone().topic(TOPIC, "missing"), TOPIC).await.contains("doesn't exist"));
        let store = MemoryStore::default();
        store.append_envelopes(&[numbered(1)]).unwrap();
        let router = Router::builder().publish(publication(client, destination)).build().unwrap();
        let relay = Running::start(Relay::new(store.clone(), router).with_config(fast()));
        until("the event waits", async || {
            store.rows()[0].last_error.as_ref().is_some_and(|(_, error)| error.contains("is disabled"))
        })
        .await;
        stand_in.command("disable").await;
        until("it is published", async || stand_in.count("stored").await == stored).await;
        relay.stop().await;
        assert_eq!(store.rows()[0].attempts, 1);
    }
}
