use super::{Counter, Mailer, PingSent, accept, accept_ping};
use outbox_core::{
    EventName, HandlerError, OutboxEvent, Relay, Router, RouterBuilder, RouterError, State,
    publish::Publication,
    testing::{MemoryBroker, MemoryStore},
};
use outbox_seaorm::StartOptions;
use outbox_tests::database::connect;
use outbox_tests::events::{NoteTaken, OrderPlaced};
use std::{any::type_name, time::Duration};

async fn mail(_: OrderPlaced, State(_): State<Mailer>) -> Result<(), HandlerError> {
    Ok(())
}

/// The errors of a router.
fn errors(builder: RouterBuilder) -> Vec<String> {
    builder.build().unwrap_err().errors().iter().map(ToString::to_string).collect()
}

fn here(line: u32) -> String {
    format!("{}:{line}", file!())
}

#[test]
fn duplicate_handler_ids_are_refused_with_both_locations() {
    let (builder, first) = (Router::builder().on("mail.confirm-order", accept), line!());
    let (builder, second) = (builder.state(Mailer("smtp")).on("mail.confirm-order", mail), line!());
    let text = format!(
        "handler id \"mail.confirm-order\" is used twice, at {} and at {}; give each handler and publication its own id",
        here(first),
        here(second)
    );
    assert_eq!(errors(builder), [text]);
}

#[test]
fn the_id_of_a_discovered_handler_cannot_be_reused() {
    let (builder, line) = (Router::builder().discover().on("router-tests.accept-ping", accept), line!());
    let declared = include_str!("mod.rs").lines().position(|line| line.starts_with("async fn accept_ping"));
    let (module, declared) = (file!().replace("build.rs", "mod.rs"), declared.unwrap() + 1);
    let text = format!(
        "handler id \"router-tests.accept-ping\" is used twice, at {module}:{declared} and at {}; give each handler and publication its own id",
        here(line)
    );
    assert_eq!(errors(builder), [text]);
}

#[test]
fn a_missing_state_is_refused() {
    let (builder, line) = (Router::builder().on("mail.confirm-order", mail), line!());
    let state = type_name::<Mailer>();
    let text = format!(
        "handler \"mail.confirm-order\" ({}) needs a state of type {state}, but the router has none of exactly this type; add `.state::<{state}>(...)`",
        here(line)
    );
    assert_eq!(errors(builder), [text]);
    assert!(Router::builder().on("mail.confirm-order", mail).state(Mailer("smtp")).build().is_ok());
}

#[test]
fn duplicate_states_are_refused() {
    let (builder, line) = (Router::builder().state(Mailer("smtp")).state(Mailer("other")), line!());
    let text = format!(
        "the router was given a second state of type {} at {}; wrap one of the two in its own type",
        type_name::<Mailer>(),
        here(line)
    );
    assert_eq!(errors(builder), [text]);
}

#[test]
fn a_pattern_in_discover_only_is_an_error_that_asks_for_exact_ids() {
    let (builder, line) = (Router::builder().discover_only(["router-tests.*"]), line!());
    let text = format!(
        "\"router-tests.*\" at {} is a pattern, but `discover_only`, `expect`, `max_running` and `timeout` take exact ids; name each handler",
        here(line)
    );
    assert_eq!(errors(builder), [text]);
}

#[test]
fn an_expected_handler_that_is_not_linked_is_an_error() {
    let ids = ["router-tests.report-ping", "search.index-order", "router-tests.accept-ping"];
    let (builder, line) = (Router::builder().expect(ids).discover(), line!());
    let text = format!(
        "handler \"search.index-order\", expected at {}, is not registered; correct the id, or call `.discover()`, and if its crate isn't linked, add `use that_crate as _;`",
        here(line)
    );
    assert_eq!(errors(builder), [text]);
    // `discover_only` expects its handlers, and registers no others.
    assert_eq!(errors(Router::builder().discover_only(ids)).len(), 1);
    let router = Router::builder().discover_only(["router-tests.accept-ping"]).build().unwrap();
    assert_eq!(router.handlers().collect::<Vec<_>>(), [(PingSent::EVENT_TYPE, "router-tests.accept-ping")]);
    // Without `discover()` all of them are missing.
    assert_eq!(errors(Router::builder().expect(ids)).len(), 3);
}

