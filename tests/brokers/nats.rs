use async_nats::jetstream::{
    Context, new as jetstream,
    stream::{Config, DiscardPolicy, StorageType},
};
use futures_util::StreamExt;
use outbox_core::{
    Envelope, ErrorClass, Relay, RelayConfig, Router, RouterBuilder, Status,
    consume::{Positions, Source},
    publish::{Publication, PublishError, Publisher},
    testing::{MemoryStore, TestRelay},
};
use outbox_nats::Nats;
use outbox_seaorm::{StartError, StartOptions};
use outbox_tests::{
    database::connect,
    events::{NoteTaken, OrderNumbered, placed, placed_many},
    proxy::Proxy,
    receiving::{numbered, publication, publish_accepting},
    running::Running,
    wait::until,
};

pub(super) fn url() -> String {
    std::env::var("OUTBOX_TEST_NATS_URL").expect("OUTBOX_TEST_NATS_URL is not set; run scripts/test.sh")
}

/// A stream with the name and the subject of a test.
pub(super) async fn stream(name: &str, config: Config) -> Context {
    let context = jetstream(async_nats::connect(url()).await.unwrap());
    drop(context.delete_stream(name).await);
    let subjects = vec![name.to_owned()];
    context.create_stream(Config { name: name.to_owned(), subjects, ..config }).await.unwrap();
    context
}

async fn payloads(context: &Context, name: &str) -> Vec<String> {
    let mut stream = context.get_stream(name).await.unwrap();
    let last = stream.info().await.unwrap().state.last_sequence;
    let mut payloads = Vec::new();
    for sequence in 1..=last {
        let message = stream.get_raw_message(sequence).await.unwrap();
        payloads.push(String::from_utf8(message.payload.to_vec()).unwrap());
    }
    payloads
}

fn publishing(nats: Nats, subject: &str) -> RouterBuilder {
    let publication = Publication::new("tests.nats", nats).events("*").to(subject);
    Router::builder().discover_only([]).publish(publication)
}

#[tokio::test]
async fn a_stream_receives_cloud_events_with_the_message_id() {
    let context = stream("tests-event", Config::default()).await;
    let store = MemoryStore::default();
    let event = Envelope::new(&OrderNumbered { number: 1 })
        .unwrap()
        .with_aggregate("order", "Ä 7")
        .with_header("tenant id", "two\nlines");
    store.append_envelopes(std::slice::from_ref(&event)).unwrap();
    let nats = Nats::new(&url()).unwrap();
    let router = publishing(nats, "tests-event").build().unwrap();
    TestRelay::new(store, router).drain().await.assert_all_dispatched();
    let message = context.get_stream("tests-event").await.unwrap().get_raw_message(1).await.unwrap();
    let header =
        |name: &str| message.headers.get(name).unwrap_or_else(|| panic!("{name}")).as_str().to_owned();
    let id = event.message_id.to_string();
    assert_eq!(header("ce-id"), id);
    assert_eq!(header("ce-subject"), "order/%C3%84%207");
    assert_eq!([header("ce-datacontenttype"), header("tenant%20id")], ["application/json", "two%0Alines"]);
    assert_eq!(&*message.payload, event.payload.as_bytes());
}

#[tokio::test]
async fn a_relay_does_not_start_with_a_stream_that_is_missing_or_can_lose_messages() {
    let full = Config { max_messages: 5, discard: DiscardPolicy::Old, ..Config::default() };
    stream("tests-full", full).await;
    stream("tests-memory", Config { storage: StorageType::Memory, ..Config::default() }).await;
    stream(
        "tests-subject",
        Config { max_messages_per_subject: 1, discard: DiscardPolicy::New, ..Config::default() },
    )
    .await;
    let nats = Nats::new(&url()).unwrap();
    let start = |nats: &Nats, subject: &str| {
        let relay = Relay::new(MemoryStore::default(), publishing(nats.clone(), subject).build().unwrap());
        async move { relay.run(std::future::ready(())).await }
    };
    for (subject, problem, remedy) in [
        ("tests-missing", "no stream stores these messages", "nats stream add"),
        (
            "tests-full",
            "stream-discards-old:tests-full: a full stream drops old messages",
            "set `discard` to `new`",
        ),
        ("tests-subject", "`max_msgs_per_subject`", "`discard_new_per_subject`"),
        ("tests-memory", "stream-in-memory:tests-memory", "use file storage"),
        ("tests.*", "isn't a valid subject", "without wildcards"),
    ] {
        let error = start(&nats, subject).await.unwrap_err().to_string();
        assert!(error.contains(problem) && error.contains(remedy), "{error}");
    }
}

