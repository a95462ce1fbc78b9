//! No list or confirmation hides an uncertain call, whatever the outcomes of a row's handlers and the filter.

use axum::{
    body::{Body, to_bytes},
    http::Request,
};
use futures_util::FutureExt;
use outbox_core::{HandlerError, ResultExt, Router, Step};
use outbox_seaorm::SeaOrmStore;
use outbox_tests::{
    command::outbox,
    database::TestDatabase,
    events::{OrderPlaced, placed_many},
    for_each_database,
    handed_over::{deliveries, pass_until, relay},
    subject::{Sql, Subject},
};
use outbox_web::{Console, Operator};
use std::{collections::BTreeMap, time::Duration};
use tower::ServiceExt;

for_each_database! {
    seeded_outcomes_and_filters_hide_no_uncertain_call,
    a_replay_and_each_confirmation_name_the_uncertain_handler,
    processing_again_without_a_prompt_names_the_uncertain_handler,
    an_uncertain_delivery_is_named_by_each_command_that_repeats_it,
}

const HANDLERS: [&str; 3] = ["audit.write", "mail.send", "pay.charge"];

/// The result of a call, in the order in which a row prefers to store it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Uncertain,
    Rejected,
    Delayed,
    Done,
}

use Outcome::{Delayed, Done, Rejected, Uncertain};

impl Outcome {
    fn class(self) -> &'static str {
        ["uncertain", "terminal", "delayed", ""][self as usize]
    }

    /// The error's text names the position of its handler.
    fn result(self, handler: usize) -> Result<(), HandlerError> {
        let text = ["first", "second", "third"][handler];
        Err(match self {
            Uncertain => HandlerError::uncertain(text),
            Rejected => HandlerError::terminal(text),
            Delayed => HandlerError::transient(text).retry_after(Duration::from_hours(1)),
            Done => return Ok(()),
        })
    }
}

/// The outcomes of the three handlers.
type Row = [Outcome; 3];

/// Delivers one event for each row. Their ids begin with 1.
async fn deliver(database: &TestDatabase, rows: &[Row]) {
    let result = |handler: usize| {
        let rows = rows.to_vec();
        move |order: OrderPlaced| {
            let outcome = rows[usize::try_from(order.order_id - 1).unwrap()][handler];
            std::future::ready(outcome.result(handler))
        }
    };
    let charge = result(2);
    let router = Router::builder().on(HANDLERS[0], result(0)).on(HANDLERS[1], result(1)).on(
        HANDLERS[2],
        move |order: OrderPlaced, step: Step| {
            let call = charge(order).map(ResultExt::not_sent);
            step.once(|_| call).into_future()
        },
    );
    Sql::new(database).append(&placed_many(rows.len().try_into().unwrap())).await;
    let relay = relay(database, "shop", router);
    pass_until(database, &relay, "outbox WHERE attempts > 0", rows.len().try_into().unwrap()).await;
}

#[derive(Clone, Copy, Debug)]
struct Filter {
    handler: Option<usize>,
    class: Option<Outcome>,
    /// The handler whose text is searched.
    error: Option<usize>,
}

