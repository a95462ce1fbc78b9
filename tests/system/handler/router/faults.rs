use super::{Counter, Fine, Trial, accept, placed};
use outbox_core::{
    Call, Envelope, ErrorClass, FromMessage, Handler, HandlerError, MessageContext, MessageId, OutboxEvent,
    RelayConfig, Router, State, Status,
};
use outbox_tests::events::{NoteTaken, OrderPlaced};
use std::{fmt, future, panic::panic_any, time::Duration};

/// Runs a failing handler together with a healthy one for another event. Checks that the failure is recorded, that the row
/// is retried, and that the other event is dispatched. Returns the recorded error.
async fn fails<Args>(misbehaves: impl Handler<Args, Event = OrderPlaced>) -> (ErrorClass, String) {
    let builder = Router::builder()
        .state(Fragile)
        .on("tests.misbehave", misbehaves)
        .on("notes.keep-note", |_: NoteTaken| async { Fine::Ok(()) });
    let trial = Trial::new(builder, placed());
    let note = Envelope::new(&NoteTaken { text: "healthy".into() }).unwrap();
    trial.relay.store().append_envelopes(&[note]).unwrap();
    let report = trial.pass(0).await;
    assert_eq!((report.claimed, report.dispatched, report.retried), (2, 1, 1), "the relay continues");
    let row = trial.row();
    assert_eq!((row.status, row.attempts), (Status::Pending, 1));
    let (class, text) = trial.error();
    assert_eq!(trial.failures(), [(1, "tests.misbehave".into(), class, text.clone())]);
    assert_eq!(trial.pass(100).await.claimed, 1, "it is retried");
    (class, text)
}

/// Like [`fails`], for a panic. Returns the recorded message.
async fn panics<Args>(misbehaves: impl Handler<Args, Event = OrderPlaced>) -> String {
    let (class, text) = fails(misbehaves).await;
    assert_eq!(class, ErrorClass::Panic, "{text}");
    text
}

/// Panics when it is cloned for a call.
struct Fragile;

impl Clone for Fragile {
    fn clone(&self) -> Self {
        panic!("while a state was cloned")
    }
}

/// Panics when it is dropped.
#[derive(Debug)]
struct PanicsInDrop(&'static str);

impl Drop for PanicsInDrop {
    fn drop(&mut self) {
        // A second panic during unwinding would abort the process.
        assert!(std::thread::panicking(), "while {} was dropped", self.0);
    }
}

#[outbox_tests::test]
async fn a_panic_before_an_await_is_a_failed_attempt() {
    async fn before(event: OrderPlaced) -> Fine {
        panic!("order {} before an await", event.order_id)
    }
    assert_eq!(panics(before).await, "order 42 before an await");
}

#[outbox_tests::test]
async fn a_panic_after_an_await_is_a_failed_attempt() {
    async fn after(_: OrderPlaced) -> Fine {
        tokio::task::yield_now().await;
        panic!("after an await")
    }
    assert_eq!(panics(after).await, "after an await");
}

#[outbox_tests::test]
async fn a_panic_before_the_future_exists_is_a_failed_attempt() {
    let sync = |_: OrderPlaced| -> future::Ready<Fine> { panic!("before there is a future") };
    assert_eq!(panics(sync).await, "before there is a future");
}

#[outbox_tests::test]
async fn a_panic_of_an_extractor_is_a_failed_attempt() {
    let takes = |_: OrderPlaced, _: State<Fragile>| async { Fine::Ok(()) };
    assert_eq!(panics(takes).await, "while a state was cloned");
}

#[outbox_tests::test]
async fn a_panic_when_the_future_is_dropped_is_a_failed_attempt() {
    struct Ends(#[expect(dead_code, reason = "only its drop matters")] PanicsInDrop);
    impl Future for Ends {
        type Output = Fine;
        fn poll(self: std::pin::Pin<&mut Self>, _: &mut std::task::Context<'_>) -> std::task::Poll<Fine> {
            std::task::Poll::Ready(Ok(()))
        }
    }
    assert_eq!(panics(|_: OrderPlaced| Ends(PanicsInDrop("a future"))).await, "while a future was dropped");
}

#[outbox_tests::test]
async fn a_panic_with_a_non_string_value_is_a_failed_attempt() {
    let text = panics(|_: OrderPlaced| async {
        if true {
            panic_any(42_u8);
        }
        Fine::Ok(())
    })
    .await;
    assert_eq!(text, "the handler panicked with a value that is not a string");
}

#[outbox_tests::test]
async fn a_long_panic_message_is_truncated() {
    let text = panics(|_: OrderPlaced| async {
        if true {
            panic_any(format!("\0{}", "ü".repeat(1_000_000)));
        }
        Fine::Ok(())
    });
    assert_eq!(text.await, "ü".repeat(2_000));
}

#[outbox_tests::test]
async fn a_panic_value_that_panics_when_dropped_is_a_failed_attempt() {
    let text = panics(|_: OrderPlaced| async {
        if true {
            panic_any(PanicsInDrop("a panic's value"));
        }
        Fine::Ok(())
    });
    assert_eq!(text.await, "the handler panicked with a value that is not a string");
}

/// An error that panics in `Display` or when dropped.
#[derive(Debug)]
struct Hostile(Option<PanicsInDrop>);

impl fmt::Display for Hostile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_some() { f.write_str("hostile") } else { panic!("while an error was written") }
    }
}