#[outbox_tests::test]
async fn a_relay_does_not_start_if_a_handler_was_forgotten() {
    let publishing = || {
        let pings = Publication::new("broker.pings", MemoryBroker::default()).event::<PingSent>();
        Router::builder().publish(pings)
    };
    let run = async |builder: RouterBuilder| {
        let relay = Relay::new(MemoryStore::default(), builder.build().unwrap());
        relay.run(std::future::ready(())).await.map_err(|error| error.to_string())
    };
    let error = run(publishing()).await.unwrap_err();
    for id in ["accept-ping", "report-ping"] {
        let text = format!("\n  - router-tests.ping-sent.v3: \"router-tests.{id}\" (");
        assert!(error.contains(&text), "{error}");
    }
    let pass = Relay::new(MemoryStore::default(), publishing().build().unwrap()).pass().await;
    assert_eq!(pass.unwrap_err().to_string(), error);
    // Each of these is a decision.
    let mut of_a_test =
        outbox_core::testing::TestRelay::new(MemoryStore::default(), publishing().build().unwrap());
    of_a_test.drain().await.assert_all_dispatched();
    assert_eq!(run(publishing().discover()).await, Ok(()));
    assert_eq!(run(publishing().discover_only([])).await, Ok(()));
    assert_eq!(run(Router::builder().on("mail.confirm-order", accept)).await, Ok(()), "another event");
}

#[test]
fn invalid_handler_ids_are_refused() {
    let (builder, first) = (Router::builder().on("Mail", accept), line!());
    let long = format!("mail.{}", "x".repeat(196));
    let (builder, second) = (builder.on(&long, accept), line!());
    let counter = Counter::default();
    let (builder, third) = (builder.on("stats.count_orders", counter.handler()), line!());
    let example = "is invalid: use two or more lowercase kebab-case segments, such as \"mail.confirm-order\"";
    let expected = [
        format!("handler id \"Mail\" ({}) {example}", here(first)),
        format!(
            "handler id \"{long}\" ({}) is invalid: it has 201 bytes; shorten it to at most 200",
            here(second)
        ),
        format!("handler id \"stats.count_orders\" ({}) {example}", here(third)),
    ];
    assert_eq!(errors(builder), expected);
}

#[test]
fn a_time_limit_must_be_valid_and_belong_to_a_handler() {
    let publication = Publication::new("broker.orders", MemoryBroker::default()).event::<OrderPlaced>();
    let builder = Router::builder().on("mail.confirm-order", accept).publish(publication);
    let builder = builder.timeout("mail.confirm-order", Duration::ZERO);
    let builder = builder.timeout("broker.orders", Duration::from_secs(1));
    let errors = errors(builder.timeout("mail.unknown", Duration::from_secs(1)));
    let expected =
        ["more than zero and at most 24 h, it is 0ns", "publications have a fixed one", "is not registered"];
    assert_eq!(errors.len(), expected.len(), "{errors:#?}");
    for (error, text) in errors.iter().zip(expected) {
        assert!(error.contains(text), "{error}");
    }
}

#[test]
fn an_ignored_event_must_not_have_a_handler() {
    let builder = Router::builder().on("mail.confirm-order", accept);
    let line = line!() + 1;
    let builder = builder.ignore::<OrderPlaced>();
    let [text] = &errors(builder)[..] else { panic!("one error") };
    assert!(text.contains("event orders.order-placed.v1 is ignored at"), "{text}");
    assert!(text.contains(&format!(":{line}")) && text.contains("\"mail.confirm-order\""), "{text}");
}

/// Checks only the message: two such types would break all other routers of this test binary.
#[test]
fn two_types_with_one_event_name_are_reported_with_their_locations() {
    let types = ["shop::Placed (src/a.rs:1)", "billing::Placed (src/b.rs:2)"].map(str::to_owned);
    let error = RouterError::DuplicateEvent { event: EventName::new("orders.order-placed", 1), types };
    assert_eq!(
        error.to_string(),
        "event orders.order-placed.v1 is declared by two types, shop::Placed (src/a.rs:1) and billing::Placed (src/b.rs:2), so stored rows are ambiguous; rename one of them"
    );
}

