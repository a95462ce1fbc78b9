//! The HTTP client for signed requests. It follows no redirects, rejects private addresses, and limits how much of a
//! response it reads.

use crate::{
    BoxError, Endpoint, WebhookError,
    addresses::{Refused, resolve},
    connect::Connector,
    connection::Connection,
    policy::Policy,
    pool::{Pool, PoolPermit},
    proxy::{Proxy, ProxyError},
    urls,
};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, PROXY_AUTHORIZATION, RETRY_AFTER, USER_AGENT},
};
use outbox_core::HandlerError;
use std::{
    error::Error,
    io,
    sync::Arc,
    time::{Duration, SystemTime},
};
use tokio::time::{Instant, timeout};
use url::Url;

/// How long a request waits for free capacity in the connection pool.
pub(crate) const ACQUIRE_TIMEOUT: Duration = Duration::from_mins(1);

/// The OS error codes for running out of file descriptors: `EMFILE`, `ENFILE` and `WSAEMFILE`.
const OUT_OF_DESCRIPTORS_CODES: &[i32] = if cfg!(windows) { &[10_024] } else { &[24, 23] };

pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) policy: Policy,
    pub(crate) authorities: Option<String>,
    pub(crate) proxy: Option<String>,
    /// The connection pool, shared by all clients that are built from these settings.
    pub(crate) pool: Arc<Pool>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(15),
            policy: Policy::default(),
            authorities: None,
            proxy: None,
            pool: Pool::new(256),
        }
    }
}

impl Settings {
    pub(crate) fn client(&self) -> Result<Client, WebhookError> {
        let Self { timeout, policy, authorities, proxy, pool } = self;
        if timeout.is_zero() || *timeout > Duration::from_hours(1) {
            return Err(WebhookError(format!(
                "the timeout of webhooks must be more than zero and at most 1 h; it is {timeout:?}"
            )));
        }
        if pool.limit == 0 {
            return Err(WebhookError("`Webhooks::max_connections` must be at least 1".to_owned()));
        }
        let connector = Connector::new(policy.clone(), authorities.as_deref(), proxy.as_deref())?;
        Ok(Client { connector, pool: pool.clone(), timeout: *timeout })
    }
}

pub(crate) struct Client {
    connector: Connector,
    pool: Arc<Pool>,
    timeout: Duration,
}

/// The status and `Retry-After` delay of an HTTP response. The body is never kept, because it can echo a secret.
pub(crate) struct ResponseHead {
    pub(crate) status: StatusCode,
    pub(crate) retry_after: Option<Duration>,
}

impl ResponseHead {
    /// Describes the response as an error message. The text is meaningful only for a status other than 2xx.
    pub(crate) fn problem(&self) -> String {
        let advice = if self.status.is_redirection() {
            ", and redirects aren't followed; correct its URL"
        } else {
            ""
        };
        format!("it answered {}{advice}", self.status)
    }
}

/// The reason why a request got no response. The text never contains the URL.
pub(crate) enum NoResponse {
    Refused(Refused),
    Failed(String),
}

impl NoResponse {
    /// Describes the failure for the endpoint's owner, omitting resolved private addresses and advice for developers.
    pub(crate) fn for_customers(&self) -> String {
        match self {
            Self::Refused(Refused::Address(_)) => {
                "its address isn't public; use one that the internet can reach".to_owned()
            }
            Self::Refused(Refused::Unencrypted) => {
                "it isn't encrypted; begin its URL with https://".to_owned()
            }
            Self::Failed(text) => text.clone(),
        }
    }
}

/// The result of an attempted request, and how long it took.
pub(crate) struct Sent {
    pub(crate) result: Result<ResponseHead, NoResponse>,
    pub(crate) elapsed: Duration,
}

/// A local failure that prevented a request, such as a full pool or an unreachable proxy. It doesn't count as a failure
/// of the endpoint.
pub(crate) struct NotSent(pub(crate) String);

