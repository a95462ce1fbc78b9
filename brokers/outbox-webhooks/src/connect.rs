//! Opens connections: with TLS, and only to allowed addresses or through a proxy.

use crate::{
    WebhookError,
    addresses::{Allowed, Resolver},
    connection::Connection,
    urls,
};
use futures_util::{TryFutureExt, future::MapErr};
use hyper::{
    Uri,
    header::HeaderValue,
    rt::{Read, Write},
};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::connect::{HttpConnector, proxy::Tunnel};
use rustls::{
    ClientConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};
use rustls_platform_verifier::Verifier;
use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};
use tower::{BoxError, Service};
use url::Url;

pub(crate) struct Connector {
    tls: Arc<ClientConfig>,
    allowed: Allowed,
    pub(crate) proxy: Option<Proxy>,
}

pub(crate) struct Proxy {
    address: Uri,
    pub(crate) login: Option<HeaderValue>,
}

impl Connector {
    pub(crate) fn new(
        allowed: Allowed,
        authorities: Option<&str>,
        proxy: Option<&str>,
    ) -> Result<Self, WebhookError> {
        let read = |text| {
            let url = urls::parse(text).ok()?;
            Some(Proxy { address: urls::server(&url).ok()?, login: urls::login(&url) })
        };
        let invalid =
            || WebhookError("the proxy of webhooks is invalid; write it like http://proxy:3128".to_owned());
        let proxy = proxy.map(|text| read(text).ok_or_else(invalid)).transpose()?;
        Ok(Self { tls: Arc::new(tls(authorities)?), allowed, proxy })
    }

    pub(crate) async fn connect(&self, url: &Url) -> Result<Connection, BoxError> {
        let server = urls::server(url)?;
        let Some(Proxy { address, login }) = &self.proxy else {
            return open(self.secured(Resolver(self.allowed.clone())), server).await;
        };
        let to_proxy = ToProxy(self.secured(Resolver(Arc::new(|_| true))));
        if url.scheme() == "http" {
            return open(to_proxy, address.clone()).await;
        }
        let tunnel = login.iter().cloned().fold(Tunnel::new(address.clone(), to_proxy), Tunnel::with_auth);
        open(HttpsConnector::from((tunnel, self.tls.clone())), server).await
    }

    /// It uses TLS if the scheme is `https`.
    fn secured(&self, resolver: Resolver) -> HttpsConnector<HttpConnector<Resolver>> {
        let mut tcp = HttpConnector::new_with_resolver(resolver);
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        HttpsConnector::from((tcp, self.tls.clone()))
    }
}

/// The proxy can't be reached, which says nothing about an endpoint.
#[derive(Debug, thiserror::Error)]
#[error("the proxy can't be reached")]
pub(crate) struct ProxyDown(#[source] BoxError);

/// Marks the errors of connections to the proxy.
struct ToProxy<C>(C);

impl<C: Service<Uri, Error = BoxError>> Service<Uri> for ToProxy<C> {
    type Response = C::Response;
    type Error = BoxError;
    type Future = MapErr<C::Future, fn(BoxError) -> BoxError>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, proxy: Uri) -> Self::Future {
        self.0.call(proxy).map_err(|error| ProxyDown(error).into())
    }
}

async fn open<C>(mut connector: C, server: Uri) -> Result<Connection, BoxError>
where
    C: Service<Uri, Error = BoxError, Response: Read + Write + Unpin + Send + 'static>,
{
    poll_fn(|cx| connector.poll_ready(cx)).await?;
    let socket = connector.call(server).await?;
    Ok(Connection::over(socket).await?)
}

/// It names its provider of cryptography, because rustls panics if it has to choose between two that are linked.
fn tls(authorities: Option<&str>) -> Result<ClientConfig, WebhookError> {
    let pem = authorities.unwrap_or_default().as_bytes();
    let extra = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if authorities.is_some() && extra.is_empty() {
        return Err(WebhookError(
            "the text given to `Webhooks::trust` has no valid certificates; pass the content of a PEM file"
                .to_owned(),
        ));
    }
    let failed = |error| {
        WebhookError(format!("cannot set up TLS for webhooks: {error}; install the package ca-certificates"))
    };
    let provider =
        CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
    let verifier = Arc::new(Verifier::new_with_extra_roots(extra, provider.clone()).map_err(failed)?);
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(failed)?;
    Ok(config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}
