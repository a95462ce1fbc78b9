use super::{
    browser::{Browser, downloaded},
    by_hand::by_hand,
    samples::document,
};
use outbox_contracts::Broker;
use serde_json::json;

/// The parser also returns hints, such as that there is a newer version of AsyncAPI.
#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_official_parser_accepts_the_document() {
    let browser = Browser::open().await;
    let parser = downloaded("asyncapi");
    let parse = "const [text, done] = arguments;
        const Parser = AsyncAPIParser.default || AsyncAPIParser.Parser || AsyncAPIParser;
        new Parser().parse(text).then(({ document, diagnostics }) => done({
            messages: document ? document.allMessages().length : 0,
            found: diagnostics.map(({ severity, message, path }) => [severity, message, path.join('/')]),
        }), error => done(String(error)))";
    for broker in [Broker::Kafka, Broker::Nats, Broker::RabbitMq] {
        let document = document(broker).to_json().to_string();
        let script = format!("{parser}; {parse}");
        let parsed = browser.0.execute_async(&script, vec![json!(document)]).await.unwrap();
        let found = parsed["found"].as_array().unwrap_or_else(|| panic!("{parsed}"));
        let problems: Vec<_> = found.iter().filter(|found| found[0].as_u64() < Some(2)).collect();
        assert!(problems.is_empty(), "{problems:#?}");
        assert!(parsed["messages"].as_u64() > Some(4), "{parsed}");
    }
    browser.0.close().await.unwrap();
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_official_parser_accepts_these_documents() {
    let browser = Browser::open().await;
    let create = "window.parser = new (AsyncAPIParser.default || AsyncAPIParser.Parser || AsyncAPIParser)()";
    browser.run(&format!("{}; {create}", downloaded("asyncapi"))).await;
    let parse = "const [text, done] = arguments;
        parser.parse(text).then(({ diagnostics }) =>
            done(diagnostics.filter(({ severity }) => severity === 0).map(({ message }) => message)), (error) => done(String(error)))";
    for text in by_hand() {
        let errors = browser.0.execute_async(parse, vec![json!(text.replace("KIND", "string"))]).await;
        assert_eq!(errors.unwrap(), json!([]), "{text}");
    }
    browser.close().await;
}