impl Filter {
    fn fields(self) -> Vec<(&'static str, &'static str)> {
        let fields = [
            ("event", Some("orders.order-placed")),
            ("handler", self.handler.map(|handler| HANDLERS[handler])),
            ("class", self.class.map(Outcome::class)),
            ("error", self.error.map(|handler| ["first", "second", "third"][handler])),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Whether the error of the filter's handler matches, or without one the stored error. No repair may select more.
    fn matches_error(self, row: Row) -> bool {
        let owner = self.handler.unwrap_or_else(|| (0..3).min_by_key(|handler| row[*handler]).unwrap());
        row[owner] != Done
            && self.class.is_none_or(|class| class == row[owner])
            && self.error.is_none_or(|error| error == owner)
    }

    fn lists(self, row: Row) -> bool {
        self.matches_error(row)
            && (!row.contains(&Uncertain) || self.class.is_none_or(|own| own == Uncertain))
    }
}

/// Returns the line of each row in a command's table.
async fn printed(database: &TestDatabase, command: &[&str], filter: Filter) -> BTreeMap<usize, String> {
    let flags: Vec<_> = filter.fields().iter().map(|(name, value)| format!("--{name}={value}")).collect();
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let out = outbox(database, &[command, &flags].concat()).await.success().out;
    let lines = out.lines().filter(|line| line.contains("orders.order-placed"));
    lines.map(|line| (line.split(' ').next().unwrap().parse().unwrap(), line.to_owned())).collect()
}

pub(super) async fn page(database: &TestDatabase, path: &str) -> String {
    let console = Console::new(SeaOrmStore::new(database.db.clone())).into_router();
    let request = Request::get(path).extension(Operator::new("ann").may_act(true));
    let response = console.oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap()
}

/// Returns the markup of each event in the tables of a page.
fn rows_on(page: &str) -> BTreeMap<usize, String> {
    let row = |markup: &str| {
        let markup = markup.split("</tr>").next()?;
        let id = markup.split_once("href=\"events/")?.1.split('"').next()?;
        Some((id.parse().ok()?, markup.to_owned()))
    };
    page.split("<tr>").skip(1).filter_map(row).collect()
}

#[track_caller]
fn assert_rows(shown: &BTreeMap<usize, String>, rows: &[Row], selects: impl Fn(Row) -> bool, case: &str) {
    let expected: Vec<_> = (1..=rows.len()).filter(|id| selects(rows[id - 1])).collect();
    assert_eq!(shown.keys().copied().collect::<Vec<_>>(), expected, "{case}");
    for (id, text) in shown {
        let row = rows[id - 1];
        assert_eq!(text.contains("uncertain"), row.contains(&Uncertain), "{case}: {row:?} in {text}");
        for (handler, _) in HANDLERS.iter().zip(row).filter(|(_, outcome)| *outcome == Uncertain) {
            assert!(text.contains(handler), "{case}: {row:?} in {text}");
        }
    }
}

async fn seeded_outcomes_and_filters_hide_no_uncertain_call(database: &TestDatabase) {
    let mut random = fastrand::Rng::with_seed(database.backend as u64);
    let outcomes = [Uncertain, Rejected, Rejected, Delayed, Done];
    let rows: Vec<Row> = (0..48).map(|_| [(); 3].map(|()| random.choice(outcomes).unwrap())).collect();
    deliver(database, &rows).await;
    let handlers = [None, Some(0), Some(1), Some(2)];
    let classes = [None, Some(Uncertain), Some(Rejected), Some(Delayed)];
    for (handler, class) in handlers.into_iter().flat_map(|handler| classes.map(|class| (handler, class))) {
        let filter = Filter { handler, class, error: random.choice([None, None, handler, Some(1)]).unwrap() };
        let dead = |row: Row| filter.lists(row) && !row.contains(&Delayed);
        let retrying = |row: Row| filter.lists(row) && row.contains(&Delayed);
        let replayed = |row: Row| dead(row) && (class == Some(Uncertain) || !row.contains(&Uncertain));
        let case = format!("{filter:?}");
        let run =
            async |command: &str| printed(database, &command.split(' ').collect::<Vec<_>>(), filter).await;
        assert_rows(&run("list --replayable").await, &rows, dead, &case);
        assert_rows(&run("skip --shared --as-listed --dry-run").await, &rows, dead, &case);
        assert_rows(&run("replay --dry-run").await, &rows, replayed, &case);
        assert_rows(&run("retry-now --dry-run").await, &rows, retrying, &case);
        assert!(run("skip --shared --dry-run").await.keys().all(|id| dead(rows[id - 1])), "{case}");

        let query: Vec<_> = filter.fields().iter().map(|(name, value)| format!("{name}={value}")).collect();
        let get = async |start: &str| page(database, &format!("/{start}{}", query.join("&"))).await;
        assert_rows(&rows_on(&get("events?").await), &rows, dead, &case);
        assert_rows(&rows_on(&get("skip?").await), &rows, dead, &case);
        assert_rows(&rows_on(&get("retry?state=retrying&").await), &rows, retrying, &case);
        let shown = get("replay?").await;
        let title = match rows.iter().filter(|row| replayed(**row) && !row.contains(&Uncertain)).count() {
            0 if shown.contains("name=\"uncertain\"") => "Only uncertain dead letters match".to_owned(),
            count => format!("Replay {count} dead letter"),
        };
        assert!(shown.contains(&title), "{case}");
    }
}

async fn a_replay_and_each_confirmation_name_the_uncertain_handler(database: &TestDatabase) {
    let rows = [[Done, Rejected, Done], [Done, Rejected, Uncertain], [Done, Rejected, Uncertain]];
    deliver(database, &rows).await;
    let listed = outbox(database, &["list", "--handler", "mail.send", "--json"]).await.json();
    assert_eq!(listed["rows"][0]["error_class"], "uncertain");
    assert_eq!(listed["rows"][0]["uncertain_handlers"], serde_json::json!(["pay.charge"]));
    for command in [&["skip", "2"][..], &["process-again", "2"], &["replay", "2", "--dry-run"]] {
        let ended = outbox(database, command).await;
        assert!(ended.err.contains("pay.charge") && ended.err.contains("had its effect"), "{command:?}");
    }
    for path in ["/skip?id=1&id=2&id=3", "/replay?id=1&id=2&id=3"] {
        assert_rows(&rows_on(&page(database, path).await), &rows, |_| true, path);
    }
    let bulk = page(database, "/replay?handler=mail.send").await;
    assert!(
        bulk.contains("Also replay 2 uncertain events, and call again")
            && bulk.contains("pay.charge calls again in 2 rows"),
        "{bulk}"
    );
    let retired = outbox(database, &["retire", "pay.charge"]).await;
    retired.failed(1, "pay.charge stays charged in 2 rows (2, 3), if its call has had its effect");
    assert!(!outbox(database, &["retire", "mail.send"]).await.err.contains("pay.charge"));
    let list = page(database, "/events?handler=mail.send").await;
    assert!(list.contains("href=\"events?handler=pay.charge&amp;class=uncertain\""), "{list}");

    let replayed = outbox(database, &["replay", "1", "2", "--call-again"]).await.success();
    assert_eq!(replayed.out, "1: replayed as 4\n2: replayed as 5\n");
    let warning = "pay.charge calls again in 1 row (2)";
    assert!(replayed.err.starts_with(warning), "{replayed:?}");
    let all = ["replay", "--handler", "pay.charge", "--class", "uncertain", "--yes", "--call-again"];
    assert!(outbox(database, &all).await.success().err.contains("pay.charge calls again in 1 row (3)"));
}

async fn processing_again_without_a_prompt_names_the_uncertain_handler(database: &TestDatabase) {
    deliver(database, &[[Done, Rejected, Done], [Done, Rejected, Uncertain], [Done, Done, Uncertain]]).await;
    outbox(database, &["skip", "3", "--yes"]).await.success();
    outbox(database, &["process-again", "1", "--yes"]).await.failed(1, "(1), whose call has had its effect");
    let ended = outbox(database, &["process-again", "2", "--yes", "--call-again"]).await.success();
    assert_eq!(ended.out, "2: processed again as 4\n");
    let warning = "pay.charge calls again in 1 row (2)";
    assert!(ended.err.starts_with(warning), "{ended:?}");
    // An operator may have skipped it because the charge had happened.
    let skipped = outbox(database, &["process-again", "3", "--yes", "--call-again"]).await.success();
    assert!(skipped.err.contains("pay.charge calls again in 1 row (3)"), "{skipped:?}");
}

async fn an_uncertain_delivery_is_named_by_each_command_that_repeats_it(database: &TestDatabase) {
    Sql::new(database).append(&placed_many(1)).await;
    let charge = async |_: OrderPlaced| Uncertain.result(2);
    let relay = relay(database, "shop", Router::builder().on("pay.charge", charge).independent("*"));
    pass_until(database, &relay, "outbox_deliveries WHERE status = 'dead'", 1).await;
    let delivery = deliveries(database, "pay.charge").await.remove(0);
    let warning = format!("pay.charge calls again in 1 row ({delivery})");
    // Only events can be processed again.
    let refused = outbox(database, &["process-again", &delivery, "--yes"]).await;
    assert_eq!((refused.code, &*refused.err), (Some(1), ""));
    for command in [&["process-again", "1", "--yes"][..], &["replay", &delivery]] {
        outbox(database, command).await.failed(1, &warning).failed(1, "add --call-again");
    }
    outbox(database, &["process-again", "1"]).await.failed(1, &format!("delivery {delivery} stays open"));
    outbox(database, &["retire", "pay.charge"])
        .await
        .failed(1, &format!("stays charged in 1 row ({delivery})"));
}
