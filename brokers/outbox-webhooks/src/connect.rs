//! Opens connections: with TLS, and only to allowed addresses or through a proxy.

use crate::{
    BoxError, WebhookError,
    addresses::resolve,
    connection::Connection,
    policy::Policy,
    proxy::{Proxy, ProxyError},
    urls,
};
use hyper_util::rt::TokioIo;
use outbox_core::spi::{connect_to_any, tls_config};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use url::Url;

/// A socket with any layers of TLS. There are two if both the proxy and the endpoint use it.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Connector {
    tls: TlsConnector,
    pub(crate) policy: Policy,
    pub(crate) proxy: Option<Proxy>,
}

impl Connector {
    pub(crate) fn new(
        policy: Policy,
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
        let tls = tls_config(authorities, None)
            .map_err(|error| WebhookError(format!("cannot set up TLS for webhooks: {error}")))?;
        Ok(Self { tls: Arc::new(tls).into(), policy, proxy })
    }

    /// Opens a connection to the server of `url`, through the proxy if there is one. `limit` is the timeout of the
    /// whole request.
    pub(crate) async fn connect(&self, url: &Url, limit: Duration) -> Result<Connection, BoxError> {
        let Some(proxy) = &self.proxy else {
            let socket = dial(resolve(url, |address| self.policy.admit_address(url, address)).await?).await?;
            return Ok(Connection::over(TokioIo::new(self.secure(socket, url).await?)).await?);
        };
        let to_proxy = async {
            let socket = dial(resolve(&proxy.url, |_| Ok(())).await?).await?;
            self.secure(socket, &proxy.url).await
        };
        // Time out before the request does, so that an unreachable proxy isn't blamed on the endpoint.
        let socket =
            timeout(limit * 3 / 4, to_proxy).await.unwrap_or_else(|_| Err("it doesn't answer".into()));
        let mut socket = socket.map_err(ProxyError::Down)?;
        if url.scheme() == "https" {
            proxy.tunnel(&mut TokioIo::new(&mut socket), url).await?;
        }
        Ok(Connection::over(TokioIo::new(self.secure(socket, url).await?)).await?)
    }

    /// Adds TLS if the scheme is `https`.
    async fn secure(&self, socket: Box<dyn Stream>, url: &Url) -> Result<Box<dyn Stream>, BoxError> {
        if url.scheme() != "https" {
            return Ok(socket);
        }
        let name = match urls::address(url) {
            Some(address) => ServerName::from(address),
            None => url.domain().unwrap_or_default().to_owned().try_into()?,
        };
        Ok(Box::new(self.tls.connect(name, socket).await?))
    }
}

async fn dial(addresses: Vec<SocketAddr>) -> Result<Box<dyn Stream>, BoxError> {
    let socket = connect_to_any(addresses, TcpStream::connect).await?;
    socket.set_nodelay(true)?;
    Ok(Box::new(socket))
}
