use fantoccini::{
    Client, ClientBuilder, Locator, elements::Element, error::CmdError, wd::WebDriverCompatibleCommand,
};
use hyper_util::client::legacy::connect::HttpConnector;
use outbox_tests::wait::{TIMEOUT, until};
use serde_json::{Value, json};
use std::cell::RefCell;
use url::{ParseError, Url};

/// A window of Chromium.
pub(crate) struct Browser(pub(crate) Client);

/// A command of Chromium's own protocol.
#[derive(Debug)]
struct Chromium(Value);

impl WebDriverCompatibleCommand for Chromium {
    fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        base.join(&format!("session/{}/goog/cdp/execute", session.unwrap_or_default()))
    }

    fn method_and_body(&self, _: &Url) -> (axum::http::Method, Option<String>) {
        (axum::http::Method::POST, Some(self.0.to_string()))
    }
}

impl Browser {
    /// Opens a browser with a window of 1280 × 960.
    pub(crate) async fn open() -> Self {
        let url = std::env::var("OUTBOX_TEST_CHROMIUM_URL").expect(
            "OUTBOX_TEST_CHROMIUM_URL is not set; run ./scripts/test.sh, which finds or installs Chromium and its driver",
        );
        let (url, browser) = url.split_once("?browser=").unwrap_or((&url, ""));
        // The sandbox needs privileges that containers don't have.
        let arguments = [
            "--headless=new",
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--hide-scrollbars",
            "--window-size=1280,960",
            // An emulated GPU and the hidden pages of the address bar take a third of the time of a start.
            "--disable-gpu",
            "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup",
        ];
        let capabilities = json!({
            "goog:chromeOptions": { "args": arguments, "binary": browser },
            "goog:loggingPrefs": { "browser": "ALL" },
            // The usual 30 s are too short for axe and the parser of AsyncAPI on a busy machine.
            "timeouts": { "script": TIMEOUT.as_secs() * 1000 },
        });
        let capabilities = capabilities.as_object().unwrap().clone();
        let client = ClientBuilder::new(HttpConnector::new()).capabilities(capabilities).connect(url).await;
        Self(client.unwrap_or_else(|error| panic!("cannot open a browser at {url}: {error}")))
    }

    pub(crate) async fn goto(&self, url: &str) {
        self.0.goto(url).await.unwrap();
    }

    /// Waits until the browser has followed a link.
    pub(crate) async fn is_at(&self, url: &str) {
        until(&format!("the browser is at {url}"), async || {
            self.0.current_url().await.unwrap().as_str() == url
        })
        .await;
    }

    /// The visible text of the page.
    pub(crate) async fn text(&self) -> String {
        let text = RefCell::new(None);
        // A page that is being left has no text.
        until("the page has a text", async || {
            let shown = self.0.execute("return document.body.innerText", Vec::new()).await;
            text.replace(shown.ok().and_then(|shown| shown.as_str().map(str::to_owned)));
            text.borrow().is_some()
        })
        .await;
        text.into_inner().unwrap_or_default()
    }

    pub(crate) async fn run(&self, script: &str) -> Value {
        self.0.execute(script, Vec::new()).await.unwrap_or_else(|error| panic!("{error}: {script}"))
    }

    pub(crate) async fn chromium(&self, command: &str, parameters: Value) -> Value {
        self.0.issue_cmd(Chromium(json!({ "cmd": command, "params": parameters }))).await.unwrap()
    }

    /// Waits until the page shows a text.
    pub(crate) async fn sees(&self, text: &str) {
        until(&format!("the page shows {text:?}"), async || self.text().await.contains(text)).await;
    }

    /// Asserts that the page doesn't show a text.
    pub(crate) async fn lacks(&self, text: &str) {
        let shown = self.text().await;
        assert!(!shown.contains(text), "{text:?} is in {shown}");
    }

    pub(crate) async fn find(&self, css: &str) -> Element {
        self.0.find(Locator::Css(css)).await.unwrap_or_else(|error| panic!("{css}: {error}"))
    }

    /// Waits for the first link or button with this text.
    pub(crate) async fn button(&self, text: &str) -> Element {
        let path = format!("//main//*[self::a or self::button][contains(normalize-space(.), '{text}')]");
        let found = self.0.wait().at_most(TIMEOUT).for_element(Locator::XPath(&path)).await;
        match found {
            Ok(found) => found,
            Err(error) => panic!("no button {text:?}: {error}\n{}", self.text().await),
        }
    }

    /// Clicks it. Updates of the page can replace it just before.
    pub(crate) async fn click(&self, text: &str) {
        let deadline = std::time::Instant::now() + TIMEOUT;
        let mut result = self.button(text).await.click().await;
        while result.as_ref().is_err_and(CmdError::is_stale_element_reference)
            && std::time::Instant::now() < deadline
        {
            result = self.button(text).await.click().await;
        }
        result.unwrap_or_else(|error| panic!("{text:?}: {error}"));
    }

    pub(crate) async fn write(&self, css: &str, text: &str) {
        self.find(css).await.send_keys(text).await.unwrap();
    }

    /// Errors in the browser's console, such as violations of the content security policy.
    pub(crate) async fn errors(&self) -> Vec<String> {
        #[derive(Debug)]
        struct Log;
        impl WebDriverCompatibleCommand for Log {
            fn endpoint(&self, base: &Url, session: Option<&str>) -> Result<Url, ParseError> {
                base.join(&format!("session/{}/se/log", session.unwrap_or_default()))
            }
            fn method_and_body(&self, _: &Url) -> (axum::http::Method, Option<String>) {
                (axum::http::Method::POST, Some(json!({ "type": "browser" }).to_string()))
            }
        }
        let log = self.0.issue_cmd(Log).await.unwrap();
        log.as_array().unwrap().iter().map(|entry| entry["message"].to_string()).collect()
    }

    pub(crate) async fn close(self) {
        self.0.close().await.unwrap();
    }
}

/// A script of others, by its name in `scripts/servers/npm.sh`.
pub(crate) fn downloaded(name: &str) -> String {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/servers/npm.sh");
    let output = std::process::Command::new("bash").args([script, name]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