impl NotSent {
    /// Converts the failure into an `unavailable` error, so that the request is retried without counting toward its
    /// retry limit.
    pub(crate) fn into_handler_error(self) -> HandlerError {
        HandlerError::unavailable(self.0)
    }
}

/// A webhook to send: the endpoint id (`to`), the `webhook-id` (`id`) and the body.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a> {
    pub(crate) to: &'a str,
    pub(crate) id: &'a str,
    pub(crate) body: &'a str,
}

impl Client {
    /// Checks that the URL's scheme and its literal IP address, if any, are allowed. Doesn't resolve names.
    fn admit(&self, url: &Url) -> Result<(), Refused> {
        self.connector.policy.admit_url(url, self.connector.proxy.is_some())
    }

    /// Checks that a request to `url` would be allowed, without connecting. Resolves the host unless a proxy is
    /// configured.
    pub(crate) async fn check(&self, url: &Url) -> Result<(), NoResponse> {
        self.admit(url).map_err(NoResponse::Refused)?;
        if self.connector.proxy.is_some() {
            return Ok(());
        }
        let admit = |address| self.connector.policy.admit_address(url, address);
        let found = timeout(self.timeout, resolve(url, admit)).await;
        match found.map_err(BoxError::from).and_then(|found| found) {
            Ok(_) => Ok(()),
            Err(error) => Err(error.downcast().map_or_else(
                |_| NoResponse::Failed("no address was found for its host".to_owned()),
                |refused| NoResponse::Refused(*refused),
            )),
        }
    }

    /// Waits for a pool permit for one request to `endpoint`. Fails if the pool stays full for too long.
    pub(crate) async fn acquire(&self, endpoint: &str) -> Result<PoolPermit, NotSent> {
        timeout(ACQUIRE_TIMEOUT, self.pool.acquire(endpoint)).await.map_err(|_| {
            NotSent(format!(
                "it wasn't called, because all {} connections of webhooks are in use; raise `Webhooks::max_connections`",
                self.pool.limit
            ))
        })
    }

    pub(crate) async fn post(
        &self,
        pool_permit: PoolPermit,
        endpoint: &Endpoint,
        message: Message<'_>,
    ) -> Result<Sent, NotSent> {
        if let Err(refused) = self.admit(&endpoint.url) {
            return Ok(Sent { result: Err(NoResponse::Refused(refused)), elapsed: Duration::ZERO });
        }
        let started = Instant::now();
        let limit = endpoint.timeout.unwrap_or(self.timeout);
        let exchanged = timeout(limit, self.exchange(&pool_permit, endpoint, message, limit)).await;
        let elapsed = started.elapsed();
        let result = match exchanged {
            Ok(Ok((_, response)))
                if response.status() == StatusCode::PROXY_AUTHENTICATION_REQUIRED
                    && self.forwarding_proxy(&endpoint.url).is_some() =>
            {
                Err(self.classify_error(&ProxyError::of(&response))?)
            }
            Ok(Ok((connection, response))) => {
                let retry_after = response
                    .headers()
                    .get(RETRY_AFTER)
                    .and_then(|value| parse_retry_after(value.to_str().ok()?));
                let head = ResponseHead { status: response.status(), retry_after };
                if let Some(connection) = connection.finish(response.into_body()).await {
                    pool_permit.keep(endpoint.url.origin(), connection);
                }
                Ok(head)
            }
            Ok(Err(error)) => Err(self.classify_error(&*error)?),
            Err(_) => Err(NoResponse::Failed(format!("it didn't answer within {limit:?}"))),
        };
        Ok(Sent { result, elapsed })
    }