#[tokio::test]
async fn a_stream_gets_events_only_if_each_of_its_risks_is_accepted() {
    let name = "tests-risks";
    stream(name, Config { storage: StorageType::Memory, max_messages: 5, ..Config::default() }).await;
    let (memory, discards) = ("stream-in-memory:tests-risks", "stream-discards-old:tests-risks");
    let publication = || publication(Nats::new(&url()).unwrap(), name);
    for (accepted, missing) in [(memory, discards), (discards, memory)] {
        let router = Router::builder().accept_risk(accepted).publish(publication()).build().unwrap();
        let error = Relay::new(MemoryStore::default(), router).run(async {}).await.unwrap_err().to_string();
        assert!(error.ends_with(&format!("\nOUTBOX_ACCEPT_RISKS={missing}")), "{error}");
    }
    publish_accepting(&format!("{memory},{discards}"), publication(), &[numbered(1)]).await;
}

/// The test runs itself again, with the environment variable that the refusal prints.
#[tokio::test]
async fn the_environment_accepts_the_risk_of_a_stream() {
    let name = "tests-variable";
    stream(name, Config { storage: StorageType::Memory, ..Config::default() }).await;
    let publication = || publication(Nats::new(&url()).unwrap(), name);
    let options = StartOptions::new().router(|router| router.discover_only([]).publish(publication()));
    let started = options.start(&connect("sqlite::memory:", 1).await).await;
    if std::env::var_os("OUTBOX_ACCEPT_RISKS").is_some() {
        started.unwrap().shutdown().await.unwrap();
        publish_accepting("", publication(), &[numbered(1)]).await;
    } else {
        let Err(StartError::Risks(risks)) = started else { panic!("the risk isn't refused") };
        let text = risks.to_string();
        let (variable, value) = text.lines().last().unwrap().split_once('=').unwrap();
        let mut again = std::process::Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", "nats::the_environment_accepts_the_risk_of_a_stream"]).env(variable, value);
        let output = String::from_utf8(again.output().unwrap().stdout).unwrap();
        assert!(output.contains(" 1 passed"), "{output}");
    }
}

#[tokio::test]
async fn one_command_creates_a_stream_for_all_missing_subjects() {
    let nats = Nats::new(&url()).unwrap();
    let subjects = ["tests-absent.a", "tests-absent.b", "tests-other"].map(str::to_owned);
    let problems = nats.check(&subjects).await.unwrap();
    let commands: Vec<_> = problems.iter().map(|problem| problem.fix().split('`').nth(1).unwrap()).collect();
    let both = "nats stream add tests-absent --subjects tests-absent.a,tests-absent.b";
    assert_eq!(commands, [both, both, "nats stream add tests-other --subjects tests-other"]);
}

#[tokio::test]
async fn a_missing_stream_is_created_only_on_request() {
    let context = jetstream(async_nats::connect(url()).await.unwrap());
    drop(context.delete_stream("tests-declared").await);
    let nats = Nats::new(&url()).unwrap().declare();
    for subject in ["tests-declared.a", "tests-declared.b"] {
        let relay = Relay::new(MemoryStore::default(), publishing(nats.clone(), subject).build().unwrap());
        relay.run(std::future::ready(())).await.unwrap();
    }
    let stream = context.get_stream("tests-declared").await.unwrap();
    assert_eq!(stream.cached_info().config.subjects, ["tests-declared", "tests-declared.>"]);
    drop(context.delete_stream("tests-declared").await);
    nats.subscribe("mail", "tests-declared").connect(&Positions::new()).await.unwrap();
}

#[tokio::test]
async fn a_message_that_is_too_large_is_a_dead_letter_and_delays_no_other() {
    let config = Config { max_message_size: 1_000, ..Config::default() };
    let context = stream("tests-large", config).await;
    let store = MemoryStore::default();
    let mut events = placed_many(20);
    events.insert(10, Envelope::new(&NoteTaken { text: "x".repeat(2_000) }).unwrap());
    // More than the server accepts.
    events.insert(5, Envelope::new(&NoteTaken { text: "x".repeat(1_048_500) }).unwrap());
    store.append_envelopes(&events).unwrap();
    let router = publishing(Nats::new(&url()).unwrap(), "tests-large").build().unwrap();
    let report = TestRelay::new(store, router).drain().await;
    report.assert_dead(2);
    for row in report.left.rows() {
        let (class, error) = row.last_error.clone().unwrap();
        assert_eq!(class, ErrorClass::Terminal);
        assert!(error.contains("bytes"), "{error}");
    }
    assert_eq!(payloads(&context, "tests-large").await.len(), 20);
}