impl std::error::Error for Hostile {}

#[outbox_tests::test]
async fn an_error_whose_display_panics_is_a_failed_attempt() {
    let text = panics(|_: OrderPlaced| async { Err::<(), _>(Hostile(None)) }).await;
    assert_eq!(text, "while an error was written");
}

#[outbox_tests::test]
async fn an_error_that_panics_when_dropped_is_a_failed_attempt() {
    let (class, text) =
        fails(|_: OrderPlaced| async { Err::<(), _>(Hostile(Some(PanicsInDrop("an error")))) }).await;
    // Both are correct.
    let recorded = [(ErrorClass::Transient, "hostile"), (ErrorClass::Panic, "while an error was dropped")];
    assert!(recorded.contains(&(class, &text)), "{class}: {text}");
}

#[outbox_tests::test]
async fn an_extractor_error_whose_display_panics_is_a_failed_attempt() {
    struct Takes;
    impl FromMessage for Takes {
        fn from_message(_: &Call) -> Result<Self, HandlerError> {
            Err(Hostile(None).into())
        }
    }
    let text = panics(|_: OrderPlaced, _: Takes| async { Fine::Ok(()) }).await;
    assert_eq!(text, "while an error was written");
}

#[outbox_tests::test]
async fn a_handler_that_times_out_is_retried() {
    let counter = Counter::default();
    let builder = Router::builder()
        .on("tests.never-end", |_: OrderPlaced| future::pending::<Fine>())
        .on("stats.count-orders", counter.handler());
    let config = RelayConfig { handler_timeout: Duration::from_millis(1), ..RelayConfig::default() };
    let trial = Trial::new(builder, placed()).with_config(config);
    assert_eq!(trial.pass(0).await.retried, 1);
    let text = "the handler took too long and was cancelled; make it faster, or give it more time with `timeout` in `#[handler(…)]` or on the router";
    assert_eq!(trial.failures(), [(1, "tests.never-end".into(), ErrorClass::Timeout, text.into())]);
    assert_eq!((trial.row().status, counter.calls()), (Status::Pending, 1));
    assert_eq!(
        (trial.pass(100).await.retried, counter.calls()),
        (1, 1),
        "the other handler doesn't run again"
    );
}

#[outbox_tests::test(start_paused = true)]
async fn a_handler_can_have_its_own_time_limit() {
    let limit = Duration::from_mins(10);
    let slow = move |_: OrderPlaced, cx: MessageContext| async move {
        assert_eq!(cx.deadline(), tokio::time::Instant::now().into_std() + limit);
        tokio::time::sleep(limit / 2).await;
        Fine::Ok(())
    };
    let builder = Router::builder()
        .on("reports.send", slow)
        .on("tests.never-end", |_: OrderPlaced| future::pending::<Fine>())
        .timeout("reports.send", limit);
    let trial = Trial::new(builder, placed());
    assert_eq!(trial.pass(0).await.retried, 1);
    let failed: Vec<_> = trial.failures().into_iter().map(|(_, handler, ..)| handler).collect();
    assert_eq!(failed, ["tests.never-end"]);
}

#[outbox_tests::test]
async fn a_handler_that_panics_when_it_times_out_is_recorded_as_timeout() {
    let endless = |_: OrderPlaced| async {
        let _guard = PanicsInDrop("a handler");
        future::pending::<Fine>().await
    };
    let config = RelayConfig { handler_timeout: Duration::from_millis(1), ..RelayConfig::default() };
    let trial = Trial::new(Router::builder().on("tests.never-end", endless), placed()).with_config(config);
    assert_eq!((trial.pass(0).await.retried, trial.error().0), (1, ErrorClass::Timeout));
}

#[outbox_tests::test]
async fn an_unreadable_payload_makes_a_dead_letter_that_does_not_quote_it() {
    let payloads = [
        r#"{"order_id":"alice@example.com","total_cents":1}"#,
        r#"{"order_id":1,"total_cents":1,"order_id":"alice@example.com"}"#,
        r#"{"order_id":1,"total_cents":"alice@example.com"#,
        "alice@example.com",
        "",
    ];
    for payload in payloads {
        let id = MessageId::new();
        let envelope = Envelope::stored(id, OrderPlaced::EVENT_TYPE.into(), 1, payload.into());
        let trial = Trial::new(Router::builder().on("mail.confirm-order", accept), envelope);
        assert_eq!(trial.pass(0).await.dead, 1);
        let row = trial.row();
        assert_eq!((row.status, row.attempts), (Status::Dead, 1));
        let (class, text) = trial.error();
        assert_eq!(trial.failures(), [(1, "mail.confirm-order".into(), ErrorClass::Decode, text.clone())]);
        assert_eq!(class, ErrorClass::Decode);
        assert!(!text.contains("alice") && text.contains("(line "), "{text}");
    }
}
