use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode, request::Builder},
};
use outbox_web::{Console, Operator};
use tower::ServiceExt;
use url::form_urlencoded::Serializer;

/// One replica of the console, for one operator.
pub(crate) struct Replica(Router, Operator);

/// A response, after its redirects.
pub(crate) struct Shown {
    pub(crate) status: StatusCode,
    /// The URL that a reload would request.
    pub(crate) url: String,
    pub(crate) html: String,
}

/// The values of a form, by name.
#[derive(Clone)]
pub(crate) struct Filled(Vec<(String, String)>);

impl Replica {
    pub(crate) fn new(console: Console, operator: Operator) -> Self {
        Self(console.into_router(), operator)
    }

    pub(crate) async fn get(&self, url: &str) -> Shown {
        self.send(Request::builder(), url, String::new()).await
    }

    pub(crate) async fn post(&self, url: &str, form: &Filled) -> Shown {
        let request = Request::builder().method("POST").header("sec-fetch-site", "same-origin");
        let body = Serializer::new(String::new()).extend_pairs(&form.0).finish();
        self.send(request.header("content-type", "application/x-www-form-urlencoded"), url, body).await
    }

    async fn send(&self, request: Builder, url: &str, body: String) -> Shown {
        let request = request.uri(format!("/{}", url.trim_start_matches("./"))).extension(self.1.clone());
        let response = self.0.clone().oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
        if let Some(location) = response.headers().get("location").cloned() {
            return Box::pin(self.get(location.to_str().unwrap())).await;
        }
        let status = response.status();
        let html =
            String::from_utf8(to_bytes(response.into_body(), usize::MAX).await.unwrap().into()).unwrap();
        let main = html.split_once("<main").and_then(|(_, main)| main.split_once("</main>")).unwrap().0;
        Shown { status, url: url.to_owned(), html: format!("<main{main}") }
    }
}

fn attribute(tag: &str, name: &str) -> Option<String> {
    let (_, rest) = tag.split_once('>')?.0.split_once(&format!(" {name}=\""))?;
    Some(rest.split_once('"')?.0.replace("&amp;", "&"))
}

fn text(html: &str) -> String {
    let parts = html.split('<').filter_map(|part| Some(part.split_once('>')?.1));
    parts.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" ")
}

impl Shown {
    /// Asserts that the page has a text. Each tag counts as a space.
    #[track_caller]
    pub(crate) fn has(&self, wanted: &str) -> &Self {
        assert!(text(&self.html).contains(wanted), "{wanted:?} is not in {}: {}", self.url, text(&self.html));
        self
    }

    #[track_caller]
    pub(crate) fn lacks(&self, unwanted: &str) -> &Self {
        assert!(
            !text(&self.html).contains(unwanted),
            "{unwanted:?} is in {}: {}",
            self.url,
            text(&self.html)
        );
        self
    }

    pub(crate) fn count(&self, wanted: &str) -> usize {
        text(&self.html).matches(wanted).count()
    }

    /// Returns the URL of the link with this text.
    #[track_caller]
    pub(crate) fn link(&self, label: &str) -> String {
        let link = self.html.split("<a").find(|link| link.contains(&format!(">{label}</a>")));
        link.and_then(|link| attribute(link, "href")).unwrap_or_else(|| panic!("no {label:?}: {}", self.html))
    }

    /// Returns the inputs of the first form that is posted.
    pub(crate) fn form(&self) -> Filled {
        let form = self.html.split_once("method=\"post\"").unwrap().1.split_once("</form>").unwrap().0;
        let inputs = form
            .split("<input")
            .skip(1)
            .filter(|input| attribute(input, "type").as_deref() != Some("checkbox"));
        Filled(
            inputs
                .map(|input| {
                    (attribute(input, "name").unwrap(), attribute(input, "value").unwrap_or_default())
                })
                .collect(),
        )
    }
}

impl Filled {
    /// Types into a field, chooses an option, or presses a button.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        self.0.retain(|(own, _)| own != name);
        self.0.push((name.to_owned(), value.to_owned()));
        self
    }
}
