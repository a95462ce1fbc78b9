//! Opens tunnels through an HTTP proxy, and classifies its refusals.

use crate::BoxError;
use hyper::{
    Request, Response, StatusCode,
    client::conn::http1::handshake,
    header::{HOST, HeaderValue, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION},
    rt::{Read, Write},
};
use std::pin::pin;
use url::Url;

pub(crate) struct Proxy {
    pub(crate) url: Url,
    pub(crate) login: Option<HeaderValue>,
}

/// Why a request didn't get past the proxy. Only `Denied` counts as a failure of the endpoint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProxyError {
    #[error("the proxy can't be reached")]
    Down(#[source] BoxError),
    #[error("the proxy requires a valid login; check the URL given to `Webhooks::proxy`")]
    Login,
    #[error("the proxy doesn't allow its host, or can't connect to it (status {})", .0.as_u16())]
    Denied(StatusCode),
}

impl ProxyError {
    /// Classifies a proxy's error response. A 407 counts as a login failure only if it has the challenge that HTTP
    /// requires, because egress proxies such as Smokescreen deny a host with a 407 without one.
    pub(crate) fn of<B>(response: &Response<B>) -> Self {
        let has_challenge = response.headers().contains_key(PROXY_AUTHENTICATE);
        match response.status() {
            StatusCode::PROXY_AUTHENTICATION_REQUIRED if has_challenge => Self::Login,
            status => Self::Denied(status),
        }
    }
}

impl Proxy {
    /// Turns a connection to the proxy into a `CONNECT` tunnel to a URL's host. The `Tunnel` of hyper-util isn't used,
    /// because it hides the proxy's response.
    pub(crate) async fn tunnel(
        &self,
        socket: &mut (impl Read + Write + Unpin),
        to: &Url,
    ) -> Result<(), BoxError> {
        let target = format!("{}:{}", to.host_str().unwrap_or_default(), to.port().unwrap_or(443));
        let mut request = Request::connect(&target).header(HOST, &target).body(String::new())?;
        request.headers_mut().extend(self.login.clone().map(|login| (PROXY_AUTHORIZATION, login)));
        let (mut requests, driver) = handshake(socket).await?;
        let mut response = pin!(requests.send_request(request));
        // In TLS the client sends first, so the driver can't have buffered any bytes of the tunnel.
        let response = tokio::select! {
            response = &mut response => response?,
            () = async { drop(driver.without_shutdown().await) } => response.await?,
        };
        if response.status().is_success() { Ok(()) } else { Err(ProxyError::of(&response).into()) }
    }
}
