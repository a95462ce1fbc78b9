//! Encrypts the socket of a connection.
//!
//! lapin's built-in TLS would install `ring` as the process-wide default crypto provider. The application could then no
//! longer install its own, and its other clients would switch to `ring`.

use futures_util::{AsyncRead, AsyncWrite};
use lapin::{AsyncTcpStream, tcp::OwnedTLSConfig, uri::AMQPUri};
use std::io;

/// Opens a socket with `connect`, lapin's connect function, and adds TLS for an `amqps://` URI.
///
/// Without the feature `tls`, TLS is left to lapin, and the application selects it with lapin's features.
pub(crate) async fn open<S, F>(
    uri: AMQPUri,
    settings: OwnedTLSConfig,
    connect: impl FnOnce(AMQPUri, OwnedTLSConfig) -> F,
) -> io::Result<AsyncTcpStream<S>>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    F: Future<Output = io::Result<AsyncTcpStream<S>>>,
{
    #[cfg(feature = "tls")]
    if uri.scheme == lapin::uri::AMQPScheme::AMQPS {
        let identity = match &settings.identity {
            Some(lapin::tcp::OwnedIdentity::PKCS8 { pem, key }) => Some((&**pem, &**key)),
            _ => None,
        };
        let config = outbox_core::spi::tls_config(settings.cert_chain.as_deref(), identity)
            .map_err(|error| io::Error::other(format!("can't set up TLS: {error}")))?;
        let host = uri.authority.host.clone();
        let plain = AMQPUri { scheme: lapin::uri::AMQPScheme::AMQP, ..uri };
        return connect(plain, settings).await?.into_rustls(&config.into(), &host).await;
    }
    connect(uri, settings).await
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use crate::RabbitMq;
    use outbox_core::{
        consume::{Positions, Source},
        publish::Publisher,
    };
    use std::{io::Read, net::TcpListener};

    #[tokio::test]
    async fn a_handshake_installs_no_provider_for_the_process() {
        const HANDSHAKE: u8 = 22;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("amqps://{}?connection_timeout=60000", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let first_bytes = listener.incoming().map(|socket| {
                let mut first = [0];
                socket.unwrap().read_exact(&mut first).map(|()| first[0]).ok()
            });
            // An HTTP client of another test can still send GET to a port that its server has freed.
            first_bytes.filter(|first| *first != Some(b'G')).take(2).collect::<Vec<_>>()
        });
        let rabbitmq = RabbitMq::new(&url).unwrap();
        let error = rabbitmq.check(&["orders".into()]).await.unwrap_err().to_string();
        assert!(!error.contains("can't set up TLS"), "{error}");
        rabbitmq.subscribe("mail").connect(&Positions::new()).await.unwrap_err();
        assert_eq!(server.join().unwrap(), [Some(HANDSHAKE); 2]);
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());
    }
}
