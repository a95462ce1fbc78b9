//! The states, rights and limits of AWS. Emulators have no rights and never throttle, so a scripted server answers.

use super::{
    aws::{drain, message, start_accepting, start_error},
    brokers::aws::{arn, events, sns, sqs},
};
use axum::http::{HeaderMap, StatusCode};
use outbox_aws::{EventBridge, Sns, Sqs};
use outbox_core::{
    Relay, Status,
    consume::{Positions, Source},
    publish::{PublishError, Publisher},
    testing::MemoryStore,
};
use outbox_tests::{
    events::placed_many,
    log::Log,
    receiving::{in_any_order, publication},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fmt::Write as _,
    sync::{Arc, Mutex},
    time::Duration,
};

/// The answer of SQS to a login that may not see a queue.
const HIDDEN: &str = "!QueueDoesNotExist The specified queue does not exist or you do not have access to it.";
const DENIED: &str = "!AccessDeniedException no";
const THROTTLED: &str = "!ThrottlingException Rate exceeded";
const SILENCE: &str = "no answer";

/// An account whose queues, topics and buses work, until a test sets other answers.
#[derive(Clone)]
struct Account {
    url: String,
    /// By operation, or by operation and page or rule. `!CODE TEXT` is an error.
    answers: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Account {
    async fn with(answers: &[(&str, &str)]) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let account =
            Self { url: format!("http://{}", listener.local_addr().unwrap()), answers: Arc::default() };
        account.set(&[
            ("GetQueueUrl", r#"{"QueueUrl": "http://127.0.0.1/queue"}"#),
            ("GetQueueAttributes", "{}"),
            ("DescribeEventBus", "{}"),
            ("ListRules", &rules(&["ENABLED"], None)),
            ("ListTargetsByRule", r#"{"Targets": [{"Id": "1", "Arn": "arn:queue"}]}"#),
            ("GetTopicAttributes", &attributes(&[("SubscriptionsConfirmed", "1")])),
            ("ListSubscriptionsByTopic", &subscription("arn:subscription", "")),
        ]);
        account.set(answers);
        let server = account.clone();
        let serve = async move |headers: HeaderMap, body: String| {
            let answer = match headers.get("x-amz-target") {
                Some(target) => {
                    server.answer_json(target.to_str().unwrap().split_once('.').unwrap().1, &body)
                }
                None => server.answer_xml(&body),
            };
            if answer.1 == SILENCE { std::future::pending().await } else { answer }
        };
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(serve)).into_future());
        account
    }

    fn set(&self, answers: &[(&str, &str)]) {
        let answers = answers.iter().map(|(name, answer)| ((*name).to_owned(), (*answer).to_owned()));
        self.answers.lock().unwrap().extend(answers);
    }

    fn answer(&self, operation: &str, page: Option<&str>) -> Option<String> {
        self.answers.lock().unwrap().get(&format!("{operation}{}", page.unwrap_or_default())).cloned()
    }

    fn answer_json(&self, operation: &str, body: &str) -> (StatusCode, String) {
        let request: Value = serde_json::from_str(body).unwrap();
        let of_rule = request["Rule"].as_str().and_then(|rule| self.answer(operation, Some(rule)));
        let answer = of_rule.or_else(|| self.answer(operation, request["NextToken"].as_str()));
        let answer = answer.unwrap_or_else(|| {
            let sent = |entry: &Value| json!({ "Id": entry["Id"], "EventId": "1", "MessageId": "1" });
            let all: Vec<_> = request["Entries"].as_array().unwrap().iter().map(sent).collect();
            json!({ "Entries": all, "Successful": all, "Failed": [] }).to_string()
        });
        match error(&answer) {
            Some((code, text)) => {
                (StatusCode::BAD_REQUEST, json!({ "__type": code, "message": text }).to_string())
            }
            None => (StatusCode::OK, answer),
        }
    }

