//! The HTTP client: no redirects, no private addresses, and no answer without an end.

use crate::{
    Endpoint, WebhookError,
    addresses::{Allowed, Refused, Resolver, is_public},
};
use reqwest::{Proxy, StatusCode, header::RETRY_AFTER, redirect::Policy};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls_platform_verifier::Verifier;
use std::{
    error::Error,
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// A short body is read, so that its connection can be used again. After so many bytes or so much time, it is closed.
const MAX_BODY_BYTES: usize = 64 * 1024;
const MAX_BODY_TIME: Duration = Duration::from_millis(100);

pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) allowed: Allowed,
    pub(crate) authorities: Option<String>,
    pub(crate) proxy: Option<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(15),
            allowed: Arc::new(is_public),
            authorities: None,
            proxy: None,
        }
    }
}

impl Settings {
    pub(crate) fn client(self) -> Result<Client, WebhookError> {
        if self.timeout.is_zero() || self.timeout > Duration::from_hours(1) {
            return Err(WebhookError(format!(
                "the timeout of webhooks must be more than zero and at most 1 h; it is {:?}",
                self.timeout
            )));
        }
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(self.tls()?)
            .user_agent(concat!("outbox-webhooks/", env!("CARGO_PKG_VERSION")))
            .redirect(Policy::none())
            .timeout(self.timeout)
            .no_proxy();
        let http = match &self.proxy {
            Some(url) => {
                let invalid = || {
                    WebhookError(
                        "the proxy of webhooks is invalid; write it like http://proxy:3128".to_owned(),
                    )
                };
                let url = reqwest::Url::parse(url).ok().filter(|url| {
                    matches!(url.scheme(), "http" | "https") && !crate::endpoint::has_unclear_login(url)
                });
                http.proxy(Proxy::all(url.ok_or_else(invalid)?).map_err(|_| invalid())?)
            }
            None => http.dns_resolver(Resolver(self.allowed.clone())),
        };
        let http =
            http.build().map_err(|error| WebhookError(format!("cannot create the HTTP client: {error}")))?;
        Ok(Client { http, allowed: self.allowed, timeout: self.timeout })
    }

    /// With its own provider of cryptography, so that it doesn't matter which ones the application links.
    fn tls(&self) -> Result<rustls::ClientConfig, WebhookError> {
        let pem = self.authorities.as_deref().unwrap_or_default().as_bytes();
        let extra = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
        if self.authorities.is_some() && extra.is_empty() {
            return Err(WebhookError("the text given to `Webhooks::trust` has no valid certificates; pass the content of a PEM file".to_owned()));
        }
        let failed = |error| {
            WebhookError(format!(
                "cannot set up TLS for webhooks: {error}; install the package ca-certificates"
            ))
        };
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = Arc::new(Verifier::new_with_extra_roots(extra, provider.clone()).map_err(failed)?);
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(failed)?;
        Ok(config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
    }
}

pub(crate) struct Client {
    http: reqwest::Client,
    allowed: Allowed,
    timeout: Duration,
}

/// The head of an answer. Its body is never kept, because it can repeat a secret.
pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) retry_after: Option<Duration>,
}

/// Why a request got no answer. The text never contains the URL.
pub(crate) enum NoAnswer {
    Refused(String),
    Failed(String),
}

impl Client {
    pub(crate) async fn post(&self, endpoint: &Endpoint, id: &str, body: String) -> Result<Answer, NoAnswer> {
        // The resolver isn't asked for these. The parser of URLs has turned other spellings, such as 0x7f.1, into this one.
        let literal =
            endpoint.url.host_str().and_then(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().ok());
        if let Some(address) = literal.filter(|address| !(self.allowed)(*address)) {
            return Err(NoAnswer::Refused(Refused(address).to_string()));
        }
        let timestamp = chrono::Utc::now().timestamp().to_string();
        let request = self
            .http
            .post(endpoint.url.clone())
            .header("content-type", "application/json")
            .header("webhook-id", id)
            .header("webhook-signature", endpoint.signatures(id, &timestamp, &body))
            .header("webhook-timestamp", timestamp);
        let mut response = request.body(body).send().await.map_err(|error| self.explain(error))?;
        let retry_after = response.headers().get(RETRY_AFTER).and_then(|value| delay(value.to_str().ok()?));
        let answer = Answer { status: response.status(), retry_after };
        let read_body = async {
            let mut bytes = 0;
            while let (true, Ok(Some(chunk))) = (bytes < MAX_BODY_BYTES, response.chunk().await) {
                bytes += chunk.len();
            }
        };
        drop(tokio::time::timeout(MAX_BODY_TIME, read_body).await);
        Ok(answer)
    }

    fn explain(&self, error: reqwest::Error) -> NoAnswer {
        if error.is_timeout() {
            return NoAnswer::Failed(format!("it didn't answer within {:?}", self.timeout));
        }
        let error = error.without_url();
        let causes: Vec<_> =
            std::iter::successors(Some(&error as &dyn Error), |error| (*error).source()).collect();
        match causes.iter().find_map(|cause| cause.downcast_ref::<Refused>()) {
            Some(refused) => NoAnswer::Refused(refused.to_string()),
            None => NoAnswer::Failed(format!("it can't be reached: {}", causes[causes.len() - 1])),
        }
    }
}

/// `Retry-After` has seconds or a date.
fn delay(value: &str) -> Option<Duration> {
    let until =
        || Some(httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).unwrap_or_default());
    value
        .parse()
        .ok()
        .map(Duration::from_secs)
        .or_else(until)
        .map(|delay| delay.min(Duration::from_hours(24)))
}