#[test]
fn all_errors_are_reported_at_once() {
    let builder = Router::builder()
        .state(Mailer("smtp"))
        .state(Mailer("other"))
        .on("Mail", accept)
        .on("stats.number-orders", accept)
        .on("stats.number-orders", accept)
        .on("mail.report-lost", |_: OrderPlaced, _: State<u8>| async { Ok::<_, HandlerError>(()) })
        .expect(["search.index-order"]);
    let error = builder.build().unwrap_err();
    let found = error.errors();
    assert!(
        matches!(
            found,
            [
                RouterError::DuplicateState { .. },
                RouterError::InvalidId { .. },
                RouterError::MissingState { .. },
                RouterError::DuplicateHandler { .. },
                RouterError::NotLinked { .. },
            ]
        ),
        "{found:#?}"
    );
    let text = error.to_string();
    let (head, rest) = text.split_once('\n').unwrap();
    assert_eq!(head, "the router cannot be built:");
    assert!(rest.lines().all(|line| line.starts_with("  - ")) && rest.lines().count() == 5, "{text}");
    assert_eq!(text.matches(&format!("{}:", file!())).count(), 6, "each with its location: {text}");
}

#[test]
fn discovering_twice_registers_once() {
    let router = Router::builder().discover().discover().build().unwrap();
    let pings: Vec<_> =
        router.handlers().filter(|(event, _)| *event == PingSent::EVENT_TYPE).map(|(_, id)| id).collect();
    assert_eq!(pings, ["router-tests.accept-ping", "router-tests.report-ping"]);
}

#[test]
fn routes_are_sorted_and_unique() {
    let router = Router::builder()
        .on("pings.accept-again", accept_ping)
        .on("notes.keep-note", |_: NoteTaken| async { Ok::<_, HandlerError>(()) })
        .on("mail.confirm-order", accept)
        .on("search.index-order", accept)
        .build()
        .unwrap();
    let route = |event_type, event_version| EventName::new(event_type, event_version);
    // A type reads only its own version, so earlier versions are not routes.
    let expected =
        [route("notes.note-taken", 1), route("orders.order-placed", 1), route("router-tests.ping-sent", 3)];
    assert_eq!(router.routes(), expected);
    assert_eq!(
        router.handlers().collect::<Vec<_>>(),
        [
            ("notes.note-taken", "notes.keep-note"),
            ("orders.order-placed", "mail.confirm-order"),
            ("orders.order-placed", "search.index-order"),
            ("router-tests.ping-sent", "pings.accept-again"),
        ]
    );
    assert_eq!(Router::builder().build().unwrap().routes(), [] as [EventName; 0]);
}

#[outbox_tests::test]
async fn discover_only_replaces_the_default_of_running_all_handlers() {
    const ACCEPT: &str = "router-tests.accept-ping";
    let db = connect("sqlite::memory:", 1).await;
    let ids = async |options: StartOptions| {
        let relay = options.test_relay(&db).await.unwrap();
        relay.router().handlers().map(|(_, id)| id.to_owned()).collect::<Vec<_>>()
    };
    let all = ids(StartOptions::new()).await;
    assert!(all.len() > 1);
    assert_eq!(ids(StartOptions::new().router(|router| router.discover_only([ACCEPT]))).await, [ACCEPT]);
    assert_eq!(
        ids(StartOptions::new().router(|router| router.discover_only([ACCEPT]).discover())).await,
        all
    );
}

#[outbox_tests::test]
async fn a_handler_that_discover_only_leaves_out_can_be_retired_and_its_event_ignored() {
    let db = connect("sqlite::memory:", 1).await;
    let staging = |router: RouterBuilder| router.ignore::<PingSent>().retired("router-tests.accept-ping");
    let options = StartOptions::new().router(|router| staging(router.discover_only([])));
    options.start(&db).await.unwrap().shutdown().await.unwrap();
    let options =
        StartOptions::new().router(|router| staging(router.discover_only(["router-tests.accept-ping"])));
    let error = options.start(&db).await.unwrap_err().to_string();
    assert!(
        error.contains("accept-ping") && error.contains("is ignored") && !error.contains("report-ping"),
        "{error}"
    );
}
