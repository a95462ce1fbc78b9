use anyhow::{Context as _, bail};
use outbox_core::{ErrorClass, HandlerError, Relay, ResultExt, Router, RouterBuilder, testing::MemoryStore};
use outbox_tests::events::NoteTaken;
use std::time::Duration;
use tower::util::MapResultLayer;

#[derive(Debug, thiserror::Error)]
#[error("no mail")]
struct NoMail(#[source] std::fmt::Error);

#[derive(Debug, thiserror::Error)]
enum Own {
    #[error(transparent)]
    Other(anyhow::Error),
}

fn send() -> Result<(), NoMail> {
    Err(NoMail(std::fmt::Error))
}

fn refused() -> anyhow::Result<()> {
    Ok(send().terminal()?)
}

/// Returns the class and the text that a relay stores for a handler that returns `anyhow::Result`.
async fn stored(body: fn() -> anyhow::Result<()>) -> (ErrorClass, String) {
    first_error(Router::builder().on("notes.send", move |_: NoteTaken| async move { body() })).await
}

async fn first_error(router: RouterBuilder) -> (ErrorClass, String) {
    let store = MemoryStore::default();
    store.append(NoteTaken { text: String::new() });
    let relay = Relay::new(store, router.build().unwrap());
    relay.pass().await.unwrap();
    relay.store().rows().remove(0).last_error.unwrap()
}

#[outbox_tests::test]
async fn a_handler_that_returns_anyhow_keeps_the_class_and_the_message() {
    let text = format!("no mail: {}", std::fmt::Error);
    assert_eq!(stored(|| Ok(send()?)).await, (ErrorClass::Transient, text.clone()));
    assert_eq!(stored(refused).await, (ErrorClass::Terminal, text.clone()));
    assert_eq!(stored(|| Ok(send().uncertain()?)).await, (ErrorClass::Uncertain, text.clone()));
    assert_eq!(stored(|| Ok(send().unavailable()?)).await.0, ErrorClass::Unavailable);
    assert_eq!(stored(|| bail!(HandlerError::terminal("no"))).await, (ErrorClass::Terminal, "no".to_owned()));
    let with_context = stored(|| refused().context("order 7").context("confirm")).await;
    assert_eq!(with_context, (ErrorClass::Terminal, format!("confirm: order 7: {text}")));
    assert_eq!(stored(|| Ok(refused().map_err(Own::Other)?)).await, (ErrorClass::Terminal, text));
}

#[outbox_tests::test]
async fn the_outermost_class_applies() {
    assert_eq!(stored(|| Ok(refused().transient()?)).await.0, ErrorClass::Transient);
    assert_eq!(stored(|| Ok(refused().context("sent").uncertain()?)).await.0, ErrorClass::Uncertain);
}

#[outbox_tests::test]
async fn the_error_of_a_layer_keeps_its_class() {
    let router = Router::builder().on("notes.send", async |_: NoteTaken| anyhow::Ok(()));
    assert_eq!(first_error(router.layer(MapResultLayer::new(|_| refused()))).await.0, ErrorClass::Terminal);
}

#[test]
fn a_delay_survives_a_function_that_returns_anyhow() {
    let delay = Duration::from_secs(9);
    let busy = || -> anyhow::Result<()> { Ok(send().retry_after(delay)?) };
    let error = HandlerError::from(busy().context("confirm").unwrap_err());
    assert_eq!((error.class(), error.delay()), (ErrorClass::Delayed, Some(delay)));
}

#[test]
fn the_message_of_a_classified_error_still_quotes_no_json() {
    let parse = || -> anyhow::Result<u32> { Ok(serde_json::from_str("\"ann@example.com\"").terminal()?) };
    let error = parse().unwrap_err();
    assert!(!format!("{error:#} {error:?}").contains("ann@"), "{error:?}");
}