    fn answer_xml(&self, body: &str) -> (StatusCode, String) {
        let form: BTreeMap<_, _> = url::form_urlencoded::parse(body.as_bytes()).collect();
        let name = &form["Action"];
        let answer = self.answer(name, form.get("NextToken").map(|page| &**page)).unwrap_or_else(|| {
            let ids = form.iter().filter(|(field, _)| field.rsplit('.').next() == Some("Id"));
            let sent: Vec<_> = ids.map(|(_, id)| format!("<member><Id>{id}</Id></member>")).collect();
            format!("<Successful>{}</Successful>", sent.concat())
        });
        match error(&answer) {
            Some((code, text)) => (
                StatusCode::BAD_REQUEST,
                format!(
                    "<ErrorResponse><Error><Code>{code}</Code><Message>{text}</Message></Error></ErrorResponse>"
                ),
            ),
            None => (
                StatusCode::OK,
                format!("<{name}Response><{name}Result>{answer}</{name}Result></{name}Response>"),
            ),
        }
    }
}

/// Defines a method that creates a publisher. Without the SDK's retries, which wait for seconds.
macro_rules! publisher {
    ($name:ident, $publisher:ident, $client:ident, $sdk:ident) => {
        impl Account {
            fn $name(&self) -> $publisher {
                let config = $client(&self.url).config().to_builder();
                let config = config.retry_config($sdk::config::retry::RetryConfig::disabled());
                $publisher::new($sdk::Client::from_conf(config.build()))
            }
        }
    };
}

publisher!(queues, Sqs, sqs, aws_sdk_sqs);
publisher!(topics, Sns, sns, aws_sdk_sns);
publisher!(buses, EventBridge, events, aws_sdk_eventbridge);

fn error(answer: &str) -> Option<(&str, &str)> {
    answer.strip_prefix('!')?.split_once(' ')
}

fn rules(states: &[&str], next: Option<&str>) -> String {
    let rule = |state| json!({ "Name": "orders", "State": state, "EventPattern": "{}" });
    json!({ "Rules": states.iter().map(rule).collect::<Vec<_>>(), "NextToken": next }).to_string()
}

fn attributes(all: &[(&str, &str)]) -> String {
    let mut text = String::new();
    for (name, value) in all {
        write!(text, "<entry><key>{name}</key><value>{value}</value></entry>").unwrap();
    }
    format!("<Attributes>{text}</Attributes>")
}

fn subscription(arn: &str, rest: &str) -> String {
    format!("<Subscriptions><member><SubscriptionArn>{arn}</SubscriptionArn></member></Subscriptions>{rest}")
}

fn topic() -> String {
    arn("sns", "orders")
}

/// How many of five events count as published after one pass of a relay.
async fn published(publisher: impl Publisher, destination: &str) -> usize {
    published_accepting("", publisher, destination).await
}

async fn published_accepting(risks: &str, publisher: impl Publisher, destination: &str) -> usize {
    let (store, destination) = (MemoryStore::default(), destination.to_owned());
    store.append_envelopes(&placed_many(5)).unwrap();
    let router = in_any_order().publish(publication(publisher, "").to_each(move |_| destination.clone()));
    Relay::new(store.clone(), router.accept_risk(risks).build().unwrap()).pass().await.unwrap();
    assert!(store.rows().iter().all(|row| row.status != Status::Dead));
    store.rows().iter().filter(|row| row.status == Status::Dispatched).count()
}

/// `expected` is "starts", or a part of the error at the start. The line that this error prints lets the events pass.
async fn has_verdict(publisher: impl Publisher + Clone, destination: &str, expected: &str) {
    let count = published(publisher.clone(), destination).await;
    let start = start_error(publisher.clone(), destination).await;
    assert!(
        start.contains(expected) && count == if expected == "starts" { 5 } else { 0 },
        "{expected}: {count}, {start}"
    );
    if expected != "starts" {
        let (_, risks) = start.split_once("OUTBOX_ACCEPT_RISKS=").unwrap();
        assert_eq!(start_accepting(risks, publisher.clone(), destination).await, "starts");
        assert_eq!(published_accepting(risks, publisher, destination).await, 5);
    }
}