    async fn exchange(
        &self,
        pool_permit: &PoolPermit,
        endpoint: &Endpoint,
        message: Message<'_>,
        limit: Duration,
    ) -> Result<(Connection, Response<Incoming>), BoxError> {
        // A server can close an idle connection at any moment. Retry on a new connection instead of blaming the
        // endpoint.
        while let Some(mut connection) = pool_permit.reuse(&endpoint.url.origin()) {
            if connection.is_open().await {
                match connection.send(self.request(endpoint, message)?).await {
                    Ok(response) => return Ok((connection, response)),
                    Err(error) if error.is_parse() => return Err(error.into()),
                    Err(_) => break,
                }
            }
        }
        let mut connection = Box::pin(self.connector.connect(&endpoint.url, limit)).await?;
        let response = connection.send(self.request(endpoint, message)?).await?;
        Ok((connection, response))
    }

    /// Returns the proxy if it forwards requests to `url` as plain HTTP. HTTPS requests go through a tunnel instead.
    fn forwarding_proxy(&self, url: &Url) -> Option<&Proxy> {
        if url.scheme() == "http" { self.connector.proxy.as_ref() } else { None }
    }

    fn request(
        &self,
        endpoint: &Endpoint,
        Message { id, body, .. }: Message<'_>,
    ) -> Result<Request<String>, BoxError> {
        let url = &endpoint.url;
        let timestamp = chrono::Utc::now().timestamp().to_string();
        let proxy = self.forwarding_proxy(url);
        let mut request =
            Request::post(if proxy.is_some() { urls::absolute_form(url) } else { urls::path(url) }?)
                .header(HOST, urls::authority(url))
                .header(USER_AGENT, concat!("outbox-webhooks/", env!("CARGO_PKG_VERSION")))
                .header(ACCEPT, "*/*")
                .header(CONTENT_TYPE, "application/json")
                .header("webhook-id", id)
                .header("webhook-signature", endpoint.signatures(id, &timestamp, body))
                .header("webhook-timestamp", timestamp)
                .body(body.to_owned())?;
        let headers = request.headers_mut();
        headers.extend(urls::login(url).map(|login| (AUTHORIZATION, login)));
        headers.extend(proxy.and_then(|proxy| proxy.login.clone()).map(|login| (PROXY_AUTHORIZATION, login)));
        headers.extend(endpoint.headers.iter().cloned());
        Ok(request)
    }

    fn classify_error(&self, error: &(dyn Error + 'static)) -> Result<NoResponse, NotSent> {
        let causes: Vec<_> = std::iter::successors(Some(error), |error| (*error).source()).collect();
        if let Some(refused) = causes.iter().find_map(|cause| cause.downcast_ref::<Refused>()) {
            return Ok(NoResponse::Refused(*refused));
        }
        let mut numbers = causes.iter().filter_map(|cause| cause.downcast_ref::<io::Error>()?.raw_os_error());
        if numbers.any(|number| OUT_OF_DESCRIPTORS_CODES.contains(&number)) {
            self.pool.close_idle();
            let text = "it wasn't called, because this process has no free file descriptor; raise `ulimit -n`, or lower `Webhooks::max_connections`";
            return Err(NotSent(text.to_owned()));
        }
        let cause = causes[causes.len() - 1];
        match error.downcast_ref() {
            Some(ProxyError::Down(_)) => {
                return Err(NotSent(format!("it wasn't called, because {error}: {cause}")));
            }
            Some(ProxyError::Login) => return Err(NotSent(format!("it wasn't called, because {error}"))),
            Some(ProxyError::Denied(_)) | None => {}
        }
        let is_malformed = error.downcast_ref().is_some_and(hyper::Error::is_parse);
        let problem = if is_malformed { "its answer isn't valid HTTP" } else { "it can't be reached" };
        Ok(NoResponse::Failed(format!("{problem}: {cause}")))
    }
}

/// Parses a `Retry-After` value, either seconds or an HTTP date, into a delay of at most 24 hours.
fn parse_retry_after(value: &str) -> Option<Duration> {
    let until =
        || Some(httpdate::parse_http_date(value).ok()?.duration_since(SystemTime::now()).unwrap_or_default());
    value
        .parse()
        .ok()
        .map(Duration::from_secs)
        .or_else(until)
        .map(|delay| delay.min(Duration::from_hours(24)))
}