#[tokio::test]
async fn a_lost_connection_costs_no_attempt_and_events_of_a_key_stay_in_order() {
    let context = stream("tests-cut", Config::default()).await;
    let proxy = Proxy::before(&url()).await;
    let store = MemoryStore::default();
    let numbered = |number| Envelope::new(&OrderNumbered { number }).unwrap().with_aggregate("order", "1");
    store.append_envelopes(&(1..=300).map(numbered).collect::<Vec<_>>()).unwrap();
    let nats = Nats::new(&proxy.url).unwrap();
    let router = publishing(nats, "tests-cut").build().unwrap();
    let running = Running::start(Relay::new(store.clone(), router).with_config(RelayConfig::default()));
    let dispatched = || store.rows().iter().filter(|row| row.status == Status::Dispatched).count();
    for count in [50, 100] {
        until("some are published", || async { dispatched() >= count }).await;
        proxy.cut();
        until("the relay has noticed it", || async {
            store.rows().iter().any(|row| row.status == Status::Pending && row.last_error.is_some())
        })
        .await;
        proxy.fix();
    }
    until("all are published", || async { dispatched() == 300 }).await;
    running.stop().await;
    assert!(store.rows().iter().all(|row| row.attempts == 1), "an outage uses no attempts");
    let expected: Vec<_> = (1..=300).map(|number| format!("{{\"number\":{number}}}")).collect();
    assert_eq!(payloads(&context, "tests-cut").await, expected, "the server drops repeated messages");
}

#[tokio::test]
async fn invalid_and_unreachable_addresses_are_errors_that_show_no_password() {
    let error = Nats::new("nats://ann:secret@127.0.0.1:port").unwrap_err();
    assert!(matches!(&error, PublishError::Rejected(_)), "a retry can't help: {error}");
    let text = error.to_string();
    assert!(text.starts_with("an address of a NATS server is invalid") && !text.contains("secret"), "{text}");
    let error = Nats::new("nats://ann:secret@127.0.0.1:9").unwrap().check(&[]).await.unwrap_err();
    let error = format!("{error:?}");
    assert!(error.starts_with("the broker is unavailable: "), "`main` prints it so: {error}");
    assert!(error.contains("can't connect to NATS at 127.0.0.1:9") && !error.contains("secret"), "{error}");
    let store = MemoryStore::default();
    store.append_envelopes(&[placed(1)]).unwrap();
    let nats = Nats::new("127.0.0.1:9").unwrap();
    let running = Running::start(Relay::new(store.clone(), publishing(nats, "tests").build().unwrap()));
    until("the row waits", || async { store.rows()[0].last_error.is_some() }).await;
    running.stop().await;
    assert_eq!((store.rows()[0].status, store.rows()[0].attempts), (Status::Pending, 0));
}

#[tokio::test]
async fn a_subscription_continues_at_its_position_after_the_server_has_lost_it() {
    let context = stream("tests-lost", Config::default()).await;
    let publish = async || context.publish("tests-lost", "{}".into()).await.unwrap().await.unwrap().sequence;
    assert_eq!((publish().await, publish().await), (1, 2));
    let mut source = Nats::new(&url()).unwrap().subscribe("mail", "tests-lost");
    source.connect(&Positions::new()).await.unwrap();
    while source.positions().into_values().next() != Some(3) {
        source.receive(10).await.unwrap();
    }
    let positions = source.positions();
    source.connect(&positions).await.unwrap();
    let stream = context.get_stream("tests-lost").await.unwrap();
    while let Some(consumer) = stream.consumer_names().next().await {
        drop(stream.delete_consumer(&consumer.unwrap()).await);
    }
    assert_eq!(publish().await, 3);
    let received = if let Ok(received) = source.receive(10).await {
        received
    } else {
        source.connect(&positions).await.unwrap();
        source.receive(10).await.unwrap()
    };
    let offsets: Vec<_> = received.iter().map(|message| message.position.as_ref().unwrap().offset).collect();
    assert_eq!(offsets, [3]);
}
