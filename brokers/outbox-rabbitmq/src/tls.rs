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
        let config =
            config(&settings).map_err(|error| io::Error::other(format!("can't set up TLS: {error}")))?;
        let host = uri.authority.host.clone();
        let plain = AMQPUri { scheme: lapin::uri::AMQPScheme::AMQP, ..uri };
        return connect(plain, settings).await?.into_rustls(&config.into(), &host).await;
    }
    connect(uri, settings).await
}

/// Builds the TLS configuration, using the crypto provider that the application has installed, or else `ring`.
#[cfg(feature = "tls")]
fn config(settings: &OwnedTLSConfig) -> Result<rustls::ClientConfig, Box<dyn std::error::Error>> {
    use lapin::tcp::OwnedIdentity;
    use rustls::{
        crypto::{CryptoProvider, ring},
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    };
    use std::sync::Arc;

    // Some tools write a byte order mark, or the legacy label `X509 CERTIFICATE`.
    let normalize = |pem: &[u8]| {
        String::from_utf8_lossy(pem).replace('\u{feff}', "").replace(" X509 CERTIFICATE-", " CERTIFICATE-")
    };
    let certificates = |pem: &[u8]| {
        let all = CertificateDer::pem_slice_iter(normalize(pem).as_bytes()).collect::<Result<Vec<_>, _>>();
        all.map_err(|_| "a certificate isn't valid; pass the content of a PEM file")
    };
    #[allow(
        deprecated,
        reason = "ring has no post-quantum algorithms; an application can install a provider that has"
    )]
    let provider =
        CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(ring::default_provider()));
    let authorities = certificates(settings.cert_chain.as_deref().unwrap_or_default().as_bytes())?;
    let verifier = rustls_platform_verifier::Verifier::new_with_extra_roots(authorities, provider.clone())?;
    let config =
        rustls::ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = config.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let Some(OwnedIdentity::PKCS8 { pem, key }) = &settings.identity else {
        return Ok(config.with_no_client_auth());
    };
    // The error could contain a line of the key.
    let key = PrivateKeyDer::from_pem_slice(normalize(key).as_bytes())
        .map_err(|_| "the key of the client's certificate isn't valid; pass the content of a PEM file without a password")?;
    Ok(config.with_client_auth_cert(certificates(pem)?, key)?)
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
            [[0]; 2]
                .map(|mut first| listener.accept().unwrap().0.read_exact(&mut first).map(|()| first[0]).ok())
        });
        let rabbitmq = RabbitMq::new(&url).unwrap();
        let error = rabbitmq.check(&["orders".into()]).await.unwrap_err().to_string();
        assert!(!error.contains("can't set up TLS"), "{error}");
        rabbitmq.subscribe("mail").connect(&Positions::new()).await.unwrap_err();
        assert_eq!(server.join().unwrap(), [Some(HANDSHAKE); 2]);
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());
    }
}
