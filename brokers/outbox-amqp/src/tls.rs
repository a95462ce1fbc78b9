//! Wraps a socket in TLS. The client's built-in TLS would choose the crypto provider for the whole process.

use rustls::{
    ClientConfig,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use rustls_platform_verifier::Verifier;
use std::{error::Error, sync::Arc};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

pub(crate) async fn encrypt(
    socket: TcpStream,
    host: &str,
    authorities: Option<&str>,
) -> Result<TlsStream<TcpStream>, Box<dyn Error + Send + Sync>> {
    let provider = provider().ok_or(
        "rustls has no provider; install one with `CryptoProvider::install_default`, or add the feature `ring` of outbox-amqp",
    )?;
    let verifier =
        Verifier::new_with_extra_roots(authorities.map_or(Ok(Vec::new()), certificates)?, provider.clone())?;
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config =
        config.dangerous().with_custom_certificate_verifier(Arc::new(verifier)).with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)).connect(ServerName::try_from(host.to_owned())?, socket).await?)
}

/// Returns the crypto provider that the application has installed, or else `ring` if that feature is enabled. Never
/// installs a process-wide default.
fn provider() -> Option<Arc<CryptoProvider>> {
    let installed = CryptoProvider::get_default().cloned();
    #[cfg(feature = "ring")]
    #[allow(
        deprecated,
        reason = "ring has no post-quantum algorithms; an application can install a provider that has"
    )]
    let installed = installed.or_else(|| Some(Arc::new(rustls::crypto::ring::default_provider())));
    installed
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    // Some tools write a byte order mark.
    let all: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(pem.replace('\u{feff}', "").as_bytes()).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or("`trust` got no valid certificate; pass the content of a PEM file")
}
