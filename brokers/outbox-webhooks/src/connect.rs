//! Opens connections: with TLS, and only to allowed addresses or through a proxy.

use crate::{
    WebhookError,
    addresses::{Allowed, resolve},
    connection::Connection,
    proxy::{Proxy, ProxyError},
    urls,
};
use hyper::{
    Uri,
    rt::{Read, Write},
};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{client::legacy::connect, rt::TokioIo};
use outbox_core::spi::connect_to_any;
use rustls::{
    ClientConfig,
    crypto::{CryptoProvider, ring},
    pki_types::{CertificateDer, pem::PemObject},
};
use rustls_platform_verifier::Verifier;
use std::{
    future::{Ready, poll_fn, ready},
    net::SocketAddr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{net::TcpStream, time::timeout};
use tower::{BoxError, Service};
use url::Url;

pub(crate) struct Connector {
    tls: Arc<ClientConfig>,
    allowed: Allowed,
    pub(crate) proxy: Option<Proxy>,
}

impl Connector {
    pub(crate) fn new(
        allowed: Allowed,
        authorities: Option<&str>,
        proxy: Option<&str>,
    ) -> Result<Self, WebhookError> {
        let read = |text| {
            let url = urls::parse(text).ok()?;
            Some(Proxy { login: urls::login(&url), url })
        };
        let invalid =
            || WebhookError("the proxy of webhooks is invalid; write it like http://proxy:3128".to_owned());
        let proxy = proxy.map(|text| read(text).ok_or_else(invalid)).transpose()?;
        Ok(Self { tls: Arc::new(tls(authorities)?), allowed, proxy })
    }

    /// Opens a connection to the server of `url`, through the proxy if there is one. `limit` is the timeout of the
    /// whole request.
    pub(crate) async fn connect(&self, url: &Url, limit: Duration) -> Result<Connection, BoxError> {
        let Some(proxy) = &self.proxy else {
            let socket = dial(resolve(url, &*self.allowed).await?).await?;
            return Ok(Connection::over(self.secure(socket, url).await?).await?);
        };
        let to_proxy = async {
            let socket = dial(resolve(&proxy.url, |_| true).await?).await?;
            self.secure(socket, &proxy.url).await
        };
        // Time out before the request does, so that an unreachable proxy isn't blamed on the endpoint.
        let socket =
            timeout(limit * 3 / 4, to_proxy).await.unwrap_or_else(|_| Err("it doesn't answer".into()));
        let mut socket = socket.map_err(ProxyError::Down)?;
        if url.scheme() == "https" {
            proxy.tunnel(&mut socket, url).await?;
        }
        Ok(Connection::over(self.secure(socket, url).await?).await?)
    }

    /// Adds TLS if the scheme is `https`.
    async fn secure<T>(&self, socket: T, url: &Url) -> Result<MaybeHttpsStream<T>, BoxError>
    where
        T: connect::Connection + Read + Write + Unpin + Send + 'static,
    {
        let mut connector = HttpsConnector::from((OpenSocket(Some(socket)), self.tls.clone()));
        poll_fn(|cx| connector.poll_ready(cx)).await?;
        connector.call(urls::server(url)?).await
    }
}

async fn dial(addresses: Vec<SocketAddr>) -> Result<TokioIo<TcpStream>, BoxError> {
    let socket = connect_to_any(addresses, TcpStream::connect).await?;
    socket.set_nodelay(true)?;
    Ok(TokioIo::new(socket))
}

/// An adapter that passes an already open socket to `HttpsConnector`, which accepts only a `Service`.
struct OpenSocket<T>(Option<T>);

impl<T> Service<Uri> for OpenSocket<T> {
    type Response = T;
    type Error = &'static str;
    type Future = Ready<Result<T, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().ok_or("the socket is already in use"))
    }
}

/// Builds the TLS configuration, which trusts the system's authorities and the PEM `authorities`. The crypto provider
/// is explicit, because rustls panics if it has to choose between two linked providers.
fn tls(authorities: Option<&str>) -> Result<ClientConfig, WebhookError> {
    // Some tools write a byte order mark.
    let pem = authorities.unwrap_or_default().replace('\u{feff}', "");
    let extra =
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if authorities.is_some() && extra.is_empty() {
        return Err(WebhookError(
            "the text given to `Webhooks::trust` has no valid certificates; pass the content of a PEM file"
                .to_owned(),
        ));
    }
    let failed = |error| {
        WebhookError(format!("cannot set up TLS for webhooks: {error}; install the package ca-certificates"))
    };
    #[allow(
        deprecated,
        reason = "ring has no post-quantum algorithms; an application can install a provider that has"
    )]
    let provider =
        CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
    let verifier = Arc::new(Verifier::new_with_extra_roots(extra, provider.clone()).map_err(failed)?);
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(failed)?;
    Ok(config.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}
