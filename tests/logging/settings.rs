use outbox_core::{Relay, RelayConfig, Router, testing::MemoryStore};
use outbox_tests::log::Log;
use serde_json::json;
use std::time::Duration;
use tracing::Level;

#[outbox_tests::test]
async fn a_zero_without_a_unit_is_logged_once_even_if_it_is_read_before_the_log_starts() {
    let read = |retention| {
        serde_json::from_value::<RelayConfig>(json!({ "retention": retention, "shutdown_timeout": 0 }))
            .unwrap()
    };
    let config = read(json!({ "dispatched": 0, "resolved": "0s" }));
    assert_eq!(config.retention.dispatched, Some(Duration::ZERO));
    let (log, _guard) = Log::start(Level::WARN);
    Relay::new(MemoryStore::default(), Router::builder().build().unwrap())
        .with_config(config)
        .pass()
        .await
        .unwrap();
    assert!(
        log.text().contains("`retention.dispatched = 0` deletes finished rows immediately"),
        "{}",
        log.text()
    );
    read(json!({ "dispatched": 0, "history": "0" }));
    let text = log.text();
    assert!(
        text.contains("retention.history")
            && text.matches("`0s` if that is intended, or `forever`").count() == 2,
        "{text}"
    );
}