#[tokio::test]
async fn a_topic_gets_events_only_if_it_may_have_a_subscription() {
    let (get, list) = ("GetTopicAttributes", "ListSubscriptionsByTopic");
    let none = attributes(&[("SubscriptionsConfirmed", "0")]);
    let archived = attributes(&[
        ("SubscriptionsConfirmed", "0"),
        ("ArchivePolicy", r#"{"MessageRetentionPeriod":"30"}"#),
    ]);
    let unarchived = attributes(&[("SubscriptionsConfirmed", "0"), ("ArchivePolicy", "{}")]);
    let pending = subscription("PendingConfirmation", "");
    let (first, second) = (subscription("Deleted", "<NextToken>2</NextToken>"), subscription("arn:one", ""));
    for (answers, expected) in [
        (&[(get, &*none), (list, "!AuthorizationError no")][..], "allow `sns:ListSubscriptionsByTopic`"),
        (&[(get, &none), (list, "!Throttled slow")], "it has no subscription"),
        (&[(get, &none), (list, &pending)], "it has no subscription"),
        (&[(get, &unarchived), (list, &pending)], "it has no subscription"),
        (&[(get, "!AuthorizationError no"), (list, &pending)], "it has no subscription"),
        (&[(get, &none), (list, &first), ("ListSubscriptionsByTopic2", &second)], "starts"),
        (&[(get, &archived), (list, &pending)], "starts"),
        (&[(list, "!AuthorizationError no")], "starts"),
        (&[(get, "!AuthorizationError no"), (list, "!AuthorizationError no")], "it can't be checked"),
        (&[(get, "!AuthorizationError no")], "starts"),
    ] {
        let account = Account::with(answers).await;
        for topic in [topic(), arn("sns", "orders.fifo")] {
            has_verdict(account.topics(), &topic, expected).await;
        }
    }
}

#[tokio::test]
async fn a_bus_gets_events_only_if_a_rule_can_pass_them_on() {
    let schedule =
        r#"{"Rules": [{"Name": "nightly", "State": "ENABLED", "ScheduleExpression": "rate(1 day)"}]}"#;
    let (disabled, first) = (rules(&["DISABLED"], None), rules(&["DISABLED"], Some("2")));
    let second = rules(&["DISABLED", "ENABLED_WITH_ALL_CLOUDTRAIL_MANAGEMENT_EVENTS"], None);
    for (answers, expected) in [
        (&[("ListRules", &*disabled)][..], "\"orders\" is disabled"),
        (&[("ListRules", schedule)], "\"nightly\" has only a schedule"),
        (&[("ListTargetsByRule", r#"{"Targets": []}"#)], "\"orders\" has no target"),
        (&[("DescribeEventBus", THROTTLED), ("ListRules", &disabled)], "is disabled"),
        (&[("ListRules", &first), ("ListRules2", &second)], "starts"),
        (&[("ListTargetsByRule", DENIED)], "allow `events:ListTargetsByRule`"),
        (&[("ListTargetsByRule", DENIED)], "bus-unchecked:bus"),
        (&[("DescribeEventBus", DENIED)], "starts"),
    ] {
        let account = Account::with(answers).await;
        has_verdict(account.buses(), "bus", expected).await;
    }
}

#[tokio::test]
async fn a_bus_whose_rules_take_only_the_events_of_aws_is_refused() {
    let (ec2, any) = (json!({ "source": ["aws.ec2"] }), json!({ "detail-type": ["orders.order-placed.v1"] }));
    let refused = "takes only `aws.` sources";
    for (patterns, expected) in [
        (vec![ec2.clone()], refused),
        (
            vec![ec2.clone(), json!({ "source": ["aws.s3", { "prefix": "aws." }, { "wildcard": "aws.*" }] })],
            refused,
        ),
        (vec![json!({ "$or": [ec2, { "source": [{ "equals-ignore-case": "aws.S3" }] }] })], refused),
        (vec![ec2.clone(), any.clone()], "starts"),
        (vec![json!({ "$or": [ec2, any] })], "starts"),
        (vec![json!({ "source": ["aws.ec2", "/orders"] })], "starts"),
        (vec![json!({ "source": [{ "prefix": "" }] })], "starts"),
        (vec![json!({ "source": [{ "anything-but": { "prefix": "aws." } }] })], "starts"),
    ] {
        let rule = |pattern: &Value| json!({ "Name": "own", "State": "ENABLED", "EventPattern": pattern.to_string() });
        let rules = json!({ "Rules": patterns.iter().map(rule).collect::<Vec<_>>() }).to_string();
        has_verdict(Account::with(&[("ListRules", &rules)]).await.buses(), "bus", expected).await;
    }
}

#[tokio::test]
async fn one_visible_target_is_enough_and_its_rule_is_checked_first_next_time() {
    let rules = r#"{"Rules": [{"Name": "Other", "State": "ENABLED"}, {"Name": "Own", "State": "ENABLED"}]}"#;
    let account = Account::with(&[("ListRules", rules), ("ListTargetsByRuleOther", DENIED)]).await;
    let (buses, names) = (account.buses(), ["bus".to_owned()]);
    assert_eq!(buses.check(&names).await.unwrap(), []);
    account.set(&[
        ("ListTargetsByRuleOwn", r#"{"Targets": []}"#),
        ("ListTargetsByRuleOther", r#"{"Targets": []}"#),
    ]);
    assert!(buses.check(&names).await.unwrap()[0].problem().contains("\"Own\" has no target"));
}

const CHECKS: [&str; 5] =
    ["DescribeEventBus", "ListRules", "GetTopicAttributes", "ListSubscriptionsByTopic", "GetQueueAttributes"];

#[outbox_tests::test]
async fn a_throttled_first_check_delays_only_events_that_could_be_lost() {
    async fn all_pass(publisher: impl Publisher, destination: &str) {
        let (log, _guard) = Log::start(tracing::Level::WARN);
        let store = drain(publication(publisher, destination), &placed_many(20)).await;
        assert!(store.rows().iter().all(|row| row.status == Status::Dispatched));
        assert!(log.text().contains("published without a check"), "{}", log.text());
    }
    let account = Account::with(&CHECKS.map(|check| (check, THROTTLED))).await;
    // Only SQS reports by itself that a message goes nowhere.
    assert_eq!(published(account.queues(), "queue").await, 5);
    let (buses, topics) = (account.buses(), account.topics());
    for _ in 0..5 {
        assert_eq!(published(buses.clone(), "bus").await + published(topics.clone(), &topic()).await, 0);
    }
    all_pass(account.queues(), "queue").await;
}

#[tokio::test]
async fn the_last_result_of_a_check_stands_while_checks_fail() {
    let (disabled, none) = (rules(&["DISABLED"], None), attributes(&[("SubscriptionsConfirmed", "0")]));
    let lossy = [("ListRules", &*disabled), ("GetTopicAttributes", &none), ("ListSubscriptionsByTopic", "")];
    for failure in [THROTTLED, "!InternalFailure sorry"] {
        for (answers, expected) in [(&[][..], 5), (&lossy, 0)] {
            let account = Account::with(answers).await;
            let (buses, topics) = (account.buses(), account.topics());
            for _ in 0..5 {
                assert_eq!(published(buses.clone(), "bus").await, expected, "{failure}");
                assert_eq!(published(topics.clone(), &topic()).await, expected, "{failure}");
                account.set(&CHECKS.map(|check| (check, failure)));
            }
        }
    }
}

#[tokio::test]
async fn a_check_that_hangs_ends_before_the_time_limit_of_the_relay() {
    let account = Account::with(&[]).await;
    let (buses, names) = (account.buses(), ["bus".to_owned()]);
    assert_eq!(buses.check(&names).await.unwrap(), []);
    account.set(&[("DescribeEventBus", SILENCE)]);
    tokio::time::pause();
    let check = tokio::time::timeout(Duration::from_secs(9), buses.check(&names)).await;
    assert_eq!(check.expect("it ends in time").unwrap(), []);
}

#[tokio::test]
async fn a_consumer_receives_while_its_count_is_throttled() {
    let answers = [("GetQueueAttributes", THROTTLED), ("ReceiveMessage", r#"{"Messages": [{"Body": "1"}]}"#)];
    let mut source = Account::with(&answers).await.queues().subscribe("queue");
    source.connect(&Positions::new()).await.unwrap();
    assert_eq!(source.receive(1).await.unwrap().len(), 1);
}

#[tokio::test]
async fn an_outage_never_ends_the_wait_for_a_first_check() {
    let buses = Account::with(&CHECKS.map(|check| (check, "!InternalFailure sorry"))).await.buses();
    for _ in 0..5 {
        assert_eq!(published(buses.clone(), "bus").await, 0);
    }
}

#[tokio::test]
async fn a_role_that_may_only_send_is_shown_the_right_and_the_way_without_it() {
    for refusal in [HIDDEN, DENIED] {
        let account = Account::with(&[("GetQueueUrl", refusal), ("GetQueueAttributes", refusal)]).await;
        let queues = account.queues();
        let check = queues.check(&["queue".into()]).await;
        for error in [
            check.map_or_else(|error| error.to_string(), |problems| problems[0].to_string()),
            queues.publish(message("queue", "1")).await.unwrap_err().to_string(),
            queues.subscribe("queue").connect(&Positions::new()).await.unwrap_err().to_string(),
        ] {
            assert!(error.contains("allow `sqs:GetQueueUrl`, or give the queue's URL"), "{error}");
        }
        has_verdict(queues, &format!("{}/123456789012/queue", account.url), "starts").await;
    }
}

#[tokio::test]
async fn a_refused_call_names_its_right_and_holds_up_no_other_destination() {
    for (refusal, rights) in [
        (DENIED, ["`sqs:SendMessage`", "`sns:Publish`", "`events:PutEvents`"]),
        ("!KMSAccessDenied no", ["`kms:GenerateDataKey`"; 3]),
    ] {
        let account =
            Account::with(&["SendMessageBatch", "PublishBatch", "PutEvents"].map(|call| (call, refusal)))
                .await;
        let results = [
            account.queues().publish(message("queue", "1")).await,
            account.topics().publish(message(&topic(), "1")).await,
            account.buses().publish(message("bus", "1")).await,
        ];
        for (result, right) in results.into_iter().zip(rights) {
            let Err(PublishError::NoDestination(error)) = result else { panic!("{result:?}") };
            assert!(error.to_string().contains(right), "{error}");
        }
    }
    let mut source = Account::with(&[("ReceiveMessage", DENIED)]).await.queues().subscribe("queue");
    source.connect(&Positions::new()).await.unwrap();
    let error = source.receive(1).await.unwrap_err().to_string();
    assert!(error.contains("allow `sqs:ReceiveMessage`"), "{error}");
}

#[tokio::test]
async fn a_destination_that_cannot_be_checked_hides_no_problem_of_another() {
    let account = Account::with(&[("GetQueueAttributes", DENIED)]).await;
    let problems = account.queues().check(&["queue".into(), "no queue".into()]).await.unwrap();
    assert_eq!(problems[0].subject(), "no_queue");
}

/// The topic can have a higher limit than the default.
#[tokio::test]
async fn a_topic_whose_limit_cannot_be_read_decides_about_large_messages() {
    let topics = Account::with(&[("GetTopicAttributes", "!AuthorizationError no")]).await.topics();
    drop(topics.check(&[topic()]).await);
    topics.publish(message(&topic(), &"x".repeat(300_000))).await.unwrap();
}
